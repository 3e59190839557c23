{{- if .Values.backup.url -}}
# The identity to which a cloud can grant the bucket. It has no rights in Kubernetes.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  {{- with .Values.backup.serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
