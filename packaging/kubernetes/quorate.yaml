# Three members of Quorate in the namespace quorate. See "Without Helm" in docs/3-run/helm.md.
# packaging/kubernetes/generate makes this file from the Helm chart.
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
# The members read this list while they run. It must have as many members as the StatefulSet has replicas.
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
# It gives each pod its name in DNS. Members must find each other before they are ready.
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
# It leads clients to the members that are ready.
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
    quorate/pod-checksum: "decc3d970f8663ded11d465531a9cfa92f918f8e0c085963ea23017ea0c36fc0"
spec:
  replicas: 3
  serviceName: quorate-members
  # No pod is ready until others run, so none may wait for another.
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
      # The variables for a Service named quorate would look like settings.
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
          image: "localhost/quorate/etcd:3.7.1-quorate.0.2.2"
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
            # Restores need room for temporary files, and only the volume can be written to.
            - {name: TMPDIR, value: /var/lib/quorate}
            # This ConfigMap has a state once the cluster has begun. A container that starts after that begins no empty cluster.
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
          # Only /livez may restart a member. It succeeds while the member waits or restores. /readyz also fails when the
          # others are at fault. Neither depends on the backup of a running cluster.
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
  name: quorate-tls-140bfdd0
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
      # The variables for a Service named quorate would look like settings.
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
          image: "localhost/quorate/etcd:3.7.1-quorate.0.2.2"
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
  name: quorate-setup-f77213f0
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
      # The variables for a Service named quorate would look like settings.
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
          image: "localhost/quorate/etcd:3.7.1-quorate.0.2.2"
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
