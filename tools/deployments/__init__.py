"""The parts of `tools/deployment.py`.

`checks`          what every check uses: a folder, programs, and the ways to end
`compose`         validates conf/compose.yaml
`image`           builds conf/Dockerfile with buildah
`containers`      runs the services of conf/compose.yaml from that image
`systemd`         boots it, and runs both units there
`control_plane`   runs the control plane of Kubernetes on loopback
`kubernetes`      gives it the Helm chart and conf/kubernetes.yaml
`kubelet`         runs its pods as real nodes
`rollouts`        upgrades and rolls back these pods while one is down
"""
