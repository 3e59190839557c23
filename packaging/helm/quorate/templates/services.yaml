# Headless Service that gives each pod a stable DNS name. It includes pods that are not ready, because members must
# connect to each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (list . "-members" (include "quorate.memberLabels" . | fromYaml)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.memberLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
{{- if not .Values.witness }}
---
# Client Service, which routes connections to ready members.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorate.metadata" (list . "") | nindent 2 }}
  {{- with (.Values.service).annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  selector:
    {{- include "quorate.memberLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- end }}
