"""A real coordinator and replica on a bench. Transcripts say what the other nodes do.

A transcript begins with a title. Then come blocks of lines, one turn a line, and behind `----` what this node did in
these turns:

    # All N replicas get the write.
    nodes abcde n=3 r=2 w=2       five nodes, the first is this one; key `k` belongs to a, b and c,
                                  key `k2` to c, d and e, and so on
                                  (ring=abced...: the owners of the partitions, in their order)
    view down=b stale=c           b is away, c lacks hinted writes (also: rebuilding= owing= sloppy=no n= r= w= pr= pw=)
                                  (while partitions move: stage=copy or both, next= the next replicas, next-w= their W)
    c1 set k v ; c1 get k         plain commands of client c1
    op read k,m r=1               an operation reads
    op write k=v,m=~ w=3          an operation writes (v!99: with an expiry; v@5!99: version 5 gets an expiry)
    b ack 1 | b refuse 1 | b records 1 v@5 -      answers to message #1
    b newer 1 0+50                b held a newer version of the first record, with a stamp 50 ms ahead
    b late 1 0                    b did not store the first record, because it may be older than a dropped deletion
    b closes                      the link to b breaks
    wait 50                       milliseconds pass
    always | durable              appendfsync always | the log is durable now
    read-repair async             blocking, async or off
    hints 100 | window-closed b   max-hints-size in bytes | b was away for longer than max-hint-window
    reaped 9                      deletions up to this stamp were dropped
    hold k v@5 | held k m         put a version into this node's memory | show what is there
    state                         show what waits

A version is written value@stamp. ~@stamp is a tombstone, and - is a missing key. In an answer to `compare`, = is an
equal one.
"""

from __future__ import annotations

import math
import random
from typing import Any

import msgspec
import pytest

from respkv.config.quorums import Quorums
from respkv.coordinator.batches import ReplyQueue
from respkv.coordinator.coordinator import Coordinator
from respkv.coordinator.replica import Replica
from respkv.coordinator.route_table import RouteTable
from respkv.coordinator.routes import View
from respkv.coordinator.upcalls import Upcalls
from respkv.errors import ClientError
from respkv.formats import NEWEST, FixedFeatures
from respkv.ids import NO_CLUSTER
from respkv.leader.executor import Executor, OtherWays
from respkv.leader.summaries import Summaries
from respkv.placement.ring import BOTH, COPY, Member, Ring
from respkv.placement.slots import key_slot
from respkv.storage.hints import HintBook
from respkv.storage.load_queue import LoadQueue
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.transport.turn import Turn
from respkv.versions import records
from respkv.versions.clock import HybridClock
from tests.support.keyspace_alone import resets_alone

PARTITIONS = 16
STAGES = {"": 0, "copy": COPY, "both": BOTH}
ACTOR = b"actor-me"
KINDS = {
    frames.WRITE: "write",
    frames.FALLBACK_WRITE: "fallback",
    frames.READ: "read",
    frames.FALLBACK_READ: "read-fallback",
    frames.COMPARE: "compare",
    frames.FALLBACK_COMPARE: "compare-fallback",
    frames.REPAIR: "repair",
    frames.REFUSED: "refused",
    frames.WRITE_ACK: "ack",
    frames.WRITE_ACK_NEWER: "newer",
    frames.RECORDS: "records",
    frames.REQUEST: "call",
}


def node_id(letter: str) -> str:
    return letter * 40


def wire_key(name: str) -> bytes:
    """Key `k3` lies in partition 3, `k` in partition 0."""
    wanted = int(name[1:] or 0)
    salt = next(salt for salt in range(10_000) if key_slot(b"%s/%d" % (name.encode(), salt)) >> 10 == wanted)
    return b"%s/%d" % (name.encode(), salt)


def key_name(key: bytes) -> str:
    return key.decode().partition("/")[0]


def show(record: bytes) -> str:
    if not record:
        return "-"
    value = records.value_of(record, 0)
    text = "~" if value is None else value.decode()
    expiry = records.expiry_of(record)
    return f"{text}@{records.stamp_of(record)}" + (f"!{expiry}" if expiry is not None else "")


def version(text: str) -> bytes:
    """The record that a transcript writes as value@stamp, or value@stamp!expiry.

    Upper-case values come from another process.
    """
    if text in {"-", "="}:
        return frames.SAME if text == "=" else b""
    value, _, rest = text.partition("@")
    stamp, _, expiry = rest.partition("!")
    actor = b"ACTOR-XX" if value.isupper() else b"actor-xx"
    if value == "~":
        return records.tombstone(stamp=int(stamp), actor=actor)
    return records.string(value.encode(), stamp=int(stamp), actor=actor, expire_at_ms=int(expiry) if expiry else None)


