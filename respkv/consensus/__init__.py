"""Deciding the writes of linearizable databases, by Paxos. Pure.

A *group* is what one leader orders and one majority decides: a linearizable single-leader database, or a shard.

A store only ever holds decided writes. Those of a group belong to one order, so merging copies is always right, and
read repair, anti-entropy and copying treat these databases like all others.

`ballots`   the two hidden records of a group: its promise and its proposal
`proposer`  what a leader asks of the replicas, and what it concludes from their answers
`ledgers`   the replies that each proposal carries, so that they survive the leader; `tickets` has their formats
`messages`  the questions and answers between them
`acceptor`  what a replica answers
`rounds`    brings a request to the replicas, and waits for a majority
`leaders`   which replica of a group reaches a majority, as far as gossip tells
"""
