{{- $name := include "quorate.name" . -}}
# The members file declares the cluster membership, and running members reload it when it changes.
# The number of members listed must match the replica count of the StatefulSet.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-members") | nindent 2 }}
data:
  members: |
    {{- range until (int .Values.size) }}
    {{ $name }}-{{ . }}={{ $name }}-{{ . }}.{{ include "quorate.domain" $ }}:2380{{ if and $.Values.witness (eq . 2) }} witness{{ end }}
    {{- end }}