def show_newer(index: int, stamp: int) -> str:
    return f"{index}:late" if stamp == frames.NOT_STORED else f"{index}@{stamp}"


def show_pairs(pairs: list[bytes]) -> str:
    return " ".join(f"{key_name(key)}={show(record)}" for key, record in zip(pairs[::2], pairs[1::2], strict=True))


def walked_ring(
    members: list[str], owners: list[int], *, n: int, next_n: int = 0, stage: int = 0, epoch: int = 1
) -> Ring:
    """A ring whose replicas are the owners of the following partitions.

    With a stage, all move to sets of `next_n` nodes.
    """
    walks = [
        tuple(dict.fromkeys([*owners[partition:], *owners[:partition], *range(len(members))]))
        for partition in range(PARTITIONS)
    ]
    moves = tuple((partition, walk[:next_n]) for partition, walk in enumerate(walks)) if stage else ()
    return Ring(epoch, NO_CLUSTER, tuple(map(Member, members)), tuple(walk[:n] for walk in walks), stage, moves)


class Connection(ReplyQueue):
    """A client as the coordinator sees it."""

    def __init__(self, name: str, lab: Lab) -> None:
        super().__init__(b"nil")
        self.name = name
        self._lab = lab

    def drain(self) -> None:
        while self.pending and self.pending[0][0] is not None:
            self.say(self.pending.popleft()[0])

    def say(self, reply: bytes) -> None:
        self._lab.out.append(f"{self.name} {reply.decode().strip().replace(chr(13) + chr(10), ' ')}")


class Gathering:
    """An operation as the coordinator sees it."""

    def __init__(self, lab: Lab, keys: list[bytes]) -> None:
        self._lab = lab
        self._keys = keys
        self.left = 0

    def receive(self, index: int, record: bytes) -> None:
        self._lab.out.append(f"op {key_name(self._keys[index])}={show(record)}")

    def failed(self, error: ClientError) -> None:
        self._lab.out.append(f"op {error.reply().decode().strip()}")

    def written(self) -> None:
        self.left -= 1
        if not self.left:
            self._lab.out.append("op written")


class Bench:
    """What a node needs to coordinate and to store: no more than the packages below the coordinator."""

    def __init__(self, me: str, *, actor: bytes, clock: int) -> None:
        self.turn = Turn()
        self.store = Store(ring_size=PARTITIONS)
        self.load_queue = LoadQueue(self.store)
        self.clock = HybridClock(clock)
        self.hints = HintBook(bytes_max=0)
        self.coordinator = Coordinator(
            me=me,
            actor=actor,
            store=self.store,
            clock=self.clock,
            turn=self.turn,
            hints=self.hints,
            load_queue=self.load_queue,
            far_peers={},
            upcalls=Upcalls(
                lead=pytest.fail,
                on_late=lambda _: None,
                on_ended=lambda _: None,
                on_refused_get=lambda _: None,
                check_string_fits=lambda _: None,
                on_long_hinted=lambda *_: None,
                owed_since=lambda _: math.inf,
                takes_fallback_repairs=lambda _: True,
            ),
            rng=random.Random(actor),
        )
        self.replica = Replica(
            store=self.store,
            turn=self.turn,
            hints=self.hints,
            load_queue=self.load_queue,
            statistics=self.coordinator.statistics,
            has_missed_reaping=lambda _: False,
            on_repaired=lambda _: None,
        )
        self.executor = Executor(
            self.coordinator,
            self.replica,
            Summaries(self.coordinator, self.replica, send=pytest.fail, is_upgraded=lambda _: False),
            publish=lambda _: None,
            fetch=lambda _, __, then: then(),
            growing=frozenset(),
            taking=frozenset(),
            features=FixedFeatures(NEWEST),
            resets=resets_alone(),
            internal_error=lambda _: None,
            others=OtherWays(
                redirect=pytest.fail,
                decide=pytest.fail,
                hold=pytest.fail,
                repair=lambda _: None,
                must_wait=lambda _, found: bool(found.ahead or found.lacking_count),
            ),
        )

    def use_routes(self, table: RouteTable) -> None:
        self.seal()
        self.executor.use_routes(table)
        self.coordinator.use_routes(table)
        self.replica.use_routes(table, me=self.coordinator.me)

    def expire(self) -> None:
        if self.executor.next_due() <= self.turn.now:
            self.executor.expire()

    def seal(self) -> None:
        while self.executor.seal():
            pass


