"""Scuttlebutt: compares what two nodes know about members, and sends what one of them lacks.

A node sends a digest of how recent its knowledge of each member is. `Reconciler` builds digests, answers them with the
newer values, and merges the answers into the table of members.

Rule 1: knowledge of a member only moves forward, by (generation, heartbeat) and by the version of each value.
Rule 2: only a node itself says what it publishes. If others hold something newer about it, it raises its own numbers.

Source: van Renesse et al., LADIS 2008. There a state has one version. Here a member has two, because its heartbeat
changes every round and its values seldom do, and only new values are worth a delta.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

from respkv.cluster.members import SHORT_ID_BYTES, Member
from respkv.cluster.messages import (
    DELTA_BYTES_SOFT_MAX,
    ENTRIES_MAX,
    GENERATION_MAX,
    HEARTBEAT_MAX,
    Delta,
    Entry,
    Request,
)
from respkv.config.founders import MemberAddress

DELTA_BYTES = 96
ITEM_BYTES = 24
HEARTBEAT_OUTBID_MAX = HEARTBEAT_MAX // 2
"""A greater heartbeat is answered with a new generation, so that heartbeats never reach their maximum."""


class News:
    """What a message told about members other than its sender."""

    __slots__ = ("advanced", "restarted")

    def __init__(self) -> None:
        self.advanced: list[Member] = []
        """Members with a newer heartbeat: they were alive a moment ago."""
        self.restarted: list[Member] = []
        """Members with a newer incarnation. They may have died since."""


class Reconciler:
    """Compares messages of other nodes with the table of members."""

    def __init__(self, me: Member) -> None:
        self._me = me
        self._by_short_id = {me.short_id: me}

    def use_members(self, members: Iterable[Member]) -> None:
        self._by_short_id = {member.short_id: member for member in members}

    def digest(self, rng: random.Random) -> list[Entry]:
        """Return how new the knowledge of each member is, in large clusters for this node and a random selection."""
        members = list(self._by_short_id.values())
        if len(members) > ENTRIES_MAX:
            others = [member for member in members if member is not self._me]
            members = [self._me, *rng.sample(others, ENTRIES_MAX - 1)]
        return [_entry(member) for member in members]

    def compare(self, entries: Sequence[Entry], news: News) -> tuple[list[Entry], list[Delta], list[Request]]:
        """Compare a digest with the table.

        Return newer heartbeats, newer values, and requests for values that are newer there.
        """
        newer: list[Entry] = []
        behind: list[tuple[Member, int]] = []
        requests: list[Request] = []
        for short_id, generation, heartbeat, state_version in entries:
            member = self._by_short_id.get(short_id)
            if member is None:
                continue
            if member is self._me:
                self._outbid(generation, heartbeat, state_version)
            if generation > member.generation:
                requests.append((short_id, 0))
            elif generation < member.generation:
                behind.append((member, 0))
            else:
                self._advance(member, heartbeat, news)
                if state_version > member.state_version:
                    requests.append((short_id, member.state_version))
                elif state_version < member.state_version:
                    behind.append((member, state_version))
                elif heartbeat < member.heartbeat:
                    newer.append(_entry(member))
        return newer, _deltas(behind), requests

    def answer(self, requests: Sequence[Request]) -> list[Delta]:
        wanted = ((self._by_short_id.get(short_id), since) for short_id, since in requests)
        return _deltas([(member, since) for member, since in wanted if member is not None])

    def absorb(self, deltas: Sequence[Delta], news: News) -> None:
        """Take what is newer in these deltas."""
        for delta in deltas:
            member = self._by_short_id.get(delta.node[:SHORT_ID_BYTES])
            if member is None or member.node != delta.node.hex():
                continue
            if member is self._me:
                self._outbid(delta.generation, delta.heartbeat, delta.state_version)
                continue
            if delta.generation > member.generation and delta.since == 0:
                if member.generation:
                    news.restarted.append(member)
                member.begin(generation=delta.generation, heartbeat=delta.heartbeat)
            if delta.generation == member.generation:
                self._advance(member, delta.heartbeat, news)
                _take(member, delta)

    def _advance(self, member: Member, heartbeat: int, news: News) -> None:
        if heartbeat > member.heartbeat:
            member.heartbeat = heartbeat
            news.advanced.append(member)

    def _outbid(self, generation: int, heartbeat: int, state_version: int) -> None:
        """Use greater numbers than another node knows of this one.

        They can be greater after a restart with the clock set back. Otherwise the others would ignore what this node
        publishes, because it looks old.
        """
        me = self._me
        if generation < me.generation or (
            generation == me.generation and heartbeat <= me.heartbeat and state_version <= me.state_version
        ):
            return
        if generation == me.generation and state_version <= me.state_version and heartbeat < HEARTBEAT_OUTBID_MAX:
            me.heartbeat = heartbeat + 1
        elif generation < GENERATION_MAX:
            me.generation = generation + 1


def _entry(member: Member) -> Entry:
    return (member.short_id, member.generation, member.heartbeat, member.state_version)


def _delta(member: Member, *, since: int) -> Delta:
    address = member.address
    location = None if since else (address.host, address.port, address.cluster_port, address.zone)
    return Delta(
        bytes.fromhex(member.node),
        member.generation,
        member.heartbeat,
        member.state_version,
        since,
        location,
        member.newer_than(since),
    )


def _deltas(behind: Sequence[tuple[Member, int]]) -> list[Delta]:
    """Return whole deltas up to a total size. The rest will be requested again."""
    deltas: list[Delta] = []
    size = 0
    for member, since in behind:
        if size > DELTA_BYTES_SOFT_MAX:
            break
        delta = _delta(member, since=since)
        size += DELTA_BYTES + sum(ITEM_BYTES + len(str(value)) for _, _, value in delta.items)
        deltas.append(delta)
    return deltas


def _take(member: Member, delta: Delta) -> None:
    assert delta.generation == member.generation  # Versions of different generations cannot be compared.
    if delta.since > member.state_version:
        return  # Values in between are missing. They will be requested.
    if delta.location is not None:
        host, port, cluster_port, zone = delta.location
        member.address = MemberAddress(node=member.node, host=host, port=port, cluster_port=cluster_port, zone=zone)
    for key, version, value in delta.items:
        member.set(key, value, version=version)
    member.state_version = max(member.state_version, delta.state_version)
