{{/* The template of a member's pod. It must depend on neither `size` nor `recover`, so that these restart no pod. */}}
{{- define "quorate.pod" -}}
{{- $name := include "quorate.name" . -}}
{{- $scheme := include "quorate.scheme" . -}}
{{- $backup := include "quorate.backup" . | fromYaml -}}
{{- $replica := include "quorate.replica" . | fromYaml -}}
{{ include "quorate.podMetadata" (list . (include "quorate.memberLabels" . | fromYaml) $backup.annotations) }}
spec:
  {{- include "quorate.podSettings" . | nindent 2 }}
  {{- include "quorate.spreading" . | nindent 2 }}
  {{- if $backup }}
  serviceAccountName: {{ $name }}
  {{- end }}
  containers:
    - name: quorate
      {{- include "quorate.containerSettings" . | nindent 6 }}
      command: [quorate, start]
      args:
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/quorate/data
        - --members-file=/etc/quorate/list/members
        - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
        - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ include "quorate.domain" . }}:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --peer-cert-file=/etc/quorate/peer/tls.crt
        - --peer-key-file=/etc/quorate/peer/tls.key
        - --peer-trusted-ca-file=/etc/quorate/peer/ca.crt
        {{- if .Values.tls.clients }}
        - --cert-file=/etc/quorate/server/tls.crt
        - --key-file=/etc/quorate/server/tls.key
        {{- end }}
        {{- if eq (include "quorate.clientUse" .) "client" }}
        - --trusted-ca-file=/etc/quorate/server/ca.crt
        - --client-cert-auth
        {{- end }}
        - --auto-compaction-retention={{ include "quorate.history" . }}
        {{- range concat ($replica.args | default list) (.Values.extraArgs | default list) }}
        - {{ quote . }}
        {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        # Restores create temporary files. The root file system is read-only, so the files go on the data volume.
        - {name: TMPDIR, value: /var/lib/quorate}
        {{- if .Values.preventEmptyRestart }}
        # The ConfigMap key is set to "existing" after the initial bootstrap. This prevents containers that start later
        # from bootstrapping a new, empty cluster.
        - name: QUORATE_INITIAL_CLUSTER_STATE
          valueFrom:
            configMapKeyRef: {name: {{ $name }}-begun, key: state, optional: true}
        {{- end }}
        {{- if .Values.tls.clients }}
        - {name: ETCDCTL_ENDPOINTS, value: "https://localhost:2379"}
        {{- include "quorate.clientVariables" . | nindent 8 }}
        {{- end }}
        {{- range concat ($backup.env | default list) (.Values.extraEnv | default list) }}
        - {{ toJson . }}
        {{- end }}
      {{- with $backup.envFrom }}
      envFrom: {{ toJson . }}
      {{- end }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 900
      # Use only /livez for liveness. It succeeds while the member is waiting to join or restoring a backup, whereas
      # /readyz can fail because other members are down. Backup failures in a running cluster affect neither probe.
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 30
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 3
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/quorate}
        - {name: list, mountPath: /etc/quorate/list, readOnly: true}
        {{- range $use, $_ := include "quorate.certificates" . | fromYaml }}
        - {name: {{ $use }}, mountPath: /etc/quorate/{{ $use }}, readOnly: true}
        {{- end }}
        {{- range concat ($backup.volumeMounts | default list) ($replica.volumeMounts | default list) }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - name: list
      configMap: {name: {{ $name }}-members}
    {{- range $use, $_ := include "quorate.certificates" . | fromYaml }}
    {{- include "quorate.certificateVolume" (list $ $use) | nindent 4 }}
    {{- end }}
    {{- range concat ($backup.volumes | default list) ($replica.volumes | default list) }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* It changes exactly when an upgrade restarts the pods. */}}
{{- define "quorate.podChecksum" -}}
{{ include "quorate.pod" . | fromYaml | toJson | sha256sum }}
{{- end }}

{{/* The metadata of any pod, from a list of the context and of the labels and annotations that take precedence. */}}
{{- define "quorate.podMetadata" -}}
{{- $values := (first .).Values -}}
metadata:
  labels:
    {{- merge (dict) (index . 1) ($values.podLabels | default dict) ($values.commonLabels | default dict) | toYaml | nindent 4 }}
  {{- with merge (dict) (index . 2 | default dict) ($values.podAnnotations | default dict) }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{- define "quorate.podSettings" -}}
automountServiceAccountToken: false
# Service links would inject QUORATE_* environment variables, which could be mistaken for Quorate settings.
enableServiceLinks: false
securityContext:
  {{- if .Values.platformAssignsIds }}
  {{- omit (.Values.podSecurityContext | default dict) "runAsUser" "runAsGroup" "fsGroup" | toYaml | nindent 2 }}
  {{- else }}
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
  {{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.containerSettings" -}}
{{- $image := printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) -}}
image: {{ list $image .Values.image.digest | compact | join "@" | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* They let `quorate ctl` in a pod use the certificate for clients. */}}
{{- define "quorate.clientVariables" -}}
- {name: ETCDCTL_CACERT, value: /etc/quorate/{{ include "quorate.clientUse" . }}/ca.crt}
{{- if eq (include "quorate.clientUse" .) "client" }}
- {name: ETCDCTL_CERT, value: /etc/quorate/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/quorate/client/tls.key}
{{- end }}
{{- end }}

{{/* The volume of a certificate, from a list of the context and its use. With `items`, a pod waits until a Job has filled the Secret. */}}
{{- define "quorate.certificateVolume" -}}
{{- $root := first . -}}
- name: {{ last . }}
  secret: {secretName: {{ include "quorate.certificateSecret" . }}, defaultMode: 0440
    {{- if and (eq $root.Values.tls.source "helm") (include "quorate.usesJobs" $root) -}}
    , items: [{key: ca.crt, path: ca.crt}, {key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
    {{- end -}}
  }
{{- end }}

{{- define "quorate.spreading" -}}
{{- $members := dict "matchLabels" (include "quorate.memberLabels" . | fromYaml) -}}
{{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members -}}
{{- $affinity := .Values.affinity | default dict -}}
affinity:
  {{- with $affinity }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if not (hasKey $affinity "podAntiAffinity") }}
  podAntiAffinity:
    {{- if eq .Values.spread "required" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      {{- list $sameNode | toYaml | nindent 6 }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          {{- toYaml $sameNode | nindent 10 }}
    {{- end }}
  {{- end }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      {{- toYaml $members | nindent 6 }}
{{- end }}
