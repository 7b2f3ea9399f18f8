"""The parts of `tools/deployment.py`.

`checks`          what every check uses: a folder, programs, and the ways to end
`compose`         validates conf/compose.yaml
`engine`          runs Docker in namespaces of its own
`builds`          builds conf/Dockerfile there, without a registry
`image`           runs single nodes from that image
`containers`      runs the manual's commands, and conf/compose.yaml through faults and upgrades
`systemd`         boots the image, and runs both units there
`power`           cuts the power of real file systems under a cluster
`control_plane`   runs the control plane of Kubernetes on loopback
`kubernetes`      gives it the Helm chart and conf/kubernetes.yaml
`kubelet`         runs its pods as real nodes
`rollouts`        upgrades and rolls back these pods while one is down
"""
