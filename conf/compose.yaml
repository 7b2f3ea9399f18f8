# Three nodes in containers on one machine, for Docker Compose 2.23.1 or newer.
# docs/containers.md explains how to start them, how to add a fourth, and how to restart them one by one.
#
# WARNING: unless .env in this folder sets COMPOSE_PROJECT_NAME, the project is named after the folder. All copies of
# this folder then share their containers and volumes, and `down -v` in any of them deletes the data.

# The same for all nodes, also for those that you add. Images of earlier releases skip a line with #!since.
x-conf: &conf |
  bind *
  port 6379
  cluster-nodes node1:6379 node2:6379 node3:6379
  dir /data
  maxmemory 1gb
  #!since 0.8.0 edit-quorum majority
  # Cluster and Sentinel clients get the published ports, unless they run in a container of this project's network.
  #!since 0.11.0 cluster-announce-client-scope external
  #!since 0.11.0 cluster-announce-client-ipv4 ${RESPKV_IP:-127.0.0.1}
  include /etc/respkv/node*.conf
  include /etc/respkv/secret.conf

x-image: &image
  build: { context: .., dockerfile: conf/Dockerfile }
  image: respkv
  secrets: [{ source: secret.conf, target: /etc/respkv/secret.conf }]
  restart: unless-stopped

services:
  node1: &node
    <<: *image
    # Other nodes and clients reach a container by the name of its service. Its address may change.
    command: server /etc/respkv/respkv.conf --cluster-announce-ip node1
    ports: ["${RESPKV_IP:-127.0.0.1}:7001:6379"]
    volumes: ["node1:/data"]
    configs: [&shared { source: respkv.conf, target: /etc/respkv/respkv.conf }, { source: node1, target: /etc/respkv/node.conf }]
    # Compose notices an edit of a label, but not of a config.
    labels: { respkv.conf: *conf, node.conf: &node1 "#!since 0.11.0 cluster-announce-client-port 7001" }
    stop_grace_period: 30s
    healthcheck: { test: [CMD, respkv, ready, --conf, /etc/respkv/respkv.conf], interval: 10s, timeout: 10s, start_period: 60s }
  node2:
    <<: *node
    command: server /etc/respkv/respkv.conf --cluster-announce-ip node2
    ports: ["${RESPKV_IP:-127.0.0.1}:7002:6379"]
    volumes: ["node2:/data"]
    configs: [*shared, { source: node2, target: /etc/respkv/node.conf }]
    labels: { respkv.conf: *conf, node.conf: &node2 "#!since 0.11.0 cluster-announce-client-port 7002" }
  node3:
    <<: *node
    command: server /etc/respkv/respkv.conf --cluster-announce-ip node3
    ports: ["${RESPKV_IP:-127.0.0.1}:7003:6379"]
    volumes: ["node3:/data"]
    configs: [*shared, { source: node3, target: /etc/respkv/node.conf }]
    labels: { respkv.conf: *conf, node.conf: &node3 "#!since 0.11.0 cluster-announce-client-port 7003" }
  # The figures of all nodes, for Prometheus: metrics:9121 from other containers, and 127.0.0.1:9121 from this machine.
  metrics:
    <<: *image
    command: metrics --host node1 --conf /etc/respkv/secret.conf --bind 0.0.0.0
    ports: ["${RESPKV_TOOLS_IP:-127.0.0.1}:9121:9121"]
  # It starts only if you name it. Its log has the address with the token.
  console:
    <<: *image
    profiles: [console]
    command: console --host node1 --conf /etc/respkv/secret.conf --bind 0.0.0.0
    ports: ["${RESPKV_TOOLS_IP:-127.0.0.1}:7000:7000"]

volumes: { node1: , node2: , node3: }

configs:
  respkv.conf: { content: *conf }
  node1: { content: *node1 }
  node2: { content: *node2 }
  node3: { content: *node3 }

secrets:
  secret.conf: { file: secret.conf }
