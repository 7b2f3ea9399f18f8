"""The keys as commands read and change them. Pure, and it knows no cluster.

`keyspace`     is what a command sees and changes; `limits` bounds its values and replies.
`key_changes`  is its base: it versions and stores the changes, and collects them for the replicas.
`strings`      has what only strings need, and `hashes` the expiry of fields. `copying` copies a key of any type.
`field_values` reads and writes the values of a hash, in its packed form if it is small. `document_texts` reads
               a whole JSON document likewise.
`host`         is where a keyspace is used.
`actor`        has this node's actor, and makes the new records of keys that keep siblings.
`rules`        say how keys are changed, given who else writes them.
`endings`      decides how expired collections end while there are several regions.
`resets`       decides when a removal of numbers leaves receipts.
`undo`         measures what a script or a transaction has changed, and can take it back.
`patches`      are the changes that a long script has made in copies of keys.
`events`       defines what commands publish.
`room`         knows the limits of the databases and which are full.
`sample`       counts the keys that clients use; `usage` ranks keys for eviction by that.
"""
