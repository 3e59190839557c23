{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "quorate.monitoringMetadata" . | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.memberLabels" . | nindent 6 }}
  podMetricsEndpoints:
    {{- include "quorate.scraping" . | nindent 4 }}
{{- else if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "quorate.monitoringMetadata" . | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "quorate.memberLabels" . | nindent 6 }}
  endpoints:
    {{- include "quorate.scraping" . | nindent 4 }}
{{- end }}
