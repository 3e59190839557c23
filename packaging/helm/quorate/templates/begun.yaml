{{- /*
The ConfigMap NAME-begun records outside the volumes that the cluster has begun. It must not exist earlier, or the
cluster would never begin. So Helm makes it after a Job has seen the cluster answer, and needs no pod with rights.
*/ -}}
{{- $name := include "quorate.name" . -}}
{{- if and .Values.preventEmptyRestart (not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-begun" $name))) }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorate.metadata" (list . "-wait") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        app.kubernetes.io/component: wait
    spec:
      restartPolicy: OnFailure
      {{- include "quorate.podSettings" . | nindent 6 }}
      containers:
        - name: wait
          {{- include "quorate.containerSettings" . | nindent 10 }}
          command: [quorate, ctl, endpoint, health]
          args:
            - --endpoints={{ include "quorate.scheme" . }}://{{ $name }}-0.{{ include "quorate.domain" . }}:2379
            - --dial-timeout=5m
            - --command-timeout=5m
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 64Mi}
          {{- if .Values.tls.clients }}
          env:
            {{- include "quorate.clientVariables" . | nindent 12 }}
          volumeMounts:
            - {name: client, mountPath: /etc/quorate/client, readOnly: true}
      volumes:
        - name: client
          secret: {secretName: {{ $name }}-client-tls, defaultMode: 0440}
          {{- end }}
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
# Helm does not uninstall what a hook has made. This hook replaces the ConfigMap, and is then deleted.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-begun") | nindent 2 }}
  annotations:
    helm.sh/hook: post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
