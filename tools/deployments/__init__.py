"""The parts of `tools/deployment.py`.

`checks`    what every check uses: a folder, programs, and the ways to end
`compose`   validates conf/compose.yaml
"""
