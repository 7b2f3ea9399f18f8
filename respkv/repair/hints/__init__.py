"""Hinted handoff (Dynamo, section 4.6): delivers the writes that a replica has missed. Pure.

`handoff`      delivers hints to the nodes that they are for.
`holders`      finds out which nodes may hold hints for a node that has returned.
`checkpoints`  records how much of the log other replicas have, so that a restarted node sends them only the rest.
"""
