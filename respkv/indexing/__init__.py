"""Search in a cluster: the indexes of a node follow its store, and a query asks one replica of each partition. Pure.

An index is never logged, sent or repaired. Only its definition is shared (`config.index_definitions`).

`indexing` builds the parts, and imports numpy with the first index. `catalog` creates, finds and drops definitions.
`documents` reads a hash or a JSON document for an index, or for a reply.
`local_index` is one index of this node, with the keys that it has yet to read. `indexes` has all of them, listens to
the store's feed, and limits their memory. `building` walks through the keys that a new index lacks.
`questions` declares the RPCs. `coverage` chooses the nodes to ask, and `server` answers.
`queries` runs a query: it asks, merges, and checks the page with the usual quorum.
`slices` spreads long work over turns.
"""
