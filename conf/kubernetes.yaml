# A cluster in Kubernetes. docs/containers.md explains how to start it, and how to change the number of nodes.

apiVersion: v1
kind: Service
metadata: { name: respkv }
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
metadata: { name: respkv-clients }
spec:
  # Leads only to pods that are ready.
  selector: { app: respkv }
  ports: [{ name: clients, port: 6379 }]
---
apiVersion: v1
kind: ConfigMap
metadata: { name: respkv }
data:
  # The same for all nodes. Pods beyond the first three join by themselves.
  respkv.conf: |
    bind *
    port 6379
    cluster-nodes respkv-0.respkv:6379 respkv-1.respkv:6379 respkv-2.respkv:6379
    dir /data/respkv
    maxmemory 1gb
    include /etc/respkv/secret.conf
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: respkv }
spec:
  serviceName: respkv
  replicas: 3
  selector: { matchLabels: { app: respkv } }
  # The first three nodes need each other to start.
  podManagementPolicy: Parallel
  # After an upgrade of one pod, the others have this time to deliver what it missed.
  minReadySeconds: 30
  template:
    metadata: { labels: { app: respkv } }
    spec:
      securityContext: { runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000 }
      terminationGracePeriodSeconds: 30
      # Two nodes on one machine would fail together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: respkv } } }
      containers:
        - name: respkv
          image: respkv
          args: [server, /etc/respkv/respkv.conf, --cluster-announce-ip, $(POD_NAME).respkv]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
          ports: [{ containerPort: 6379 }, { containerPort: 16379 }]
          readinessProbe:
            exec: { command: [respkv, ready, --conf, /etc/respkv/respkv.conf] }
            periodSeconds: 5
            timeoutSeconds: 10
          resources: { requests: { cpu: "1", memory: 2Gi }, limits: { memory: 2Gi } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: conf, mountPath: /etc/respkv }
      volumes:
        - name: conf
          projected:
            defaultMode: 0440
            sources: [{ configMap: { name: respkv } }, { secret: { name: respkv } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 20Gi } } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: respkv }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: respkv } }
---
# One pod serves the figures of all nodes to Prometheus, also of those that are not ready.
apiVersion: apps/v1
kind: Deployment
metadata: { name: respkv-metrics }
spec:
  replicas: 1
  selector: { matchLabels: { app: respkv-metrics } }
  template:
    metadata:
      labels: { app: respkv-metrics }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "9121" }
    spec:
      securityContext: { runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000 }
      containers:
        - name: metrics
          image: respkv
          args: [metrics, --host, respkv, --conf, /etc/respkv/secret.conf, --bind, 0.0.0.0]
          ports: [{ name: metrics, containerPort: 9121 }]
          resources: { requests: { cpu: 100m, memory: 256Mi }, limits: { memory: 256Mi } }
          volumeMounts: [{ name: secret, mountPath: /etc/respkv }]
      volumes: [{ name: secret, secret: { secretName: respkv, defaultMode: 0440 } }]
---
apiVersion: v1
kind: Service
metadata: { name: respkv-metrics }
spec:
  selector: { app: respkv-metrics }
  ports: [{ name: metrics, port: 9121 }]
