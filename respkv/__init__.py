"""A server cluster that speaks the Redis protocol and keeps its data the way Amazon's Dynamo does.

The packages form five storeys. Imports go down only, and packages on one line do not import each other.

Process: sockets, files and clocks
`building`               the program that `respkv compile` runs: mypyc, a training run, the C compiler
`cli` | `simulation`     the command line | a whole cluster under virtual time, with faults
`server`                 the process of a node: sockets, disk, signals
`backup`                 backups, the archive, and point-in-time restores
`copying`                imports, exports, and the writes of a restore
`client`                 connections to a node or to a Redis, with redis-py

Commands: from the bytes of a client to its reply
`node`                   the synchronous object: turns, clients, peers, membership, upkeep
`commands`               the handlers of commands
`engine`                 what a command is, who may run it, and how it reaches its keys

Replication: several nodes act as one
`regions` | `linearizable` | `search`
                         what other regions need | databases whose commands have one order | indexes and queries
`leader`                 runs the commands of a partition in order
`repair` | `pubsub` | `moments`
                         hints, anti-entropy, rebalancing | messages to subscribers | a node's part in a backup
`background`             what all background work shares: the parts of this node, reading rows, the pace
`consensus`              Paxos for the writes of linearizable databases
`coordinator`            quorums: reads and writes
`cluster`                the ring, the shared config, gossip, failure detection

Data: the keys of one node
`keyspace`               the keys as commands read and change them
`storage`                records in memory, the commit log, the tables, hints
`datatypes` | `scripting`
                         hashes, sets, sorted sets, lists, streams and counters in memory | Lua

Foundations
`versions` | `resp` | `transport` | `placement`
                         clocks and merging | the protocol | frames between nodes | slots and who holds them
`config`                 directives
`formats` | `databases`  the numbers of the formats of data and messages | the stored names of keys
`errors` | `ids` | `metrics` | `compilation` | `pulse`
                         errors with their replies | ids of nodes and actors | counters and histograms | mypyc |
                         the progress of long work
"""

from __future__ import annotations

__version__ = "0.11.0"
