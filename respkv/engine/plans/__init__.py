"""The ways to run a command that needs more than one step on one leader. Pure.

`quorum_read`      runs it on the records that a read quorum returns.
`cross_partition`  runs it on copies of keys of several partitions, and writes back what it has changed.
`own_copies`       lets it read this node's copies of such keys, if they are as new as those of the leaders.
`excerpts`         fetches only the members that it needs of a large key, if this node has no such copy.
`cross_slot`       divides or refuses it if it has keys of several slots in a database with shards.
`blocking`         repeats it until a key holds something.
`pops`             runs the blocking pops and moves that way, and loses no element with a reply.
`probes`           finds in one round which of its keys are empty.
`range_removal`    removes a range of a sorted set in slices, if that is refused as one step.
`script`           runs the commands of a Lua script; `script_thread` runs a long script in a thread.
`script_copies`    has the keys of such a script, and finds what it has changed.
`transaction`      runs the commands of an EXEC.
`scratch`          is the keyspace for copies.
"""
