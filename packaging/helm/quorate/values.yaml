# Default values for the Quorate chart. Run `quorate docs helm` for the installation guide.
# NAME stands for the StatefulSet name (see `fullnameOverride`).

## Cluster

# Number of cluster members, including the witness if there is one. Must be 1, or between 3 and 64. Changing the size
# does not restart the existing pods.
size: 3

# Run the third member as a witness, which counts toward quorum but stores no key-value data. Requires `size: 3`. The
# chart then creates no client Service, so clients must connect directly to the first two members. On an existing
# cluster, a change takes effect only after the third member's volume is replaced.
witness: false

# How long to retain key history before automatic compaction, for example `30m`, `24h` or `7d`. `"0"` disables automatic
# compaction, so history is retained until a client compacts it.
history: 24h

# Additional command-line flags for `quorate start`, for example `--quota-backend-bytes=4Gi`.
extraArgs: []

# Additional environment variables for the member containers, in the format of a container's `env` field.
extraEnv: []

## Recovery and safety checks

# Prevent the members from bootstrapping a new, empty cluster if all volumes are lost after the initial bootstrap. The
# members wait for a restore instead.
preventEmptyRestart: true

# Allow a `helm upgrade` that restarts the pods even if the restart can cause temporary quorum loss, for example because
# another pod is not ready. Reset this value to `false` after the upgrade.
allowDowntime: false

## Names and labels

# Name of the StatefulSet, and prefix for the names of all other resources. Defaults to the release name, with
# `-quorate` appended unless the release name contains `quorate`. Cannot be changed after installation, because the
# PersistentVolumeClaim names are derived from the StatefulSet name.
fullnameOverride: ""

# Labels added to all of the chart's resources and pods. Changing these labels restarts the pods.
commonLabels: {}

# Additional labels for the member pods and the setup Job pods.
podLabels: {}

# Additional annotations for the member pods and the setup Job pods.
podAnnotations: {}

## Image

image:
  # Container image repository. The default refers to a locally built image that you have loaded on every node.
  repository: localhost/quorate/etcd
  # Container image tag. Defaults to the chart's `appVersion`.
  tag: ""
  # Container image digest, written as `sha256:` followed by 64 hexadecimal digits. Takes precedence over the tag.
  digest: ""
  # Image pull policy: `Always`, `IfNotPresent` or `Never`.
  pullPolicy: IfNotPresent
  # Names of the Secrets that contain credentials for the image registry.
  pullSecrets: []

## Storage and resources

storage:
  # Size of each member's persistent volume. Kubernetes does not allow `helm upgrade` to change this value.
  size: 8Gi
  # StorageClass for the members' persistent volumes. If empty, the default StorageClass is used. Kubernetes does not
  # allow `helm upgrade` to change this value.
  className: ""

# Resource requests and limits for each member container. A member keeps its memory usage within the memory limit, so
# the limit determines how many keys and revisions the member can store.
resources:
  requests:
    cpu: 100m
    memory: 1Gi
  limits:
    memory: 1Gi

## Continuous backup
# Changing the backup configuration restarts the pods.

backup:
  # Backup location: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. The bucket must already
  # exist. If empty, continuous backup is disabled.
  url: ""
  # Name of an existing Secret with the object storage credentials, such as `AWS_ACCESS_KEY_ID` and
  # `AWS_SECRET_ACCESS_KEY`. Each key in the Secret is exposed to the members as an environment variable and as a file
  # in `/etc/quorate/backup`.
  secret: ""
  # Restore the cluster automatically if all volumes are empty and the backup location contains a backup. If `false`,
  # the members wait until you enable this value or restore the backup manually.
  autoRestore: false
  # Backup retention period. You can restore any revision written within this period.
  retention: 7d
  # Encrypt the backup with the key stored as `backup.key` in the Secret named by `backup.secret`. Keep a copy of the
  # key outside Kubernetes, because the backup cannot be restored without the key.
  encrypt: false
  # Object storage environment variables that are not stored in the Secret, such as `AWS_REGION` and `AWS_ENDPOINT_URL`.
  env: {}
  # Annotations for the members' ServiceAccount, for accessing the bucket with a cloud workload identity instead of
  # static credentials. The ServiceAccount has the same name as the StatefulSet.
  serviceAccountAnnotations: {}
  # Name of an existing PersistentVolumeClaim in which to store the backup instead of a bucket. All member pods must be
  # able to mount the volume at the same time. Set `backup.url` to a relative directory path on the volume.
  claim: ""

## TLS and authentication
# Peer traffic between members always uses TLS.

tls:
  # How TLS certificates are provisioned.
  # With `helm`, the chart generates certificates at installation. They are valid for ten years and kept on upgrade.
  # With `cert-manager`, cert-manager issues and renews the certificates.
  # With `existing`, you create the Secret `NAME-peer-tls` and, if `tls.clients` is enabled, `NAME-server-tls` and
  # `NAME-client-tls`. Each Secret must contain `ca.crt`, `tls.crt` and `tls.key`.
  source: helm
  # Enable TLS on the client port. Unless `tls.clientCertificates` is `false`, clients must present a certificate, such
  # as the certificate in the Secret `NAME-client-tls`.
  clients: false
  # Require client certificates when `tls.clients` is enabled. If `false`, the Secret `NAME-client-tls` is not created,
  # and clients verify the server with `ca.crt` from the Secret `NAME-server-tls`.
  clientCertificates: true
  # Name of an existing Secret to use instead of `NAME-server-tls`, with the keys `ca.crt`, `tls.crt` and `tls.key`.
  # `tls.source` then applies only to the peer certificate.
  serverSecret: ""
  # Name of an existing Secret to use instead of `NAME-client-tls`, with the same keys. Required with `tls.serverSecret`,
  # unless `tls.clientCertificates` is `false`.
  clientSecret: ""

