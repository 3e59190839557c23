{{- /*
Without `lookup` and hooks, the chart can keep nothing itself. It renders the Secrets and the ConfigMap NAME-begun without
data, and Jobs fill them in. A later apply leaves alone what the chart has never rendered.
*/ -}}
{{- $name := include "quorate.name" . -}}
{{- $usesJobs := include "quorate.usesJobs" . -}}
{{- if $usesJobs }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "quorate.metadata" (list . "-setup") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "quorate.metadata" (list . "-setup") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-begun]
    verbs: [patch]
  {{- if eq .Values.tls.source "helm" }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      {{- range $use, $_ := include "quorate.generatedCertificates" . | fromYaml }}
      - {{ $name }}-{{ $use }}-tls
      {{- end }}
    verbs: [get, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "quorate.metadata" (list . "-setup") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-setup}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-setup, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-begun") | nindent 2 }}
{{- if eq .Values.tls.source "helm" }}
---
{{ include "quorate.job" (list . "tls" (include "quorate.certificatesJob" .)) }}
{{- end }}
{{- end }}
{{- if or (and $usesJobs .Values.preventEmptyRestart) (.Values.auth).secret }}
---
{{ include "quorate.job" (list . "setup" (include "quorate.setupJob" (list . 2))) }}
{{- end }}
