{{- /*
Helm's hooks, which a chart that is only rendered does not have. The Job makes Helm wait until the cluster answers.
The ConfigMap NAME-begun records outside the volumes that the cluster has begun. It must have no state earlier, or the
cluster would never begin. Helm makes it after the Job, so an installed release needs no pod with rights.
*/ -}}
{{- if include "quorate.isInstalled" . }}
{{- $name := include "quorate.name" . -}}
{{- $isDue := and .Values.preventEmptyRestart (not (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-begun")).data) }}
{{- if or $isDue (.Values.auth).secret }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* If the image is missing, the Job has no log, and its name is all that Helm shows. */}}
  {{- $ending := "-waits-for-image-or-members-see-kubectl-get-pods" | trunc (len $name | sub 63 | int) | trimSuffix "-" }}
  {{- include "quorate.metadata" (list . $ending) | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  ttlSecondsAfterFinished: 3600
  {{- include "quorate.setupJob" (list . (ternary 1 2 .Release.IsInstall)) | nindent 2 }}
{{- end }}
{{- if not (include "quorate.usesJobs" .) }}
{{- if $isDue }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-begun") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "2"
data:
  state: existing
{{- end }}
---
# Helm does not delete hook resources on uninstall. This hook removes the ConfigMap by replacing it with a copy that
# Helm then deletes.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-begun") | nindent 2 }}
  annotations:
    helm.sh/hook: post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  state: existing
{{- end }}
{{- end }}
