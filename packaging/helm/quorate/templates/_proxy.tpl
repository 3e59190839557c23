{{/*
Prints the JSON patch that puts etcd behind the proxy, from a list of the context and etcd's StatefulSet.

The patched pods refer to no object that this release owns, so they still start after it is uninstalled. For the same
reason, the patch stores its inverse in an annotation of the StatefulSet.
*/}}
{{- define "quorate.proxyPatch" -}}
{{- $root := first . -}}
{{- $set := last . -}}
{{- $unavailable := (($set.spec.updateStrategy).rollingUpdate).maxUnavailable | default 1 | toString -}}
{{- if ne $unavailable "1" -}}
  {{- fail (printf "etcd's StatefulSet has maxUnavailable=%s, so a failure of Quorate during the rollout could affect several pods; set spec.updateStrategy.rollingUpdate.maxUnavailable to 1" $unavailable) -}}
{{- end -}}
{{- $pod := $set.spec.template.spec -}}
{{- $listener := include "quorate.etcdListener" $pod | fromJson -}}
{{- $etcd := index $pod.containers (int $listener.container) -}}
{{- $etcdPath := printf "/spec/template/spec/containers/%d" (int $listener.container) -}}
{{- $port := include "quorate.etcdPort" (list $root $etcd $listener.urls) -}}
{{- $private := printf "%s://127.0.0.1:2389" (include "quorate.scheme" $root) -}}

{{- /* Paths contain list positions, so each patch first tests that they still refer to the same items. */ -}}
{{- $path := print $etcdPath $listener.path -}}
{{- $moved := replace (print $listener.flag $listener.urls) (print $listener.flag $private) $listener.text -}}
{{- $patch := list (dict "op" "test" "path" "/metadata/generation" "value" $set.metadata.generation) -}}
{{- $patch = append $patch (dict "op" "replace" "path" $path "value" $moved) -}}
{{- $undo := list (dict "op" "test" "path" $path "value" $moved) -}}
{{- $undo = append $undo (dict "op" "replace" "path" $path "value" $listener.text) -}}

{{- /* A probe that passes through the proxy would restart etcd when Quorate fails. A command may use any port. */ -}}
{{- $portNames := list $port -}}
{{- range $etcd.ports -}}
  {{- if eq (toString .containerPort) $port }}{{ $portNames = append $portNames .name }}{{ end -}}
{{- end -}}
{{- range $kind, $probe := pick $etcd "livenessProbe" "startupProbe" -}}
  {{- $target := coalesce $probe.httpGet $probe.tcpSocket $probe.grpc (dict "port" $port) -}}
  {{- if has (toString $target.port) $portNames -}}
    {{- $patch = append $patch (dict "op" "remove" "path" (print $etcdPath "/" $kind)) -}}
    {{- $undo = append $undo (dict "op" "add" "path" (print $etcdPath "/" $kind) "value" $probe) -}}
  {{- end -}}
{{- end -}}

{{- $sidecar := dict "root" $root "set" $set "etcd" $etcd "port" $port "private" $private -}}
{{- range $field, $items := include "quorate.proxySidecar" $sidecar | fromYaml -}}
  {{- $listPath := print "/spec/template/spec/" $field -}}
  {{- $existing := get $pod $field | default list -}}
  {{- $endPath := printf "%s/%d" $listPath (len $existing) -}}
  {{- if and $items (not $existing) -}}
    {{- $patch = append $patch (dict "op" "add" "path" $listPath "value" list) -}}
  {{- end -}}
  {{- range $items -}}
    {{- if not (has . $existing) -}}
      {{- $patch = append $patch (dict "op" "add" "path" (print $listPath "/-") "value" .) -}}
      {{- $undo = append $undo (dict "op" "test" "path" (print $endPath "/name") "value" .name) -}}
      {{- $undo = append $undo (dict "op" "remove" "path" $endPath) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $annotation := "/metadata/annotations/quorate-remove-proxy" -}}
{{- $undo = append $undo (dict "op" "remove" "path" $annotation) -}}
{{- if not $set.metadata.annotations -}}
  {{- $patch = append $patch (dict "op" "add" "path" "/metadata/annotations" "value" dict) -}}
{{- end -}}
{{- append $patch (dict "op" "add" "path" $annotation "value" (toJson $undo)) | toPrettyJson -}}
{{- end }}

