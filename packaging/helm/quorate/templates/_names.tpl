{{/* The name of the StatefulSet. The names of all other objects begin with it. */}}
{{- define "quorate.name" -}}
{{ .Values.fullnameOverride | default (contains "quorate" .Release.Name | ternary "" "-quorate" | print .Release.Name) }}
{{- end }}

{{/* No label has a version, because a new label would restart the pods. */}}
{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.memberLabels" -}}
{{ include "quorate.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* The metadata of an object, from a list of the context, the ending of its name, and any further labels. */}}
{{- define "quorate.metadata" -}}
{{- $root := first . -}}
name: {{ include "quorate.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- merge (include "quorate.labels" $root | fromYaml) (slice . 2 | first | default dict) ($root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- end }}

{{/* The domain in which each member has its pod's name. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.scheme" -}}
{{ ternary "https" "http" .Values.tls.clients }}
{{- end }}

{{/* The URLs for clients, with commas. A witness serves none, and a Service cannot leave out one pod of a StatefulSet. */}}
{{- define "quorate.endpoints" -}}
{{- $start := printf "%s://%s" (include "quorate.scheme" .) (include "quorate.name" .) -}}
{{- if .Values.witness -}}
{{ $start }}-0.{{ include "quorate.domain" . }}:2379,{{ $start }}-1.{{ include "quorate.domain" . }}:2379
{{- else -}}
{{ $start }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
{{- end }}
{{- end }}

{{/* The value `history` for the flag, which has no unit for days. Helm reads the numbers of a file as floats. */}}
{{- define "quorate.history" -}}
{{- $history := .Values.history -}}
{{- if not (kindIs "string" $history) }}{{ int64 $history }}
{{- else if hasSuffix "d" $history }}{{ trimSuffix "d" $history | atoi | mul 24 }}h
{{- else }}{{ $history }}
{{- end }}
{{- end }}

{{/* The use of the Secret that a client needs: `client` for a certificate, `server` for the CA alone, or nothing. */}}
{{- define "quorate.clientUse" -}}
{{- if .Values.tls.clients }}{{ eq (toString .Values.tls.clientCertificates) "false" | ternary "server" "client" }}{{ end -}}
{{- end }}

{{/* The certificates by their use, as YAML. The wildcard is valid for members that are added later. */}}
{{- define "quorate.certificates" -}}
{{- $name := include "quorate.name" . -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
peer:
  authority: peer
  hosts: ["*.{{ include "quorate.domain" . }}"]
{{- if .Values.tls.clients }}
server:
  authority: client
  hosts:
    - "*.{{ include "quorate.domain" . }}"
    - {{ $name }}
    - {{ $service }}
    - {{ $service }}.svc
    - {{ $service }}.svc.{{ .Values.clusterDomain }}
    - localhost
{{- end }}
{{- if eq (include "quorate.clientUse" .) "client" }}
client:
  authority: client
  hosts: []
{{- end }}
{{- end }}

{{/* The certificates that tls.source provides, in the same format. */}}
{{- define "quorate.generatedCertificates" -}}
{{- $all := include "quorate.certificates" . | fromYaml -}}
{{ empty .Values.tls.serverSecret | ternary $all (pick $all "peer") | toYaml }}
{{- end }}

{{/* The name of a certificate's Secret, from a list of the context and the certificate's use. */}}
{{- define "quorate.certificateSecret" -}}
{{- $root := first . -}}
{{ print (last .) "Secret" | get $root.Values.tls | default (printf "%s-%s-tls" (include "quorate.name" $root) (last .)) }}
{{- end }}
