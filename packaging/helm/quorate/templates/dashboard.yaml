{{- if .Values.monitoring.dashboard -}}
{{- $cluster := printf "%s/%s" .Release.Namespace (include "quorate.name" .) -}}
{{- $source := dict "type" "prometheus" "uid" "${source}" -}}
{{- $panels := list -}}
{{- range $place, $panel := .Files.Get "panels.yaml" | fromYamlArray -}}
  {{- $targets := list -}}
  {{- range $legend, $query := $panel.queries -}}
    {{- $expr := replace "OURS" (include "quorate.series" $) $query -}}
    {{- $targets = append $targets (dict "refId" (printf "Q%d" (len $targets)) "expr" $expr "legendFormat" $legend) -}}
  {{- end -}}
  {{- $panels = append $panels (dict
      "id" (add1 $place) "type" "timeseries" "title" $panel.title "datasource" $source "targets" $targets
      "gridPos" (dict "w" 8 "h" 8 "x" (mod $place 3 | mul 8) "y" (div $place 3 | mul 8))
      "fieldConfig" (dict "defaults" (dict "unit" $panel.unit "min" 0) "overrides" list)) -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorate.metadata" (list . "-dashboard" .Values.monitoring.dashboardLabels) | nindent 2 }}
data:
  {{ replace "/" "." $cluster }}.json: |
    {{- dict
      "title" (printf "Quorate %s" $cluster) "uid" (sha256sum $cluster | trunc 16 | printf "quorate-%s")
      "schemaVersion" 39 "refresh" "30s" "time" (dict "from" "now-1h" "to" "now") "panels" $panels
      "templating" (dict "list" (list (dict "name" "source" "label" "Data source" "type" "datasource" "query" "prometheus")))
      | toPrettyJson | nindent 4 }}
{{- end }}
