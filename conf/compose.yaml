# Three nodes in containers on one machine, for Docker Compose 2.23.1 or newer.
# docs/containers.md explains how to start them, and how to add a fourth.

services:
  node1: &node
    build: { context: .., dockerfile: conf/Dockerfile }
    image: respkv
    # Other nodes and clients reach a container by the name of its service. Its address may change.
    command: server /etc/respkv/respkv.conf --cluster-announce-ip node1
    volumes: ["node1:/data"]
    configs: [{ source: respkv.conf, target: /etc/respkv/respkv.conf }]
    secrets: [{ source: secret.conf, target: /etc/respkv/secret.conf }]
    restart: unless-stopped
    stop_grace_period: 30s
    healthcheck: { test: [CMD, respkv, ready, --conf, /etc/respkv/respkv.conf], interval: 10s, timeout: 10s, start_period: 60s }
  node2:
    <<: *node
    command: server /etc/respkv/respkv.conf --cluster-announce-ip node2
    volumes: ["node2:/data"]
  node3:
    <<: *node
    command: server /etc/respkv/respkv.conf --cluster-announce-ip node3
    volumes: ["node3:/data"]
  # The figures of all nodes, for Prometheus: metrics:9121 from other containers, and 127.0.0.1:9121 from this machine.
  metrics:
    build: { context: .., dockerfile: conf/Dockerfile }
    image: respkv
    command: metrics --host node1 --conf /etc/respkv/secret.conf --bind 0.0.0.0
    ports: ["127.0.0.1:9121:9121"]
    secrets: [{ source: secret.conf, target: /etc/respkv/secret.conf }]
    restart: unless-stopped

volumes: { node1: , node2: , node3: }

configs:
  respkv.conf:
    # The same for all nodes, also for those that you add. Images of earlier releases skip a line with #!since.
    content: |
      bind *
      port 6379
      cluster-nodes node1:6379 node2:6379 node3:6379
      dir /data
      maxmemory 1gb
      #!since 0.8.0 edit-quorum majority
      include /etc/respkv/secret.conf

secrets:
  secret.conf: { file: secret.conf }
