{{/* Refuses values with which the release could not replace the etcd cluster in migration.from. */}}
{{- define "quorate.checkMigration" -}}
{{- with (.Values.migration).from -}}
  {{- $url := printf "%s://[^/, ]+:[0-9]+" (hasPrefix "https://" . | ternary "https" "http") -}}
  {{- $hasOwnCertificates := or $.Values.tls.serverSecret (eq $.Values.tls.source "existing") -}}
  {{- if contains "@" . -}}
    {{- fail "migration.from must not contain credentials; set migration.passwordSecret instead" -}}
  {{- else if not (regexMatch (printf "^%s(,%s)*$" $url $url) .) -}}
    {{- fail "invalid migration.from; expected a URL such as http://etcd:2379, or comma-separated URLs with the same scheme" -}}
  {{- else if and (hasPrefix "https://" .) (not (and $.Values.tls.clients $hasOwnCertificates)) -}}
    {{- fail "etcd uses TLS, so Quorate needs certificates from etcd's CA; set tls.clients=true, tls.serverSecret and tls.clientSecret (see `quorate docs migration-helm`)" -}}
  {{- else if and (hasPrefix "http://" .) $.Values.tls.clients -}}
    {{- fail "etcd's clients do not use TLS, and could not connect after the cutover; set tls.clients=false until the migration has finished" -}}
  {{- else if ($.Values.auth).secret -}}
    {{- fail "auth.secret cannot be used with migration.from, because the users are replicated from etcd; if etcd requires a password, set migration.passwordSecret instead" -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Prints "enabled", "disabled" or "unsupported" for the admission policy, or nothing without migration.statefulSet. */}}
{{- define "quorate.proxyProtection" -}}
{{- if (.Values.migration).statefulSet -}}
  {{- $setting := toString .Values.migration.protectProxy -}}
  {{- if eq $setting "false" -}}
    disabled
  {{- else if .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy" -}}
    enabled
  {{- else if eq $setting "true" -}}
    {{- fail "migration.protectProxy=true requires ValidatingAdmissionPolicy; upgrade to Kubernetes 1.30 or later, or set it to auto" -}}
  {{- else -}}
    unsupported
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Prints what a replica adds to a member's pod, as YAML. */}}
{{- define "quorate.replica" -}}
{{- $migration := .Values.migration | default dict -}}
{{- if $migration.from }}
args:
  - --replicate-from={{ $migration.from }}
  {{- with include "quorate.clientUse" . }}
  - --replicate-cacert=/etc/quorate/{{ . }}/ca.crt
  {{- if eq . "client" }}
  - --replicate-cert=/etc/quorate/client/tls.crt
  - --replicate-key=/etc/quorate/client/tls.key
  {{- end }}
  {{- end }}
{{- with $migration.passwordSecret }}
  - {{ print "--replicate-user=" $migration.user | quote }}
  - --replicate-password-file=/etc/quorate/migration/{{ $migration.passwordKey }}
volumeMounts:
  - {name: migration, mountPath: /etc/quorate/migration, readOnly: true}
volumes:
  - name: migration
    secret: {secretName: {{ quote . }}, defaultMode: 0440}
{{- end }}
{{- end }}
{{- end }}

{{/* Prints the StatefulSet in migration.statefulSet as JSON, if it exists. Its proxies can outlive the migration. */}}
{{- define "quorate.etcdStatefulSet" -}}
{{- $name := (.Values.migration).statefulSet -}}
{{- if $name -}}
  {{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- if $set -}}
    {{- toJson $set -}}
  {{- else if .Values.migration.from -}}
    {{- fail (printf "cannot find StatefulSet %q in namespace %q; install Quorate in etcd's namespace, and check migration.statefulSet. With `helm template`, pass --dry-run=server" $name .Release.Namespace) -}}
  {{- end -}}
{{- end -}}
{{- end }}
