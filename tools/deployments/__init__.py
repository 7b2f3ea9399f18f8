"""The parts of `tools/deployment.py`.

`checks`          what every check uses: a folder, programs, and the ways to end
`compose`         validates conf/compose.yaml
`control_plane`   runs the control plane of Kubernetes on loopback
`kubernetes`      gives it the Helm chart and conf/kubernetes.yaml
"""
