"""Search in a cluster: each node indexes its own store, and a query asks one replica of each partition. Pure.

An index is never logged, sent or repaired. Only its definition is shared (`config.index_definitions`).

`indexing` builds the parts, and imports numpy when the first index is defined.
`catalog` creates, alters, finds and drops definitions and aliases.
`documents` reads a hash or a JSON document for an index, or for a reply.
`local_index` is one index of this node, with its backlog of changed keys.
`indexes` holds all local indexes, listens to the store's change feed, and limits their memory.
`building` scans the existing keys for a new index.
`stand_ins` decides which queries the former index answers after FT.ALTER.
`questions` declares the RPCs. `coverage` chooses the replicas to ask, and `server` answers on a replica.
`queries` coordinates a query: it asks replicas, merges their hits, and checks the page with the usual quorum.
`walks` goes through any number of hits in rounds. `cursor_store` keeps the state of cursors on several nodes.
`slices` spreads long work over turns of the event loop.
"""
