"""A server cluster that speaks the Redis protocol and keeps its data the way Amazon's Dynamo does.

Imports go down only. Packages on one line do not import each other.

`building`               the program that `respkv compile` runs: mypyc, a training run, the C compiler
`cli` | `simulation`     the command line | a whole cluster under virtual time, with faults
`server`                 the process: sockets, disk, signals
`copying`                backups, restores and imports, for the command line and for SAVE
`client`                 connections to a node or to a Redis, with redis-py
`migration` | `archive`  opening the directories of earlier formats | tables and logs in a folder or in S3
`node`                   the synchronous object: turns, clients, peers, membership, upkeep
`commands`               the handlers of commands
`engine`                 what a command is, who may run it, and how it reaches its keys
`regions` | `linearizable` | `indexing`
                         what other regions need | databases whose commands have one order | search in a cluster
`leader`                 runs the commands of a partition in order
`repair` | `pubsub` | `moments`
                         making copies equal again | messages to subscribers | the data of one moment, for backups
`background`             what all background work shares: the parts of this node, reading rows, the pace
`consensus`              Paxos for the writes of linearizable databases
`coordinator`            quorums: reads and writes
`cluster`                the ring, the shared config, gossip, failure detection
`keyspace`               the keys as commands read and change them
`storage` | `search`     commit log, memory, tables, hints | the search index of one node, and queries on it
`datatypes` | `scripting`
                         hashes, sets, sorted sets, lists, streams and counters in memory | Lua
`versions` | `resp` | `transport` | `placement`
                         clocks and merging | the protocol | frames between nodes | slots and who holds them
`config`                 directives
`formats` | `databases`  the numbers of the formats of data and messages | the stored names of keys
`errors` | `ids` | `metrics` | `compilation`
                         errors with their replies | ids of nodes and actors | counters and histograms | mypyc
"""

from __future__ import annotations

__version__ = "0.8.0"
