# docs/containers.md explains how to install the chart, and how to change a running cluster.

# The name of the StatefulSet, and the beginning of all other names. Empty: RELEASE-respkv, or the name of the release
# if that contains "respkv". It cannot be changed later.
fullnameOverride: ""

# Values that a parent chart shares: imageRegistry (unless image.repository names one), imagePullSecrets, and
# storageClass or defaultStorageClass (unless storage.className is set). Others, such as those of Rancher, are ignored.
global: {}

image:
  # Build conf/Dockerfile, and push it to your registry.
  repository: respkv
  tag: ""
  pullPolicy: ""
  # The names of Secrets.
  pullSecrets: []

# The first three found the cluster, and the others join it.
nodes: 3
# An upgrade that removes pods is refused. Let their nodes leave, and then set this to the former number of nodes.
scaleDownFrom: 0

# Of each node. A node uses one core. Unless config has maxmemory, that follows from this memory: half of 2Gi or
# more, and a smaller part of less (docs/sizing.md).
resources:
  requests: { cpu: "1" }
  limits: { memory: 2Gi }

# The volume of each node. Kubernetes refuses to change these values later.
storage:
  # At least 384Mi. Below 8Gi, hints may take an eighth of it.
  size: 20Gi
  # Empty: the default class.
  className: ""

# Any directives of docs/reference/configuration.md, written as in the file. A list gives one line for each item. A change
# restarts one pod after the other. Unless you set edit-quorum, it is majority: an edited user or directive of the
# cluster counts once most pods have restarted.
#   config:
#     write-quorum: all
#     db1-consistency: linearizable
#     rename-command: ['FLUSHALL ""', 'FLUSHDB ""']
config: {}

# The chart never invents a secret, so none changes at an upgrade. Use either an existing Secret or the two values.
secret:
  # A Secret whose key secret.conf has the lines cluster-secret and requirepass, and any others, such as users.
  # All its keys are files in /etc/respkv, so config.aclfile can name one.
  # Empty: the one with the name of the StatefulSet.
  existingSecret: ""
  # With these, the chart makes that Secret. Programs find the password under its key "password".
  clusterSecret: ""
  password: ""
  # To change clusterSecret, upgrade with the former one here, and then without it.
  previousClusterSecret: ""

tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. The certificate has to be valid for servers and for clients. Nodes read
  # a renewed one within minutes, without a restart.
  existingSecret: ""
  port: 6380
  # Whether clients have to show a certificate: required, optional or none.
  clientCertificates: required
  # Keeps the port 6379 open, without TLS.
  keepPlainPort: false
  # true, false or optional. A running cluster goes from one to the other through optional.
  betweenNodes: true

# The Services for clients. They lead to the pods that are ready. Each also takes type and annotations. The last three
# take tls: true or false; without it they have TLS unless the port 6379 is open.
services:
  clients: {}
  # A node is one Redis here.
  standalone: { enabled: false, port: 6479 }
  # A node is a Sentinel here, which names standalone ports.
  sentinel: { enabled: false, port: 26379 }
  # A node is one master of a Redis Cluster here.
  shard: { enabled: false, port: 6679 }

# Nodes tell clients of Cluster and Sentinel their names, such as respkv-0.respkv, which only this namespace knows. With
# the domain of Kubernetes, usually cluster.local, they tell names that all namespaces know.
clusterDomain: ""

# Each is required, preferred or none.
spread:
  # Two nodes on one machine would fail together.
  machines: required
  # The same number of pods in each zone. From Kubernetes 1.35 on, nodes also learn their zones, and keep the replicas
  # of a key in different ones.
  zones: none

quorumGuard:
  # How long a pod that is deleted goes on serving while another node is down or behind: 30 days. Then it is killed.
  # 0: pods do not wait. A change counts for the pods that start afterwards.
  waitSeconds: 2592000
  # Helm refuses an upgrade that would stop a pod which does not wait while another one is down, or would leave old and
  # new nodes without a common secret or protocol. This allows it.
  force: false

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# See docs/backup.md.
archive:
  # s3://BUCKET/PREFIX, or the folder at which existingClaim is mounted, such as /archive. Empty: no archive.
  url: ""
  retentionSeconds: 604800
  # For S3: a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Empty: the role of serviceAccount, or of the
  # machine.
  existingSecret: ""
  region: ""
  # The URL of another server than Amazon's.
  endpoint: ""
  # For a folder: a PersistentVolumeClaim that all pods can write (ReadWriteMany).
  existingClaim: ""

# Of the nodes. They never use the API of Kubernetes, so it is only for the role with which they write the archive.
serviceAccount:
  create: false
  # Empty: the name of the StatefulSet if the chart creates it, otherwise the default account.
  name: ""
  annotations: {}

# One pod serves the figures of all nodes to Prometheus.
metrics:
  enabled: true
  # A user with the rules +info +respkv|status +respkv|latency, and a Secret with its password under the key
  # "password". Empty: the user default, with requirepass.
  user: ""
  existingSecret: ""
  extraEnv: []
  resources:
    requests: { cpu: 100m }
    limits: { memory: 256Mi }
  # For the Prometheus Operator. It takes the place of the annotations prometheus.io/*.
  serviceMonitor: { enabled: false, interval: 30s, labels: {} }

# How long a restarted pod must be ready before the next one stops. Kubernetes before 1.34 ignores it.
minReadySeconds: 30
readinessProbe: { periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 3 }

# For the pods of the nodes and of the metrics. Set an id to null if the platform chooses it.
podSecurityContext: { runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000 }
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# For the pods of the nodes, in the forms of Kubernetes.
nodeAffinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
