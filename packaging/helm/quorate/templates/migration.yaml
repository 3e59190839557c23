{{- with and (.Values.migration).from (include "quorate.etcdStatefulSet" .) -}}
{{- $set := fromJson . -}}
{{- $containers := list -}}
{{- range $set.spec.template.spec.containers -}}
  {{- $containers = append $containers .name -}}
{{- end -}}
# A JSON patch for etcd's StatefulSet, which the chart never changes itself. See `quorate docs migration-helm`.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list $ "-migration") | nindent 2 }}
data:
  add-proxy: |
    {{- if has "quorate-proxy" $containers }}
    []
    {{- else }}
    {{- include "quorate.proxyPatch" (list $ $set) | nindent 4 }}
    {{- end }}
{{- end }}
