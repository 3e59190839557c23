{{- define "quorate.monitoringMetadata" -}}
{{ include "quorate.metadata" (list . "" .Values.monitoring.labels) }}
{{- end }}

{{- define "quorate.scraping" -}}
- port: metrics
  relabelings:
    - {action: replace, targetLabel: job, replacement: {{ include "quorate.name" . }}}
{{- end }}

{{/* The labels that select the series of this release. */}}
{{- define "quorate.series" -}}
namespace="{{ .Release.Namespace }}",job="{{ include "quorate.name" . }}"
{{- end }}
