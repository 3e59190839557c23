{{/*
What the backup adds to a member's pod, as YAML. Its settings are variables, so that `quorate backup` in the pod has them too.
*/}}
{{- define "quorate.backup" -}}
{{- $backup := .Values.backup -}}
{{- if $backup.url -}}
{{- with $backup.serviceAccountAnnotations }}
# A pod gets its identity only when it is made.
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
      {{- fail "There is no backup without backup.url: set it, or clear the other values of backup." -}}
    {{- end -}}
  {{- else if and .claim (not (regexMatch `^\w[\w.-]*(/\w[\w.-]*)*$` .url)) -}}
    {{- fail "With backup.claim, set backup.url to the name of a folder on that claim, such as quorate." -}}
  {{- else if and (not .claim) (not (regexMatch `^(s3|gs|az)://[\w.-]+(/[^@?]*)?$` .url)) -}}
    {{- fail "Set backup.url to s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER. Credentials belong in backup.secret, the address of a service in backup.env.AWS_ENDPOINT_URL, and a folder needs backup.claim." -}}
  {{- else if and .encrypt (not .secret) -}}
    {{- fail "There is no key for backup.encrypt: set backup.secret to a Secret with the entry backup.key." -}}
  {{- end -}}
{{- end -}}
{{- end }}
