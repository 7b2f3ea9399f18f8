"""What all background work shares: repairs, search, regions, linearizable databases and upkeep. Pure.

`local_node`     has the parts of this node that background work uses, and reads hash trees and records in small steps.
`rows`           reads a partition piece by piece, in the order of the hashes of its keys.
`pace`           runs the work in small steps, and decides how fast, so that clients do not notice it.
`loop_share`     guarantees the work a share of the event loop when clients saturate the node.
`tree_hashes`    turns the hashes of a tree into bytes for other nodes, and back.
"""
