# The number of members, including a witness: 1, or 3 or more. Changing it restarts no pod.
size: 3

# With a size of 3, this makes the third member a witness, which votes and keeps no data.
witness: false

# After a majority has lost its data: the line from the survivor's log, such as "quorate-0 88969dbf9c292978 5120@3".
# Setting it restarts no pod.
recover: ""

# Once the cluster has begun, members whose volumes are all empty wait instead of beginning an empty cluster.
# This needs Helm's hooks. Turn it off if you apply the output of `helm template` yourself.
preventEmptyRestart: true

# Allows an upgrade that restarts the pods although a pod is not ready, so that the cluster loses its majority meanwhile.
allowDowntime: false

image:
  repository: localhost/quorate/etcd
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of Secrets for the registry.
  pullSecrets: []

# Each member's volume. Kubernetes does not let an upgrade change these two.
storage:
  size: 8Gi
  # The default is the default class of Kubernetes.
  className: ""

# A member stays within its memory limit. The limit restricts the number of keys and revisions.
resources:
  requests:
    cpu: 100m
    memory: 1Gi
  limits:
    memory: 1Gi

# The history that is kept, as for --auto-compaction-retention. "0" keeps all, and leaves compaction to the clients.
history: 24h

# More flags for `quorate start`, such as --quota-backend-bytes=4Gi.
extraArgs: []

tls:
  # The maker of the certificates. Members always use TLS among themselves.
  #   helm:          the chart makes them at the install, for ten years, and upgrades keep them.
  #   cert-manager:  cert-manager makes and renews them.
  #   existing:      you make the Secrets NAME-peer-tls, and for `clients` NAME-server-tls and NAME-client-tls.
  #                  Each has the keys ca.crt, tls.crt and tls.key.
  source: helm
  # The client port uses TLS too, and admits only clients with a certificate. The Secret NAME-client-tls has one.
  clients: false

# It works only if the network plugin of Kubernetes enforces network policies.
networkPolicy:
  enabled: true
  # Who may reach the client port, as the `from` of a NetworkPolicy. The default is the pods of the same namespace.
  clients:
    - podSelector: {}
  # Who may reach the port for metrics and health. The default is the pods of all namespaces.
  metrics:
    - namespaceSelector: {}

# With `preferred`, members share a node only if they must. With `required`, they never do.
spread: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

# On a platform that assigns users itself, such as OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

clusterDomain: cluster.local

monitoring:
  # A PodMonitor or a ServiceMonitor, for the Prometheus Operator. One of them is enough.
  podMonitor: false
  serviceMonitor: false
  # A PrometheusRule with alerts.
  alerts: false
  # The labels by which your Prometheus selects these objects.
  labels: {}
  # A ConfigMap with a dashboard, and the labels by which Grafana's sidecar finds it.
  dashboard: false
  dashboardLabels:
    grafana_dashboard: "1"
