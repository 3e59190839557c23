{{/* Refuses values with which no cluster can run. A schema could not say what to do. */}}
{{- define "quorate.checkValues" -}}
{{- $name := include "quorate.name" . -}}
{{- $size := int .Values.size -}}
{{- if lt $size 1 -}}
  {{- fail (printf "A cluster cannot have %d members: set size to 1, or to 3 or more." $size) -}}
{{- else if eq $size 2 -}}
  {{- fail "Two members stop if either fails: set size to 3, with witness=true if only two should keep the data." -}}
{{- else if gt $size 64 -}}
  {{- fail "A cluster has at most 64 members: set size to 3, 5 or 7." -}}
{{- else if and .Values.witness (ne $size 3) -}}
  {{- fail "A witness is the third of three members: set size to 3, or witness to false." -}}
{{- else if or (gt (len $name) 52) (not (regexMatch "^[a-z][a-z0-9-]*$" $name)) -}}
  {{- fail (printf "Kubernetes cannot name the pods after %s: choose a release name or a fullnameOverride that begins with a letter, has no dot, and has at most 44 characters." $name) -}}
{{- else if and .Values.witness (ne ((.Values.service).type | default "ClusterIP") "ClusterIP") -}}
  {{- fail "A release with a witness has no Service for clients: clear service.type, or set witness to false." -}}
{{- /* Only a real Kubernetes lists kinds. So `helm template` alone cannot know whether there is a cert-manager. */ -}}
{{- else if and (eq .Values.tls.source "cert-manager") (.Capabilities.APIVersions.Has "apps/v1/StatefulSet") (not (.Capabilities.APIVersions.Has "cert-manager.io/v1")) -}}
  {{- fail "This Kubernetes has no cert-manager: install it first, or set tls.source to helm." -}}
{{- end -}}
{{- with include "quorate.recover" . -}}
  {{- $survivors := list -}}
  {{- range until (ternary 2 $size $.Values.witness) -}}
    {{- $survivors = append $survivors (printf "%s-%d" $name .) -}}
  {{- end -}}
  {{- if not (regexMatch (printf "^(%s) [0-9a-fA-F]{1,16} [0-9]+@[0-9]+$" (join "|" $survivors)) .) -}}
    {{- fail (printf "Set recover to NAME CLUSTER-ID INDEX@TERM as the survivor's log shows it, where NAME is one of %s." (join ", " $survivors)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Refuses an upgrade that would cost the running cluster its majority or its volumes. Helm looks with the rights of its user. */}}
{{- define "quorate.checkUpgrade" -}}
{{- $name := include "quorate.name" . -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
  {{- $labels := dig "spec" "selector" "matchLabels" dict . -}}
  {{- if and (ne .metadata.name $name) (deepEqual $labels (include "quorate.memberLabels" $ | fromYaml)) -}}
    {{- fail (printf "Under another name the members would begin without their data: set fullnameOverride to %s." .metadata.name) -}}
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
    {{- fail "Three members cannot shrink, because one is no majority of them: keep size at 3, or restore a backup into a new release." -}}
  {{- else if lt $new $majority -}}
    {{- fail (printf "Shrinking from %d to %d stops a majority at once: set size to %d first." $old $new (max $majority 3)) -}}
  {{- else if and (lt $new $old) (lt $ready $majority) -}}
    {{- fail (printf "Shrinking now would leave no majority: wait until these pods are ready: %s." (join ", " $sick)) -}}
  {{- else if $.Values.allowDowntime -}}
  {{- else if and (lt $new $old) $restarts -}}
    {{- fail "This upgrade would restart pods while others leave: change size in an upgrade of its own." -}}
  {{- /* Kubernetes restarts the pods from the highest down, and waits only for those that it has restarted. */ -}}
  {{- else if and $restarts $passed (ge $ready $majority) (le (sub $old (len $passed)) $majority) -}}
    {{- fail (printf "Restarting a pod now would leave no majority: set allowDowntime=true, or wait until these pods are ready: %s." (join ", " $passed)) -}}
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
