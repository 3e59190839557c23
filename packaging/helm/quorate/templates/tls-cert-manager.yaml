{{- /* The release has authorities of its own, because whoever gets a certificate from one of them is admitted. */ -}}
{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "quorate.name" . }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quorate.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
{{- $certificates := include "quorate.generatedCertificates" . | fromYaml }}
{{- range hasKey $certificates "server" | ternary (list "peer" "client") (list "peer") }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorate.metadata" (list $ (printf "-%s-ca" .)) | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}-{{ . }}-ca
  secretName: {{ $name }}-{{ . }}-ca
  duration: 87600h
  # The CA keeps its private key on renewal, so certificates issued before and after a renewal are both trusted.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quorate.metadata" (list $ (printf "-%s-ca" .)) | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-{{ . }}-ca}
{{- end }}
{{- range $use, $certificate := $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorate.metadata" (list $ (printf "-%s-tls" $use)) | nindent 2 }}
spec:
  commonName: {{ $name }}-{{ $use }}
  secretName: {{ $name }}-{{ $use }}-tls
  {{- with $certificate.hosts }}
  dnsNames:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {name: {{ $name }}-{{ $certificate.authority }}-ca}
{{- end }}
{{- end }}
