{{- /*
Certificates that Helm makes once. The key of an authority is not stored, so nobody can issue another certificate.
If one Secret is missing, all of the same authority are made again. With Jobs (setup.yaml), the Secrets are empty here.
*/ -}}
{{- if eq .Values.tls.source "helm" }}
{{- $name := include "quorate.name" . }}
{{- $certificates := include "quorate.generatedCertificates" . | fromYaml }}
{{- $usesJobs := include "quorate.usesJobs" . }}
{{- $kept := dict }}
{{- $authorities := dict }}
{{- range $use, $certificate := empty $usesJobs | ternary $certificates dict }}
  {{- with (lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s-tls" $name $use)).data }}
    {{- $_ := set $kept $use . }}
  {{- else }}
    {{- $_ := set $authorities $certificate.authority (genCA (printf "%s-%s-ca" $name $certificate.authority) 3650) }}
  {{- end }}
{{- end }}
{{- range $use, $certificate := $certificates }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "quorate.metadata" (list $ (printf "-%s-tls" $use)) | nindent 2 }}
{{- if not $usesJobs }}
type: kubernetes.io/tls
data:
  {{- with get $authorities $certificate.authority }}
  {{- $made := genSignedCert (printf "%s-%s" $name $use) nil $certificate.hosts 3650 . }}
  ca.crt: {{ b64enc .Cert }}
  tls.crt: {{ b64enc $made.Cert }}
  tls.key: {{ b64enc $made.Key }}
  {{- else }}
  {{- get $kept $use | toYaml | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
