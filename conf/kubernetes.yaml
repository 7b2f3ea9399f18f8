# A cluster in Kubernetes. docs/containers.md explains how to start it, and how to change the number of nodes.
# This file is generated from the Helm chart in conf/helm, with its default values.

apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: respkv
  labels:
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: respkv } }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: respkv
  labels:
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
data:
  # The same for all nodes. Pods beyond the first three join by themselves.
  respkv.conf: |
    bind * -::*
    port 6379
    cluster-port 16379
    cluster-nodes respkv-0.respkv:6379 respkv-1.respkv:6379 respkv-2.respkv:6379
    dir /data/respkv
    #!since 0.8.0 edit-quorum majority
    maxmemory 1024mb
    include /etc/respkv/secret.conf
---
apiVersion: v1
kind: Service
metadata:
  name: respkv-metrics
  labels:
    app: respkv-metrics
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
spec:
  selector: { app: respkv-metrics }
  ports: [{ name: metrics, port: 9121 }]
---
apiVersion: v1
kind: Service
metadata:
  name: respkv
  labels:
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
spec:
  # Gives each pod a name, such as respkv-0.respkv. Nodes need it before they are ready, so it is not for clients.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: respkv }
  ports:
    - { name: clients, port: 6379 }
    - { name: nodes, port: 16379 }
---
apiVersion: v1
kind: Service
metadata:
  name: respkv-clients
  labels:
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
spec:
  # Leads only to pods that are ready.
  selector: { app: respkv }
  ports:
    - { name: clients, port: 6379 }
---
# One pod serves the figures of all nodes to Prometheus, also of those that are not ready.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: respkv-metrics
  labels:
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
spec:
  replicas: 1
  selector: { matchLabels: { app: respkv-metrics } }
  template:
    metadata:
      labels:
        app: respkv-metrics
        app.kubernetes.io/name: respkv
        app.kubernetes.io/instance: "respkv"
      annotations:
        prometheus.io/port: "9121"
        prometheus.io/scrape: "true"
    spec:
      automountServiceAccountToken: false
      # A Service of some other program could otherwise set variables such as RESPKV_PORT.
      enableServiceLinks: false
      securityContext:
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 1000
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: metrics
          image: "respkv"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args: [metrics, --host, respkv, --conf, /etc/respkv/secret.conf, --bind, "*"]
          env:
            - { name: RESPKV_PORT, value: "6379" }
          ports: [{ name: metrics, containerPort: 9121 }]
          # Not /metrics, which has the status 503 until a node answers.
          readinessProbe: { tcpSocket: { port: metrics } }
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 100m
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: secret, mountPath: /etc/respkv, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: secret, secret: { secretName: "respkv", defaultMode: 0440 } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: respkv
  labels:
    app.kubernetes.io/name: respkv
    app.kubernetes.io/instance: "respkv"
spec:
  serviceName: respkv
  replicas: 3
  selector: { matchLabels: { app: respkv } }
  # The first three nodes need each other to start. With this policy a rollout may stop a pod while another one is down,
  # so the node itself waits: see sigterm-waits-for-peers below.
  podManagementPolicy: Parallel
  # After an upgrade of one pod, the others have this time to deliver what it missed.
  minReadySeconds: 30
  template:
    metadata:
      labels:
        app: respkv
        app.kubernetes.io/name: respkv
        app.kubernetes.io/instance: "respkv"
      annotations:
        checksum/conf: 8863d538d4d5374ebac5d3a23bdf57182d1a73df3910ab6c2af1a36b46295cb6
    spec:
      automountServiceAccountToken: false
      # A Service of some other program could otherwise set variables such as RESPKV_PORT.
      enableServiceLinks: false
      securityContext:
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 1000
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile:
          type: RuntimeDefault
      # The time of preStop, the wait for other nodes, shutdown-timeout, and 15 seconds to sync and to archive the log.
      terminationGracePeriodSeconds: 2592030
      affinity:
        # Two nodes on one machine would fail together.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: respkv } } }
      containers:
        - name: respkv
          image: "respkv"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args:
            - server
            - /etc/respkv/respkv.conf
            - --cluster-announce-ip
            - $(POD_NAME).respkv
            - --machine-name
            - $(POD_MACHINE)
            # To stop a node that waits: kubectl exec POD -- sh -c 'kill -INT 1'
            - --sigterm-waits-for-peers
            - "yes"
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: RESPKV_PORT, value: "6379" }
          ports:
            - { name: clients, containerPort: 6379 }
            - { name: nodes, containerPort: 16379 }
          # There is no liveness probe: a node that reads its data, is being rebuilt or is cut off must not restart.
          readinessProbe:
            exec: { command: [respkv, ready, --conf, /etc/respkv-at-start/secret.conf] }
            failureThreshold: 3
            periodSeconds: 5
            timeoutSeconds: 10
          # A node stops within a second, but Services take longer to stop sending it new clients.
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: conf, mountPath: /etc/respkv, readOnly: true }
            # With subPath, the probe reads the password with which the node has started. Otherwise a new one would
            # reach the probes of all pods at once, and none would be ready.
            - { name: conf-at-start, mountPath: /etc/respkv-at-start/secret.conf, subPath: secret.conf, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: conf
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: respkv }
              - secret: { name: "respkv" }
        - name: conf-at-start
          secret:
            secretName: "respkv"
            defaultMode: 0440
            items: [{ key: secret.conf, path: secret.conf }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 20Gi } }
