{{- include "quorate.checkValues" . -}}
{{- include "quorate.checkBackup" . -}}
{{- include "quorate.checkMigration" . -}}
{{- include "quorate.checkUpgrade" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  annotations:
    quorate/pod-checksum: {{ include "quorate.podChecksum" . | quote }}
spec:
  replicas: {{ int .Values.size }}
  serviceName: {{ include "quorate.name" . }}-members
  # Pods must start in parallel, because a member cannot become ready until the cluster has quorum.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "quorate.memberLabels" . | nindent 6 }}
  template:
    {{- include "quorate.pod" . | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
