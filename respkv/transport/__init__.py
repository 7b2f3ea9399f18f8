"""The protocol between nodes. Pure: bytes in, bytes out.

`turn`           collects what the parts of a node send, log and save during one turn.
`saved_file`     runs actions once the content of a small file is on the disk.
`frames`         packs the messages of a turn into one frame for each peer, and unpacks frames.
`packets`        cuts frames into packets, so that heartbeats can pass between the pieces of a large value.
`bounds`         limits the length of all of these.
`handshake`      makes both sides of a new link prove that they know the cluster's secret.
`duplicate_ids`  notices that two running processes have the same node id.
`codec`          decodes messages of other nodes, and rejects malformed ones.
`steps`          defines what an operation of several rounds can wait for, and RPCs between nodes.
`rpc_methods`    declares an RPC with its name and both types, for the caller and the server.
`backoff`        doubles the pause after each failure.
"""
