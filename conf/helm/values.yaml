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

# The first three nodes bootstrap the cluster, and the others join it.
nodes: 3
# An upgrade that removes pods is refused. Let their nodes leave, and then set this to the former number of nodes.
scaleDownFrom: 0

# The resources of each node. A node uses one CPU core, and needs at least 256Mi. Unless config sets maxmemory, the
# chart chooses it so that the process fits into 90 % of the limit, less 70 MB with an archive. It is at most half of
# the limit: 1 GB of 2Gi, and 185 MB of 512Mi. Building a search index can take more (docs/sizing.md).
resources:
  requests: { cpu: "1" }
  limits: { memory: 2Gi }

# The volume of each node. Kubernetes refuses to change these values later. To enlarge the volumes, enlarge each
# PersistentVolumeClaim, run `kubectl delete statefulset respkv --cascade=orphan`, and upgrade with the new size.
# `helm uninstall` keeps the volumes and the Secret.
storage:
  # At least 384Mi. Below 8Gi, hints may take an eighth of it.
  size: 20Gi
  # Empty: the default class.
  className: ""

# Any directives of docs/reference/configuration.md, written as in the file. A list gives one line for each item.
# A change restarts the pods in turn. Unless you set edit-quorum, it is majority: an edited user or directive of the
# cluster counts once most pods have restarted. An image that is older than a directive ignores it.
#   config:
#     write-quorum: all
#     db1-consistency: linearizable
#     rename-command: ['FLUSHALL ""', 'FLUSHDB ""']
config: {}

# The chart never invents a secret, so none changes at an upgrade. Use either an existing Secret or the two values.
secret:
  # A Secret whose key secret.conf has the lines cluster-secret and requirepass, and any others, such as users.
  # All its keys are files in /etc/respkv, so config.aclfile can name one. The probes also find a password in the
  # files of config.include. The exporter finds it only if that file is a key of this Secret.
  # If it is not, set metrics.user.
  # Empty: the one with the name of the StatefulSet.
  existingSecret: ""
  # With these, the chart makes that Secret. Programs find the password under its key "password".
  clusterSecret: ""
  password: ""
  # To change clusterSecret, upgrade with the former one here, and after the rollout without it.
  previousClusterSecret: ""

# To turn on TLS in a running cluster, upgrade with enabled, keepPlainPort and betweenNodes: optional. Move the clients
# to the TLS port, and then upgrade without the last two values.
tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. The certificate has to be valid for servers and for clients. Nodes read
  # a renewed one within minutes, without a restart. Use your own CA (docs/security.md). For clients that verify host
  # names, list the Services and *.respkv in the certificate.
  existingSecret: ""
  port: 6380
  # Whether clients have to show a certificate: required, optional or none.
  clientCertificates: required
  # Keeps the port 6379 open, without TLS.
  keepPlainPort: false
  # true, false or optional. To change it, upgrade to optional, and after the rollout to the new value.
  betweenNodes: true

# The Services for clients. They lead to the pods that are ready. Each also takes type and annotations. The last three
# take tls: true or false; without it they have TLS unless the port 6379 is open. Their names are respkv-clients,
# respkv-standalone and so on. The Service respkv leads to all pods, ready or not, and is for the nodes.
services:
  clients: {}
  # A node is one Redis here.
  standalone: { enabled: false, port: 6479 }
  # A node is a Sentinel here, which reports the standalone ports.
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
  # of a key in different ones. Before 1.35, that is certain only with as many nodes as replicas. After you turn this
  # on, wait for the rollout and run `respkv rebalance`.
  zones: none

quorumGuard:
  # How long a deleted pod keeps serving while another node is down or behind: 30 days. Then it is killed.
  # 0: pods do not wait. A change counts for the pods that start afterwards.
  waitSeconds: 2592000
  # Helm refuses an upgrade that would stop a pod which does not wait while another one is down, or would leave old and
  # new nodes without a common secret or protocol. This allows it.
  force: false

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# See docs/backup.md. In a pod, `respkv restore` fills /tmp, which is on the machine's disk.
archive:
  # s3://BUCKET/PREFIX, or the directory at which existingClaim is mounted, such as /archive. Empty: no archive.
  url: ""
  retentionSeconds: 604800
  # For S3: a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Empty: the role of serviceAccount, or of the
  # machine.
  existingSecret: ""
  region: ""
  # The URL of another server than Amazon's.
  endpoint: ""
  # For a directory: a PersistentVolumeClaim that all pods can write (ReadWriteMany).
  existingClaim: ""

# The nodes never use the Kubernetes API. Their account only supplies the role with which they write the archive.
serviceAccount:
  create: false
  # Empty: the name of the StatefulSet if the chart creates it, otherwise the default account.
  name: ""
  annotations: {}

# One pod exports the metrics of all nodes to Prometheus.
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
# There is no liveness probe, because a restart does not help a node that is starting, rebuilding or cut off.
readinessProbe: { periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 3 }

# For the pods of the nodes and of the metrics. Set an id to null if the platform chooses it. The pods meet the Pod
# Security level `restricted`. A node can write only to /data and /tmp, so CONFIG REWRITE fails.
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
