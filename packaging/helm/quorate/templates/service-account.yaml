{{- if .Values.backup.url -}}
# ServiceAccount for accessing the backup bucket with a cloud workload identity. It is granted no Kubernetes permissions.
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
