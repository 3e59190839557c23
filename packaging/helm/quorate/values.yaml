# The number of members, including a witness: 1, or 3 or more. Changing it restarts no pod.
size: 3

# With a size of 3, this makes the third member a witness, which votes and keeps no data.
witness: false

# After a majority has lost its data: the line from the survivor's log, such as "quorate-0 88969dbf9c292978 5120@3".
# Setting it restarts no pod.
recover: ""

# Once the cluster has begun, members whose volumes are all empty wait instead of beginning an empty cluster.
preventEmptyRestart: true

# Turns authentication on, with the user root. If it is on already, the password stays as it is.
auth:
  # The name of your Secret with root's password, and of the entry in it.
  secret: ""
  key: password

# If the chart is only rendered, Jobs make the certificates and record that the cluster has begun, through Kubernetes' API.
setup:
  # Uses these Jobs with Helm too, as --no-hooks and --dry-run=server need. It counts only at the install.
  jobs: false
  # Variables for the Jobs, such as KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT where cluster IPs do not work.
  env: {}
  # The resources of each container of a Job, including the Job that Helm runs as a hook.
  resources:
    requests:
      cpu: 10m
      memory: 64Mi
    limits:
      cpu: 200m
      memory: 64Mi
  # These override entries of podLabels and podAnnotations for the Jobs, for example to turn off a sidecar that never exits.
  podLabels: {}
  podAnnotations: {}

# Allows an upgrade that restarts the pods although a pod is not ready, so that the cluster loses its majority meanwhile.
allowDowntime: false

# The name of the StatefulSet, with which all other names begin. The default is the release's name, and "-quorate" if
# that lacks the word. It cannot change later, because the volumes are named after it.
fullnameOverride: ""

# Labels for all objects and the members' pods. Changing them restarts the pods.
commonLabels: {}

# The continuous backup. Changing any of these restarts the pods.
backup:
  # s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://CONTAINER/FOLDER. The bucket must exist. Without a URL there is no backup.
  url: ""
  # The name of your Secret with the credentials, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Each of its
  # entries becomes a variable, and a file in /etc/quorate/backup.
  secret: ""
  # If all volumes are empty and the backup is not, the cluster restores it. Otherwise it waits until you set this.
  autoRestore: false
  # The time for which every revision can be restored.
  retention: 7d
  # Encrypts the backup with the entry backup.key of the Secret. Keep a copy of that key outside Kubernetes.
  encrypt: false
  # Variables that are not in the Secret, such as AWS_REGION and AWS_ENDPOINT_URL.
  env: {}
  # For a workload identity in place of credentials. The service account has the name of the StatefulSet.
  serviceAccountAnnotations: {}
  # The name of your claim that all pods can mount at once, in place of a bucket. `url` is then a folder on it.
  claim: ""

image:
  repository: localhost/quorate/etcd
  # The default is the chart's appVersion.
  tag: ""
  # Such as sha256:4f0c…. It counts in place of the tag.
  digest: ""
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

# The history that is kept, such as 30m, 24h or 7d. "0" keeps all, and leaves compaction to the clients.
history: 24h

# More flags for `quorate start`, such as --quota-backend-bytes=4Gi.
extraArgs: []

# More variables for the members, as the `env` of a container.
extraEnv: []

# The Service for clients. Other types than ClusterIP can be reached from outside Kubernetes: set tls.clients for them,
# and admit the callers in networkPolicy.clients.
service:
  type: ClusterIP
  annotations: {}

tls:
  # The maker of the certificates. Members always use TLS among themselves.
  #   helm:          the chart makes them at the install, for ten years, and upgrades keep them.
  #   cert-manager:  cert-manager makes and renews them.
  #   existing:      you make the Secrets NAME-peer-tls, and for `clients` NAME-server-tls and NAME-client-tls.
  #                  Each has the keys ca.crt, tls.crt and tls.key.
  source: helm
  # The client port uses TLS too, and admits only clients with a certificate. The Secret NAME-client-tls has one.
  clients: false
  # With false, `clients` asks for no certificate. There is no NAME-client-tls then, and the CA is in NAME-server-tls.
  clientCertificates: true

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
# The `affinity` of the members' pods. A podAntiAffinity in it takes the place of `spread`.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Labels and annotations for all pods, those of the members and those of the Jobs.
podLabels: {}
podAnnotations: {}

# Set this on a platform that assigns user and group IDs, such as OpenShift. It omits runAsUser, runAsGroup and fsGroup
# from all pods. Unlike setting them to null, it also works in the values.yaml of a parent chart.
platformAssignsIds: false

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