{{/*
Finds etcd's listen URLs in a pod's `spec`. Prints as JSON the position of the `container`, the `path` of the string in
that container, the string's `text`, the `urls`, and the `flag` that precedes them in the text.
*/}}
{{- define "quorate.etcdListener" -}}
{{- $found := list -}}
{{- range $number, $container := .containers -}}
  {{- range $field, $words := pick $container "command" "args" -}}
    {{- $previous := "" -}}
    {{- range $position, $text := $words -}}
      {{- $place := dict "container" $number "path" (printf "/%s/%d" $field $position) "text" $text -}}
      {{- if hasSuffix "-listen-client-urls" $previous -}}
        {{- $found = append $found (merge (dict "flag" "" "urls" $text) $place) -}}
      {{- end -}}
      {{- /* A shell script can start etcd in several branches. */ -}}
      {{- $pattern := `-listen-client-urls[= ]+["']?` -}}
      {{- range regexFindAll (print $pattern `[^\s"';\\]+`) $text -1 | uniq -}}
        {{- $flag := regexFind $pattern . -}}
        {{- $found = append $found (merge (dict "flag" $flag "urls" (trimPrefix $flag .)) $place) -}}
      {{- end -}}
      {{- $previous = $text -}}
    {{- end -}}
  {{- end -}}
  {{- range $position, $variable := $container.env -}}
    {{- if and (eq .name "ETCD_LISTEN_CLIENT_URLS") .value -}}
      {{- $path := printf "/env/%d/value" $position -}}
      {{- $found = append $found (dict "container" $number "path" $path "text" .value "flag" "" "urls" .value) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- if ne (len $found) 1 -}}
  {{- fail (printf "found %d settings of etcd's listen URLs in migration.statefulSet; set them exactly once in its pod template, with --listen-client-urls or ETCD_LISTEN_CLIENT_URLS" (len $found)) -}}
{{- end -}}
{{- first $found | toJson -}}
{{- end }}

{{/* Prints the port that the proxy takes over, from a list of the context, etcd's container and its listen URLs. */}}
{{- define "quorate.etcdPort" -}}
{{- $scheme := include "quorate.scheme" (first .) -}}
{{- $urls := last . -}}
{{- with index . 1 | toJson | regexFind "(?i)(-|ETCD_)(config.file|listen.client.http.urls)" -}}
  {{- fail (printf "cannot move etcd to a private port, because it uses %s; configure its client port only with --listen-client-urls or ETCD_LISTEN_CLIENT_URLS" (trimPrefix "-" .)) -}}
{{- end -}}
{{- $port := regexFind ":[0-9]+$" $urls -}}
{{- range splitList "," $urls -}}
  {{- $hasScheme := or (hasPrefix (print $scheme "://") .) (hasPrefix "$" .) -}}
  {{- if not (and $hasScheme $port (hasSuffix $port .) (ne $port ":2389")) -}}
    {{- fail (printf "the proxy cannot take over etcd's listen URLs %q; all of them must use %s, like migration.from, and end in the same port number, which must not be 2389" $urls $scheme) -}}
  {{- end -}}
{{- end -}}
{{- trimPrefix ":" $port -}}
{{- end }}