class Lab(Bench):
    """A node whose peers and clients are played by a transcript."""

    def __init__(self, letters: str = "abcde", **options: str) -> None:
        super().__init__(node_id(letters[0]), actor=ACTOR, clock=100)
        self.out: list[str] = []
        self.letters = letters
        self.me = letters[0]
        pattern = options.pop("ring", letters)
        self.owners = [sorted(letters).index(pattern[partition % len(pattern)]) for partition in range(PARTITIONS)]
        self.ring = walked_ring([node_id(letter) for letter in sorted(letters)], self.owners, n=3)
        self.connections: dict[str, Connection] = {}
        self.rng = random.Random(1)
        self.options = {"n": "3", "r": "2", "w": "2", "pr": "0", "pw": "0", "down": "", "stale": "", "rebuilding": ""}
        self.options |= {"sloppy": "yes", "stage": "", "next": "0", "next-w": "0", "owing": "", **options}
        self.view()

    def view(self, **changed: str) -> None:
        self.options |= changed
        named = self.options
        usable = frozenset(node_id(letter) for letter in self.letters if letter not in named["down"])
        view = View(
            me=node_id(self.me),
            usable=usable,
            rebuilding=frozenset(map(node_id, named["rebuilding"])),
            stale=frozenset(map(node_id, named["stale"])),
            # "de>b": d and e may hold hints for b.
            hint_holders={node_id(named["owing"][-1]): frozenset(map(node_id, named["owing"][:-2]))}
            if named["owing"]
            else {},
            sloppy=named["sloppy"] == "yes",
        )
        quorum = Quorums(*(int(named[name]) for name in ("n", "r", "w", "pr", "pw")))
        next_quorum = quorum._replace(n=int(named["next"]), w=int(named["next-w"]))
        members, stage = [node_id(letter) for letter in sorted(self.letters)], STAGES[named["stage"]]
        ring = walked_ring(members, self.owners, n=quorum.n, next_n=next_quorum.n, stage=stage, epoch=self.ring.epoch)
        if ring != self.ring and self.coordinator.quorum:
            # Another ring has another epoch, and what is in flight is sent again.
            ring = walked_ring(
                members, self.owners, n=quorum.n, next_n=next_quorum.n, stage=stage, epoch=self.ring.epoch + 1
            )
        self.ring = ring
        table = RouteTable(ring, view=view, quorums=lambda n, _: next_quorum if n == next_quorum.n else quorum)
        self.use_routes(table)
        self.replica.rebuilding = self.me in named["rebuilding"]

    def run(self, line: str) -> None:
        """One turn."""
        self.turn.number += 1
        for command in line.split(" ; "):
            self._act(command.split())
        self.expire()
        self.seal()
        self.replica.send_acks()
        self._gather()

    def _act(self, words: list[str]) -> None:
        match words:
            case ["op", "read", keys, *pairs]:
                self._read([wire_key(name) for name in keys.split(",")], self._quorum(pairs))
            case ["op", "compare", keys]:
                self._compare([wire_key(name) for name in keys.split(",")])
            case ["op", "write", items, *pairs]:
                self._write(items, self._quorum(pairs))
            case [who, "set", name, value]:
                self._client(who, lambda conn: self.coordinator.writes.set_plain(conn, wire_key(name), value.encode()))
            case [who, "get", name]:
                self._client(who, lambda conn: self.coordinator.reads.get_plain(conn, wire_key(name)))
            case [who, verb, *rest] if len(who) == 1:
                self._answer(node_id(who), verb, rest)
            case _:
                self._arrange(words)

    def _arrange(self, words: list[str]) -> None:
        match words:
            case ["view", *pairs]:
                self.view(**dict(pair.split("=") for pair in pairs))
            case ["wait", milliseconds]:
                self.turn.now += int(milliseconds) / 1000
            case ["durable"]:
                self.turn.durable(self.turn.number)
            case ["always"]:
                self.turn.sync_each_turn = True
            case ["hold", name, text]:
                self.store.merge_pairs([wire_key(name), version(text)])
            case ["read-repair", mode]:
                self.coordinator.repairs.mode = mode
            case ["hints", limit]:
                self.hints.limit(int(limit))
            case ["window-closed", letters]:
                self.hints.close(self.hints.closed | set(map(node_id, letters)))
            case ["reaped", stamp]:
                self.store.reaped_below = records.pack_stamp(int(stamp) + 1)
            case ["disk-full"]:
                self.replica.writes_disabled = self.coordinator.writes.disabled = (
                    "the disk is nearly full (min-free-disk)"
                )
            case ["clock-off", milliseconds]:
                self.coordinator.writes.refuse_for_clock(int(milliseconds))
            case ["held", *names]:
                self.out += [f"held {name}={show(self.store.get(wire_key(name)))}" for name in names]
            case ["state"]:
                self._state()
            case _:
                raise AssertionError(words)

    def _quorum(self, pairs: list[str]) -> Quorums | None:
        if not pairs:
            return None
        named = self.options | dict(pair.split("=") for pair in pairs)
        return Quorums(*(int(named[name]) for name in ("n", "r", "w", "pr", "pw")))

    def _client(self, who: str, command: Any) -> None:
        conn = self.connections.setdefault(who, Connection(who, self))
        try:
            reply = command(conn)
        except ClientError as error:
            reply = error.reply()
        if reply is None:
            return
        if conn.pending:
            conn.pending.append([reply])
        else:
            conn.say(reply)

    def _read(self, keys: list[bytes], quorum: Quorums | None) -> None:
        gathering = Gathering(self, keys)
        try:
            self.coordinator.reads.read(gathering, keys, quorum)
        except ClientError as error:
            gathering.failed(error)

    def _compare(self, keys: list[bytes]) -> None:
        gathering = Gathering(self, keys)
        try:
            self.coordinator.reads.compare(gathering, keys, list(map(self.coordinator.store.partition, keys)), None)
        except ClientError as error:
            gathering.failed(error)

    def _write(self, items: str, quorum: Quorums | None) -> None:
        pairs = []
        for item in items.split(","):
            name, _, value = item.partition("=")
            value, _, expiry = value.partition("!")
            value, _, held = value.partition("@")
            stamp = self.clock.next()
            if held:
                record = records.string(value.encode(), stamp=int(held), actor=ACTOR)
                record = records.with_expiry(record, stamp=stamp, expire_at_ms=int(expiry))
            elif value == "~":
                record = records.tombstone(stamp=stamp, actor=ACTOR)
            else:
                record = records.string(
                    value.encode(), stamp=stamp, actor=ACTOR, expire_at_ms=int(expiry) if expiry else None
                )
            pairs.append((wire_key(name), record))
        gathering = Gathering(self, [])
        try:
            gathering.left = sum(not batch.instant for batch in self.coordinator.writes.write(gathering, pairs, quorum))
        except ClientError as error:
            gathering.failed(error)
            return
        if not gathering.left:
            self.out.append("op written")

    def _answer(self, peer: str, verb: str, rest: list[str]) -> None:
        writes, reads = self.coordinator.writes, self.coordinator.reads
        match verb, rest:
            case "ack", numbers:
                writes.on_ack(peer, list(map(int, numbers)))
                self.coordinator.repairs.on_ack(peer, list(map(int, numbers)))
            case "newer", [number, *held]:
                # A frame's header brings the sender's clock.
                self.clock.absorb(self.clock.last + 10)
                told: list[int] = []
                for each in held:
                    index, _, ahead_ms = each.partition("+")
                    told += (int(index), self.clock.last + (int(ahead_ms or 0) << 16))
                writes.on_newer(peer, int(number), told)
            case "late", [number, *indices]:
                writes.on_newer(
                    peer, int(number), [word for index in indices for word in (int(index), frames.NOT_STORED)]
                )
            case "records", [number, *versions]:
                found = [version(text) for text in versions]
                for record in found:
                    if record != frames.SAME:
                        self.clock.absorb(records.newest_stamp_of(record))
                reads.on_records(peer, int(number), msgspec.msgpack.encode(found))
            case "refuse", [number]:
                self.coordinator.on_refused(peer, int(number))
            case "closes", []:
                self.view(down=self.options["down"] + peer[0])
                self.coordinator.on_peer_closed(peer)
            case "write", [number, *pairs]:
                self.replica.write(peer, int(number), self._body(pairs))
            case "fallback", [number, owners, *pairs]:
                self.replica.write_as_fallback(
                    peer, int(number), frames.pack_owners(tuple(map(node_id, owners))) + self._body(pairs)
                )
            case "repair", [number, *pairs]:
                self.replica.repair(peer, int(number), self._body(pairs))
            case "read" | "read-fallback", [number, *names]:
                body = msgspec.msgpack.encode([wire_key(name) for name in names])
                self.replica.read(peer, int(number), body, as_fallback=verb == "read-fallback")
            case _:
                raise AssertionError(verb)

    @staticmethod
    def _body(pairs: list[str]) -> bytes:
        flat = []
        for pair in pairs:
            name, _, text = pair.partition("=")
            flat += [wire_key(name), version(text)]
        return msgspec.msgpack.encode(flat)

    def _gather(self) -> None:
        log, self.turn.log = self.turn.log, []
        for kind, body in log:
            if kind == 5:
                self.out.append(
                    f"log dropped {' '.join(map(key_name, msgspec.msgpack.decode(body, type=list[bytes])))}"
                )
            elif kind == 1:
                self.out.append(f"log writes {show_pairs(msgspec.msgpack.decode(body, type=list[bytes]))}")
            else:
                owner, pairs = msgspec.msgpack.decode(body, type=tuple[str, list[bytes]])
                self.out.append(f"log hints {owner[0]} {show_pairs(pairs)}".rstrip())
        sent: dict[str, str] = {}
        for peer, messages in self.turn.messages.items():
            for found in frames.messages(bytes(frames.HEADER_BYTES) + b"".join(messages)):
                text = self._describe_message(*found)
                sent[text] = sent.get(text, "") + peer[0]
        self.out += [f"-> {peers} {text}" for text, peers in sent.items()]
        self.turn.messages.clear()
        for token, wanted in self.load_queue.requests:
            self.out.append(f"load {token} {' '.join(key_name(key) for _, key in wanted)}")
        self.load_queue.requests = []

    @staticmethod
    def _describe_message(kind: int, sequence: int, body: bytes) -> str:
        head = f"#{sequence} {KINDS[kind]}"
        if kind == frames.FALLBACK_WRITE:
            owners, body = frames.unpack_owners(body)
            head += " for " + "".join(owner[0] for owner in owners)
        if kind == frames.REFUSED:
            return f"{head} {body.decode()}"
        if kind in {frames.WRITE_ACK, frames.WRITE_ACK_NEWER}:
            numbers = msgspec.msgpack.decode(body, type=list[int])
            if kind == frames.WRITE_ACK_NEWER:
                return f"{head} {' '.join(map(show_newer, numbers[::2], numbers[1::2], strict=True))}"
            return f"{head} {' '.join(map(str, numbers))}"
        parts = msgspec.msgpack.decode(body, type=list[bytes])
        if kind in {frames.COMPARE, frames.FALLBACK_COMPARE}:
            if set(parts[1::2]) == {frames.VERSION}:
                head = head.replace("compare", "versions")
            parts = parts[::2]
        if kind in {frames.READ, frames.FALLBACK_READ, frames.COMPARE, frames.FALLBACK_COMPARE}:
            return f"{head} {' '.join(map(key_name, parts))}"
        if kind == frames.REQUEST:
            return f"{head} {parts[0].decode()}"
        if kind == frames.RECORDS:
            return f"{head} {' '.join(map(show, parts))}"
        return f"{head} {show_pairs(parts)}"

    def _state(self) -> None:
        coordinator = self.coordinator
        coordinator.next_due()
        held = [f"{owner[0]}:{','.join(map(key_name, keys))}" for owner, keys in sorted(self.hints.rows.items())]
        in_flight = (
            f"reads={len(coordinator.reads)} writes={len(coordinator.writes)} "
            f"waiting={coordinator.request_stats.waiting_count}"
        )
        self.out.append(f"{in_flight} hints={' '.join(held) or '-'}")


def cold_lab(letters: str = "abcde", **options: str) -> Lab:
    """A lab whose memory lacks what the tables have."""
    lab = Lab(letters, **options)
    lab.store.residency.bound(1)
    lab.store.residency.note_unloaded()
    return lab


def play(transcript: str) -> str:
    """Play a transcript, and return it with what happened instead of what was expected."""
    lab = Lab()
    shown: list[str] = []
    for block in transcript.strip().split("\n\n"):
        asked = block.partition("----")[0]
        lines = [line.strip() for line in asked.strip().splitlines()]
        for line in lines:
            if line.startswith("#"):
                continue
            if line.startswith("nodes "):
                _, letters, *pairs = line.split()
                lab = Lab(letters, **dict(pair.split("=") for pair in pairs))
            else:
                lab.run(line)
        shown += [*lines, "----", *lab.out, ""]
        lab.out.clear()
    return "\n".join(shown).strip()
