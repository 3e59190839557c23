{{- if eq (include "quorate.proxyProtection" .) "enabled" -}}
{{- /* Both objects are cluster-scoped, so the namespace becomes part of their name. */ -}}
{{- $metadata := omit (include "quorate.metadata" (list . (print "-migration." .Release.Namespace)) | fromYaml) "namespace" -}}
# Keeps etcd behind its proxy. The API server evaluates this without Quorate, and it applies to no pod.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ quote .Release.Namespace }}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets]
        resourceNames: [{{ quote .Values.migration.statefulSet }}]
  matchConditions:
    - name: has-proxy
      expression: oldObject.spec.template.spec.containers.exists(c, c.name == 'quorate-proxy')
  validations:
    # A merge can keep the sidecar and still restore etcd's port. Removing etcd's container is safe.
    - expression: >-
        object.spec.template.spec.containers.exists(c, c.name == 'quorate-proxy') &&
        object.spec.template.spec.containers.all(c,
        c.name == 'quorate-proxy' || oldObject.spec.template.spec.containers.exists(old, old == c))
      message: >-
        changing etcd's containers during a live migration could let clients write to both clusters; if the change is
        safe, first set migration.protectProxy=false in the Helm release {{ quote .Release.Name }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  policyName: {{ $metadata.name }}
  validationActions: [Deny]
{{- end }}
