{{- /*
Kubernetes gives new settings to one pod, and waits until it is ready. If no pod is ready, that wait may never end: members
that wait for backup.autoRestore all need it. So this hook replaces the StatefulSet and is then deleted, and the upgrade
makes the StatefulSet anew. That restarts all pods at once, keeps their claims, and needs no pod with rights.
*/ -}}
{{- $name := include "quorate.name" . -}}
{{- $old := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $ready := "" -}}
{{- range dig "spec" "replicas" 0 $old | int | until -}}
  {{- $ready = printf "%s-%d" $name . | lookup "v1" "Pod" $.Release.Namespace | include "quorate.isReady" | print $ready -}}
{{- end -}}
{{- if and $old (not $ready) (include "quorate.restarts" (list . $old)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  serviceName: {{ $name }}-members
  selector:
    matchLabels:
      {{- include "quorate.memberLabels" . | nindent 6 }}
  template:
    {{- /* No pod is created, but admission policies check the labels and resources of a template too. */}}
    {{- include "quorate.podMetadata" (list . (include "quorate.memberLabels" . | fromYaml) dict) | nindent 4 }}
    spec:
      {{- include "quorate.podSettings" . | nindent 6 }}
      containers:
        - name: none
          {{- include "quorate.containerSettings" . | nindent 10 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
{{- end }}
