{{/* Refuses values with which no cluster can run. A schema could not say what to do. */}}
{{- define "quorate.checkValues" -}}
{{- $name := include "quorate.name" . -}}
{{- $size := int .Values.size -}}
{{- if lt $size 1 -}}
  {{- fail (printf "invalid cluster size %d; set size to 1, or to 3 or more" $size) -}}
{{- else if eq $size 2 -}}
  {{- fail "a two-member cluster loses quorum if either member fails; set size to 3, and add witness=true if only two members should store data" -}}
{{- else if gt $size 64 -}}
  {{- fail "size exceeds the maximum of 64 members; use a smaller size, such as 3, 5 or 7" -}}
{{- else if and .Values.witness (ne $size 3) -}}
  {{- fail "witness=true requires a three-member cluster; set size to 3 or witness to false" -}}
{{- else if or (gt (len $name) 52) (not (regexMatch "^[a-z][a-z0-9-]*$" $name)) -}}
  {{- fail (printf "invalid StatefulSet name %q: the name must start with a letter, contain only lowercase letters, digits and hyphens, and be at most 52 characters long; change the release name or fullnameOverride" $name) -}}
{{- else if and .Values.witness (ne ((.Values.service).type | default "ClusterIP") "ClusterIP") -}}
  {{- fail "service.type cannot be used with witness=true, because the chart creates no client Service for a cluster with a witness; unset service.type or set witness to false" -}}
{{- else if and (or .Values.tls.serverSecret .Values.tls.clientSecret) (not .Values.tls.clients) -}}
  {{- fail "tls.serverSecret and tls.clientSecret require TLS on the client port; set tls.clients=true" -}}
{{- else if and (eq (include "quorate.clientUse" .) "client") (ne (empty .Values.tls.serverSecret) (empty .Values.tls.clientSecret)) -}}
  {{- fail "tls.serverSecret and tls.clientSecret must be set together; if clients need no certificate, set tls.clientCertificates=false" -}}
{{- /* Only a real Kubernetes lists kinds. So `helm template` alone cannot know whether there is a cert-manager. */ -}}
{{- else if and (eq .Values.tls.source "cert-manager") (.Capabilities.APIVersions.Has "apps/v1/StatefulSet") (not (.Capabilities.APIVersions.Has "cert-manager.io/v1")) -}}
  {{- fail "cert-manager is not installed in this Kubernetes cluster; install cert-manager or set tls.source to helm" -}}
{{- end -}}
{{- if .Values.recover -}}
  {{- fail (printf "the value `recover` is not supported; remove it, and run `kubectl exec -it %s-0 -- quorate recover` after quorum loss" $name) -}}
{{- end -}}
{{- end }}

{{/* Refuses an upgrade that would cost the running cluster its majority or its volumes. Helm looks with the rights of its user. */}}
{{- define "quorate.checkUpgrade" -}}
{{- $name := include "quorate.name" . -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
  {{- $labels := dig "spec" "selector" "matchLabels" dict . -}}
  {{- if and (ne .metadata.name $name) (deepEqual $labels (include "quorate.memberLabels" $ | fromYaml)) -}}
    {{- fail (printf "cannot rename the StatefulSet, because the members would start with new, empty volumes; set fullnameOverride to %q" .metadata.name) -}}
  {{- end -}}
{{- end -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $old := int .spec.replicas -}}
  {{- $new := int $.Values.size -}}
  {{- $majority := div $old 2 | add1 -}}
  {{- $restarts := include "quorate.restarts" (list $ .) -}}

  {{- /* $sick has the pods that stay and are not ready. $passed has those of them that lie below a ready one. */ -}}
  {{- $sick := list -}}
  {{- $passed := list -}}
  {{- $staying := min $old $new | int -}}
  {{- range until $staying -}}
    {{- $pod := printf "%s-%d" $name . -}}
    {{- if lookup "v1" "Pod" $.Release.Namespace $pod | include "quorate.isReady" -}}
      {{- $passed = $sick -}}
    {{- else -}}
      {{- $sick = append $sick $pod -}}
    {{- end -}}
  {{- end -}}
  {{- $ready := sub $staying (len $sick) -}}

  {{- if and (lt $new $old) (eq $old 3) -}}
    {{- fail "cannot scale down a three-member cluster, because the remaining member would not have quorum; keep size at 3, or restore a backup into a new Helm release" -}}
  {{- else if lt $new $majority -}}
    {{- fail (printf "scaling down from %d members to %d in one step would cause quorum loss; set size to %d first" $old $new (max $majority 3)) -}}
  {{- else if and (lt $new $old) (lt $ready $majority) -}}
    {{- fail (printf `scaling down would cause quorum loss, because these pods are not ready: "%s"; retry when the pods are ready` (join `", "` $sick)) -}}
  {{- else if $.Values.allowDowntime -}}
  {{- else if and (lt $new $old) $restarts -}}
    {{- fail "cannot scale down and restart the pods in the same upgrade; change size in a separate upgrade" -}}
  {{- /* Kubernetes restarts the pods from the highest down, and waits only for those that it has restarted. */ -}}
  {{- else if and $restarts $passed (ge $ready $majority) (le (sub $old (len $passed)) $majority) -}}
    {{- fail (printf `a rolling restart would cause quorum loss, because these pods are not ready: "%s"; retry when the pods are ready, or set allowDowntime=true to upgrade anyway` (join `", "` $passed)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Prints something if the upgrade restarts the pods, from a list of the context and the present StatefulSet. */}}
{{- define "quorate.restarts" -}}
{{- if ne (last . | dig "metadata" "annotations" "quorate/pod-checksum" "") (first . | include "quorate.podChecksum") }}yes{{ end -}}
{{- end }}

{{/* Prints something if this pod is ready and is not being deleted. */}}
{{- define "quorate.isReady" -}}
{{- if not (dig "metadata" "deletionTimestamp" "" .) -}}
  {{- range dig "status" "conditions" list . -}}
    {{- if and (eq .type "Ready") (eq .status "True") }}yes{{ end -}}
  {{- end -}}
{{- end -}}
{{- end }}
