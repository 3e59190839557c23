{{/* Prints something if Helm can look into the cluster. Even an empty list is then an object. */}}
{{- define "quorate.isInstalled" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}yes{{ end -}}
{{- end }}

{{/* Prints something if Jobs make the certificates and record the beginning, and not Helm. A release keeps its way. */}}
{{- define "quorate.usesJobs" -}}
{{- $name := include "quorate.name" . -}}
{{- if not (include "quorate.isInstalled" .) }}yes
{{- else if lookup "v1" "ServiceAccount" .Release.Namespace (print $name "-setup") }}yes
{{- else if and (.Values.setup).jobs (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}yes
{{- end -}}
{{- end }}

{{/* An ordinary Job, from a list of the context, its purpose and its `spec`. That cannot change, so its hash is in the name. */}}
{{- define "quorate.job" -}}
{{- $root := first . -}}
{{- $metadata := include "quorate.metadata" (list $root "") | fromYaml -}}
{{- $hash := print (last .) $root.Release.Revision | sha256sum | trunc 8 -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- printf "%s-%s-%s" (trunc 48 $metadata.name) (index . 1) $hash | set $metadata "name" | toYaml | nindent 2 }}
spec:
  {{- last . | nindent 2 }}
{{- end }}

{{/* The `spec` of a Job up to its containers. */}}
{{- define "quorate.jobSettings" -}}
backoffLimit: 1000000
template:
  {{- $labels := merge (dict "app.kubernetes.io/component" "setup") (include "quorate.labels" . | fromYaml) ((.Values.setup).podLabels | default dict) }}
  {{- include "quorate.podMetadata" (list . $labels (.Values.setup).podAnnotations) | nindent 2 }}
  spec:
    restartPolicy: OnFailure
    terminationGracePeriodSeconds: 1
    {{- if include "quorate.usesJobs" . }}
    serviceAccountName: {{ include "quorate.name" . }}-setup
    {{- include "quorate.podSettings" . | replace "automountServiceAccountToken: false" "automountServiceAccountToken: true" | nindent 4 }}
    {{- else }}
    {{- include "quorate.podSettings" . | nindent 4 }}
    {{- end }}
{{- end }}

{{- define "quorate.jobContainerSettings" -}}
{{ include "quorate.containerSettings" . }}
resources:
  {{- /* An upgrade with --reuse-values does not get the defaults that a newer values.yaml has added. */}}
  {{- $defaults := dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" (dict "cpu" "200m" "memory" "64Mi") }}
  {{- (.Values.setup).resources | default $defaults | toYaml | nindent 2 }}
env:
  {{- range $variable, $value := (.Values.setup).env }}
  - {name: {{ quote $variable }}, value: {{ quote $value }}}
  {{- end }}
{{- end }}

{{/* The `spec` of the Job that fills the Secrets, with a container for each authority. */}}
{{- define "quorate.certificatesJob" -}}
{{- $secrets := dict -}}
{{- range $use, $it := include "quorate.generatedCertificates" . | fromYaml -}}
  {{- $secret := printf "%s-%s-tls=%s" (include "quorate.name" $) $use (join "," $it.hosts) -}}
  {{- $_ := append (get $secrets $it.authority | default list) $secret | set $secrets $it.authority -}}
{{- end -}}
{{ include "quorate.jobSettings" . }}
    containers:
      {{- range $authority, $arguments := $secrets }}
      - name: {{ $authority }}
        command: [quorate, kubernetes, certificates]
        args: {{ toJson $arguments }}
        {{- include "quorate.jobContainerSettings" $ | trimSuffix "\nenv:" | nindent 8 }}
      {{- end }}
{{- end }}

{{/* The `spec` of a Job that waits for the cluster and sets it up, from a list of the context and how many members it may ask. */}}
{{- define "quorate.setupJob" -}}
{{- $root := first . -}}
{{- $name := include "quorate.name" $root -}}
{{- $records := and $root.Values.preventEmptyRestart (include "quorate.usesJobs" $root) -}}
{{- $auth := $root.Values.auth | default dict -}}
{{- $use := include "quorate.clientUse" $root -}}
{{- $endpoints := list -}}
{{- range min (last .) $root.Values.size | int | until -}}
  {{- $endpoints = printf "%s://%s-%d.%s:2379" (include "quorate.scheme" $root) $name . (include "quorate.domain" $root) | append $endpoints -}}
{{- end -}}
{{ include "quorate.jobSettings" $root }}
    containers:
      - name: setup
        {{- if or $records $auth.secret }}
        command: [quorate, kubernetes, setup]
        {{- else }}
        # Waits for quorum. This command needs no credentials and is available in every Quorate image version.
        command: [quorate, ctl, auth, status, --dial-timeout=5m, --command-timeout=5m]
        {{- end }}
        args:
          - --endpoints={{ join "," $endpoints }}
          {{- if $records }}
          - --config-map={{ $name }}-begun
          {{- end }}
          {{- if $auth.secret }}
          - --root-password-file=/etc/quorate/auth/{{ $auth.key | default "password" }}
          {{- end }}
        {{- if $use }}
        {{- include "quorate.jobContainerSettings" $root | nindent 8 }}
          {{- include "quorate.clientVariables" $root | nindent 10 }}
        {{- else }}
        {{- include "quorate.jobContainerSettings" $root | trimSuffix "\nenv:" | nindent 8 }}
        {{- end }}
        {{- if or $use $auth.secret }}
        volumeMounts:
          {{- with $use }}
          - {name: {{ . }}, mountPath: /etc/quorate/{{ . }}, readOnly: true}
          {{- end }}
          {{- if $auth.secret }}
          - {name: auth, mountPath: /etc/quorate/auth, readOnly: true}
          {{- end }}
    volumes:
      {{- with $use }}
      {{- include "quorate.certificateVolume" (list $root .) | nindent 6 }}
      {{- end }}
      {{- with $auth.secret }}
      # Optional, so that the Job can record the cluster bootstrap and log an error if the Secret is missing.
      - name: auth
        secret: {secretName: {{ quote . }}, defaultMode: 0440, optional: true}
      {{- end }}
        {{- end }}
{{- end }}