auth:
  # Name of an existing Secret that contains the password for the `root` user. If set, a Job creates the user and
  # enables authentication. If authentication is already enabled, the Job does not change the password.
  secret: ""
  # Key under which the `root` password is stored in the Secret named by `auth.secret`.
  key: password

## Live migration
# Run `quorate docs migration-helm` for the procedure.

migration:
  # Client URL of a running etcd cluster, such as `http://etcd:2379`, or several comma-separated URLs. A new release
  # becomes a read-only replica of that cluster. With `https://`, also set `tls.clients`, `tls.serverSecret` and
  # `tls.clientSecret`.
  from: ""
  # Name of an existing Secret that contains the password of `migration.user`, without a trailing newline. Set it if
  # etcd has authentication enabled.
  passwordSecret: ""
  # Key under which the password is stored in the Secret named by `migration.passwordSecret`.
  passwordKey: password
  # Name of an etcd user with the root role.
  user: root
  # Name of etcd's StatefulSet, which must be in the release's namespace. If set, the ConfigMap `NAME-migration` contains
  # a patch that adds the proxy to that StatefulSet, and the NetworkPolicy admits its pods. Setting this value restarts
  # no pods.
  statefulSet: ""
  # Create a ValidatingAdmissionPolicy that rejects updates of `migration.statefulSet` that remove the proxy or change
  # the other containers. With `auto`, the chart creates it if Kubernetes supports it (1.30 or later), and otherwise
  # prints a warning. With `true`, the chart fails without that support. Set it to `false` if you lack the permission to
  # create cluster-wide admission policies.
  protectProxy: auto
  # Resource requests and limits for the proxy container in each etcd pod. The CPU request is omitted if etcd has none.
  proxyResources:
    requests:
      cpu: 100m
      memory: 64Mi
    limits:
      memory: 512Mi

## Networking

service:
  # Type of the client Service: `ClusterIP`, `NodePort` or `LoadBalancer`. `NodePort` and `LoadBalancer` expose the
  # client port outside Kubernetes, so also enable `tls.clients` and add external clients to `networkPolicy.clients`.
  type: ClusterIP
  # Annotations for the client Service.
  annotations: {}

networkPolicy:
  # Create a NetworkPolicy that restricts ingress to the member pods. Has no effect unless the Kubernetes network plugin
  # enforces network policies.
  enabled: true
  # Sources allowed to connect to the client port (2379), in the format of a NetworkPolicy's `from` field. The default
  # allows all pods in the release's namespace.
  clients:
    - podSelector: {}
  # Sources allowed to connect to the metrics and health port (2381), in the format of a NetworkPolicy's `from` field.
  # The default allows all pods in all namespaces.
  metrics:
    - namespaceSelector: {}

# DNS domain of the Kubernetes cluster, used in member URLs and certificates.
clusterDomain: cluster.local

## Scheduling

# Pod anti-affinity mode. With `preferred`, Kubernetes schedules the members on different nodes where possible. With
# `required`, two members never run on the same node. Use `required` in production.
spread: preferred

# Affinity rules for the member pods. A `podAntiAffinity` rule set here overrides `spread`.
affinity: {}

# Node selector for the member pods and the setup Job pods.
nodeSelector: {}

# Tolerations for the member pods and the setup Job pods.
tolerations: []

# PriorityClass for the member pods and the setup Job pods.
priorityClassName: ""

## Pod security

# Omit `runAsUser`, `runAsGroup` and `fsGroup` from all pods. Enable this value on platforms that assign user and group
# IDs, such as OpenShift. Unlike setting the three fields to `null`, this also works in a parent chart's `values.yaml`.
platformAssignsIds: false

# Security context for the member pods and the setup Job pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

## Setup Jobs
# When you deploy with `helm template`, Argo CD or Kustomize, two Jobs use the Kubernetes API to store generated
# certificates in Secrets and to record in a ConfigMap that the cluster has been bootstrapped.

setup:
  # Use Jobs to generate the certificates and record the cluster bootstrap even when installing with `helm install`.
  # Required with Helm's `--no-hooks` and `--dry-run=server`. Changing this value after installation has no effect.
  jobs: false
  # Environment variables for the setup Jobs. For example, set `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`
  # if pods cannot reach the Kubernetes API through its cluster IP.
  env: {}
  # Resource requests and limits for each setup Job container, including the Job that runs as a Helm hook.
  resources:
    requests:
      cpu: 10m
      memory: 64Mi
    limits:
      cpu: 200m
      memory: 64Mi
  # Labels for the setup Job pods, which override matching entries in `podLabels`. For example, disable the injection of
  # a sidecar that would prevent the Jobs from completing.
  podLabels: {}
  # Annotations for the setup Job pods, which override matching entries in `podAnnotations`.
  podAnnotations: {}

## Monitoring

monitoring:
  # Create a PodMonitor for the Prometheus Operator.
  podMonitor: false
  # Create a ServiceMonitor for the Prometheus Operator. Ignored if `monitoring.podMonitor` is enabled.
  serviceMonitor: false
  # Create a PrometheusRule with alerting rules for the cluster.
  alerts: false
  # Labels for the PodMonitor, ServiceMonitor and PrometheusRule. Set the labels that your Prometheus instance selects.
  labels: {}
  # Create a ConfigMap that contains a Grafana dashboard.
  dashboard: false
  # Labels for the dashboard ConfigMap. Grafana's sidecar uses these labels to discover dashboards.
  dashboardLabels:
    grafana_dashboard: "1"
