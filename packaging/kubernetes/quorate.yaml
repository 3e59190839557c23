# Deploys a three-member Quorate cluster in the "quorate" namespace. See `quorate docs helm installing-without-helm`.
# Generated from the Helm chart by packaging/kubernetes/generate.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: "quorate"
      app.kubernetes.io/component: member
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: "quorate"
    - ports: [{port: 2379}]
      from:
        - podSelector: {}
    - ports: [{port: 2381}]
      from:
        - namespaceSelector: {}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: "quorate"
      app.kubernetes.io/component: member
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate-setup
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
---
apiVersion: v1
kind: Secret
metadata:
  name: quorate-peer-tls
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
---
# The members file declares the cluster membership, and running members reload it when it changes.
# The number of members listed must match the replica count of the StatefulSet.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-members
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
data:
  members: |
    quorate-0=quorate-0.quorate-members.quorate.svc.cluster.local:2380
    quorate-1=quorate-1.quorate-members.quorate.svc.cluster.local:2380
    quorate-2=quorate-2.quorate-members.quorate.svc.cluster.local:2380
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-begun
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: quorate-setup
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [quorate-begun]
    verbs: [patch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      - quorate-peer-tls
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: quorate-setup
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: quorate-setup}
subjects:
  - {kind: ServiceAccount, name: quorate-setup, namespace: "quorate"}
---
# Headless Service that gives each pod a stable DNS name. It includes pods that are not ready, because members must
# connect to each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-members
  namespace: "quorate"
  labels:
    app.kubernetes.io/component: member
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
    app.kubernetes.io/component: member
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# Client Service, which routes connections to ready members.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: "quorate"
    app.kubernetes.io/component: member
  ports:
    - {name: client, port: 2379, targetPort: client}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  namespace: "quorate"
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
  annotations:
    quorate/pod-checksum: "3a1e6a764314b5246645f8d97a99b7000c853b6631917b3f76b53d63e8e0ea8a"
spec:
  replicas: 3
  serviceName: quorate-members
  # Pods must start in parallel, because a member cannot become ready until the cluster has quorum.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: "quorate"
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        app.kubernetes.io/component: member
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # Service links would inject QUORATE_* environment variables, which could be mistaken for Quorate settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/component: member
                    app.kubernetes.io/instance: quorate
                    app.kubernetes.io/name: quorate
                topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: member
              app.kubernetes.io/instance: quorate
              app.kubernetes.io/name: quorate
      containers:
        - name: quorate
          image: "localhost/quorate/etcd:3.7.1-quorate.0.3.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command: [quorate, start]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/quorate/data
            - --members-file=/etc/quorate/list/members
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).quorate-members.quorate.svc.cluster.local:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --peer-cert-file=/etc/quorate/peer/tls.crt
            - --peer-key-file=/etc/quorate/peer/tls.key
            - --peer-trusted-ca-file=/etc/quorate/peer/ca.crt
            - --auto-compaction-retention=24h
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Restores create temporary files. The root file system is read-only, so the files go on the data volume.
            - {name: TMPDIR, value: /var/lib/quorate}
            # The ConfigMap key is set to "existing" after the initial bootstrap. This prevents containers that start later
            # from bootstrapping a new, empty cluster.
            - name: QUORATE_INITIAL_CLUSTER_STATE
              valueFrom:
                configMapKeyRef: {name: quorate-begun, key: state, optional: true}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          # Use only /livez for liveness. It succeeds while the member is waiting to join or restoring a backup, whereas
          # /readyz can fail because other members are down. Backup failures in a running cluster affect neither probe.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: list, mountPath: /etc/quorate/list, readOnly: true}
            - {name: peer, mountPath: /etc/quorate/peer, readOnly: true}
      volumes:
        - name: list
          configMap: {name: quorate-members}
        - name: peer
          secret: {secretName: quorate-peer-tls, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}, {key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
  name: quorate-tls-11bb546c
  namespace: quorate
spec:
  backoffLimit: 1000000
  template:
    metadata:
      labels:
        app.kubernetes.io/component: setup
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/name: quorate
    spec:
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 1
      serviceAccountName: quorate-setup
      automountServiceAccountToken: true
      # Service links would inject QUORATE_* environment variables, which could be mistaken for Quorate settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: peer
          command: [quorate, kubernetes, certificates]
          args: ["quorate-peer-tls=*.quorate-members.quorate.svc.cluster.local"]
          image: "localhost/quorate/etcd:3.7.1-quorate.0.3.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            limits:
              cpu: 200m
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 64Mi
---
apiVersion: batch/v1
kind: Job
metadata:
  labels:
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/name: quorate
  name: quorate-setup-3ab840da
  namespace: quorate
spec:
  backoffLimit: 1000000
  template:
    metadata:
      labels:
        app.kubernetes.io/component: setup
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/name: quorate
    spec:
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 1
      serviceAccountName: quorate-setup
      automountServiceAccountToken: true
      # Service links would inject QUORATE_* environment variables, which could be mistaken for Quorate settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: setup
          command: [quorate, kubernetes, setup]
          args:
            - --endpoints=http://quorate-0.quorate-members.quorate.svc.cluster.local:2379,http://quorate-1.quorate-members.quorate.svc.cluster.local:2379
            - --config-map=quorate-begun
          image: "localhost/quorate/etcd:3.7.1-quorate.0.3.0"
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            limits:
              cpu: 200m
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 64Mi