{{/* Prints the items that the proxy adds to the lists in etcd's pod, as YAML. */}}
{{- define "quorate.proxySidecar" -}}
{{- $values := .root.Values -}}
{{- $use := include "quorate.clientUse" .root -}}
{{- $container := include "quorate.containerSettings" .root | fromYaml -}}
containers:
  - name: quorate-proxy
    {{- omit $container "securityContext" | toYaml | nindent 4 }}
    {{- /* The proxy needs the same permissions on the volume as etcd. Our image does not name a non-root user. */}}
    {{- $security := .etcd.securityContext | default dict | deepCopy }}
    {{- $effective := merge (dict) $security (.set.spec.template.spec.securityContext | default dict) }}
    {{- if and $effective.runAsNonRoot (not $effective.runAsUser) (not $values.platformAssignsIds) }}
    {{- $_ := set $security "runAsUser" 65532 }}
    {{- end }}
    securityContext: {{ toJson $security }}
    command: [quorate, migrate, proxy]
    args:
      - --listen=0.0.0.0:{{ .port }}
      - --etcd={{ .private }}
      - --advertise-address=$(POD_NAME).{{ .set.spec.serviceName }}.{{ .root.Release.Namespace }}.svc.{{ $values.clusterDomain }}:{{ .port }}
      - --data-dir=/data/quorate-proxy
      - --pair-again
    env:
      - name: POD_NAME
        valueFrom:
          fieldRef: {fieldPath: metadata.name}
      - {name: ETCDCTL_ENDPOINTS, value: {{ include "quorate.endpoints" .root | quote }}}
      {{- if $use }}
      {{- include "quorate.clientVariables" .root | nindent 6 }}
      {{- end }}
      {{- with $values.migration.passwordSecret }}
      - {name: ETCDCTL_USER, value: {{ quote $values.migration.user }}}
      - name: ETCDCTL_PASSWORD
        valueFrom:
          secretKeyRef: {name: {{ quote . }}, key: {{ quote $values.migration.passwordKey }}, optional: true}
      {{- end }}
    {{- /* The proxy listens only once it has registered. If it cannot, the rollout stops at the first pod. */}}
    readinessProbe:
      tcpSocket: {port: {{ .port }}}
      periodSeconds: 2
      timeoutSeconds: 5
    {{- /* Containers share a pod's CPU in proportion to their requests, so ours would starve an etcd that has none. */}}
    {{- $resources := $values.migration.proxyResources | default dict | deepCopy }}
    {{- if not (or ((.etcd.resources).requests).cpu ((.etcd.resources).limits).cpu) }}
    {{- $_ := unset ($resources.requests | default dict) "cpu" }}
    {{- end }}
    resources: {{ toJson $resources }}
    volumeMounts:
      - {{ include "quorate.proxyStateMount" . }}
{{- if $use }}
      - {name: quorate-proxy-tls, mountPath: /etc/quorate/{{ $use }}, readOnly: true}
{{- /* The Secrets are optional, because a registered proxy forwards clients without them. */}}
volumes:
  - name: quorate-proxy-tls
    secret:
      secretName: {{ include "quorate.certificateSecret" (list .root $use) }}
      optional: true
      {{- if eq $use "server" }}
      items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end }}
imagePullSecrets:
  {{- range $values.image.pullSecrets }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}

{{/* Prints the mount for the proxy's state. It shares etcd's volume, because a StatefulSet cannot gain a claim template. */}}
{{- define "quorate.proxyStateMount" -}}
{{- $claims := list -}}
{{- range .set.spec.volumeClaimTemplates -}}
  {{- $claims = append $claims .metadata.name -}}
{{- end -}}
{{- $mounts := list -}}
{{- range .etcd.volumeMounts -}}
  {{- if and (has .name $claims) (not .readOnly) }}{{ $mounts = append $mounts . }}{{ end -}}
{{- end -}}
{{- if not $mounts -}}
  {{- fail "the proxy needs persistent storage, but etcd mounts no volume from its StatefulSet's volumeClaimTemplates; use the offline migration instead" -}}
{{- end -}}
{{- set (pick (first $mounts) "name" "subPath") "mountPath" "/data" | toJson -}}
{{- end }}
