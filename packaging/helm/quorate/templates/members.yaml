{{- $name := include "quorate.name" . -}}
# The members read this list while they run. It must have as many members as the StatefulSet has replicas.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-members") | nindent 2 }}
data:
  members: |
    {{- range until (int .Values.size) }}
    {{ $name }}-{{ . }}={{ $name }}-{{ . }}.{{ include "quorate.domain" $ }}:2380{{ if and $.Values.witness (eq . 2) }} witness{{ end }}
    {{- end }}
    {{- with include "quorate.recover" . }}
    recover {{ . }}
    {{- end }}
