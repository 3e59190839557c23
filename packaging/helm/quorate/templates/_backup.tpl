{{/*
What the backup adds to a member's pod, as YAML. Its settings are variables, so that `quorate backup` in the pod has them too.
*/}}
{{- define "quorate.backup" -}}
{{- $backup := .Values.backup -}}
{{- if $backup.url -}}
{{- with $backup.serviceAccountAnnotations }}
# Workload identity is assigned at pod creation, so this checksum restarts the pods when the identity changes.
annotations:
  quorate/identity-checksum: {{ toJson . | sha256sum | quote }}
{{- end }}
env:
  - {name: QUORATE_BACKUP_URL, value: {{ empty $backup.claim | ternary $backup.url "/mnt/backup" | quote }}}
  - {name: QUORATE_BACKUP_RETENTION, value: {{ quote $backup.retention }}}
  - {name: QUORATE_BACKUP_AUTO_RESTORE, value: {{ $backup.autoRestore | default false | quote }}}
  {{- if $backup.encrypt }}
  - {name: QUORATE_BACKUP_KEY_FILE, value: /etc/quorate/backup/backup.key}
  {{- end }}
  {{- range $variable, $value := $backup.env }}
  - {name: {{ quote $variable }}, value: {{ quote $value }}}
  {{- end }}
{{- with $backup.secret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
  {{- if $backup.secret }}
  - {name: backup-secret, mountPath: /etc/quorate/backup, readOnly: true}
  {{- end }}
  {{- if $backup.claim }}
  - {name: backup, mountPath: /mnt/backup, subPath: {{ quote $backup.url }}}
  {{- end }}
volumes:
  {{- with $backup.secret }}
  - name: backup-secret
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
  {{- end }}
  {{- with $backup.claim }}
  - name: backup
    persistentVolumeClaim: {claimName: {{ quote . }}}
  {{- end }}
{{- end -}}
{{- end }}

{{/* Refuses values with which there would be no backup. No message has the URL, which may have a password. */}}
{{- define "quorate.checkBackup" -}}
{{- with .Values.backup -}}
  {{- if not .url -}}
    {{- if or .secret .autoRestore .encrypt .claim -}}
      {{- fail "backup.url is required when backup.secret, backup.autoRestore, backup.encrypt or backup.claim is set; set backup.url or unset those values" -}}
    {{- end -}}
  {{- else if and .claim (not (regexMatch `^\w[\w.-]*(/\w[\w.-]*)*$` .url)) -}}
    {{- fail `invalid backup.url: when backup.claim is set, backup.url must be a relative directory path on that volume, such as "quorate"` -}}
  {{- else if and (not .claim) (not (regexMatch `^(s3|gs|az)://[\w.-]+(/[^@?]*)?$` .url)) -}}
    {{- fail "invalid backup.url: expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; use backup.secret for credentials, backup.env.AWS_ENDPOINT_URL for a custom S3 endpoint, or backup.claim to back up to a volume" -}}
  {{- else if and .encrypt (not .secret) -}}
    {{- fail "backup.encrypt requires an encryption key; set backup.secret to a Secret that contains backup.key" -}}
  {{- end -}}
{{- end -}}
{{- end }}
