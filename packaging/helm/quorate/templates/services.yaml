# It gives each pod its name in DNS. Members must find each other before they are ready.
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
# It leads clients to the members that are ready.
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
