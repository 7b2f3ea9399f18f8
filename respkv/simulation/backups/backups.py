"""Takes backups during the load, and restores past moments afterwards. `cut_promises` checks what they hold.

A *cut* is the data that a backup or a restore yields.

Rule 1: a cut of a cluster at rest lacks no node, and has exactly the keys, values and expiries that clients read. It
may lack a key that a cache has evicted meanwhile: loading a collection can change the estimate of its size.
Rule 2: a restore has all nodes that have kept their directories, even those that were down at its moment.

A sixth of the seeds of each kind, and a quarter of the mixed ones, take backups with `RESPKV MOMENT` at random times.
In two of three of these, the nodes also keep an archive, and past moments are restored from old bases and from logs
that span restarts. The code of `respkv/backup` builds and merges the shares, and the checks read the RDB file. The
summary counts the cuts.

The cut of a linearizable database must fit into the order of its history, or into that of a cluster that has stopped at
the moment.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Iterator
from typing import Any, Final

import msgspec

from respkv.backup.coverage import Coverage
from respkv.config.change_streams import patterns_in, stream_key
from respkv.moments.recorder import REGULAR_S
from respkv.moments.taking import BASE_S, READ_BYTES_MAX, Moment
from respkv.simulation.backups import cut_promises
from respkv.simulation.backups.archives import Archive
from respkv.simulation.backups.chains import Chains
from respkv.simulation.clients import GIVE_UP_S, Reader
from respkv.simulation.cuts import Place, Snapshot, Value, cut_of, value_in
from respkv.simulation.features import Feature
from respkv.simulation.process import Process
from respkv.simulation.programs import Program, Programs, Wait, send
from respkv.simulation.scenario import FOLLOWED, STREAMS
from respkv.simulation.world import World

POLL_S: Final = 0.1
CHAIN_LINKS: Final = 4
"""About this many writes of a chain come before a moment."""


class Backups(Programs):
    """The backups and restores of a run. They have their own random generator."""

    def __init__(self, world: World) -> None:
        super().__init__(world, random.Random(f"moments {world.scenario.seed}"))
        self.snapshots: list[Snapshot] = []
        self.chains = Chains(world, random.Random(self.rng.random()))
        self._archive = Archive(world, random.Random(self.rng.random())) if world.scenario.restores else None
        self._past: list[tuple[int, float]] = []
        """The moments to restore, each with the virtual time at which it was the present moment."""

    def programs(self) -> list[Program]:
        scenario = self.world.scenario
        return [
            *(self._at_random(self._back_up()) for _ in range(scenario.backups)),
            *(self._at_random(self._note_moment()) for _ in range(scenario.restores)),
            *(self._add_base() for _ in range(scenario.nodes if scenario.restores else 0)),
        ]

    def _sometime(self) -> float:
        return self.rng.uniform(0.0, self.end - self.world.schedule.now)

    def _at_random(self, program: Program) -> Program:
        """Run a program beside a chain of writes, so that its moment lies among them."""
        yield self._sometime()
        yield [self.chains.write(2 * CHAIN_LINKS), self._after_some_links(program)]

    def _after_some_links(self, program: Program) -> Program:
        scenario = self.world.scenario
        yield self.rng.uniform(0.0, CHAIN_LINKS * 3 * (scenario.delay_s[1] + scenario.turn_s[1]))
        yield from program

    # --- Backups.

    def _back_up(self) -> Program:
        if running := self.world.nodes():
            reader = Reader(self.world, self.rng.choice(running)[0])
            snapshot = yield from take_backup(reader)
            reader.close()
            if snapshot is not None:
                self.snapshots.append(snapshot)
                self.world.effects.note(Feature.BACKUPS, snapshot.began)

    def back_up(self, process: Process) -> Snapshot | None:
        """Take a backup through a node, and wait for it."""
        found: list[Snapshot | None] = []

        def take(reader: Reader) -> Program:
            found.append((yield from take_backup(reader)))
            reader.close()

        self._join([take(Reader(self.world, process))], lambda: None)
        self.world.wait(lambda: "" if found else "waiting", GIVE_UP_S, step_s=POLL_S / 2)
        return found[0] if found else None

    def compare_at_rest(self) -> Iterator[str]:
        """Check that a backup and a restore of the idle cluster have exactly what clients read (rule 1)."""
        world, archive = self.world, self._archive
        if not world.scenario.backups and archive is None:
            return
        seen = {place: value for database in self._databases() for place, value in self._read_all(database)}
        for database in patterns_in(world.settings):
            seen.pop((STREAMS, stream_key(database)), None)  # A snapshot must not have the change streams.
        moment, began = archive.now() if archive else 0, world.schedule.now
        # The backup makes all logs reach beyond that moment.
        snapshots = [self.back_up(self.rng.choice(world.gateways()))]
        if archive is not None:
            if (restored := archive.restore(moment, began=began)) is None or restored.cut.missing:
                # The moment can come from the faster clock of a node that has left, and takes no part in a backup.
                world.schedule.run_until(world.schedule.now + world.skew_s())
                self.back_up(self.rng.choice(world.gateways()))
                restored = archive.restore(moment, began=began)
            snapshots.append(restored)
        until_ms, evicted = world.furthest_wall_ms(), self._evicted_among(seen)
        for snapshot in snapshots:
            if snapshot is None or snapshot.cut.missing:
                yield f"a cut of a cluster at rest is not complete: {snapshot}"
                continue
            for place in sorted(seen.keys() | snapshot.values.keys()):
                values = seen.get(place), snapshot.values.get(place)
                if values[1] is None and place in evicted:
                    continue
                if values[0] != values[1] and not any(each and _expires(each, until_ms) for each in values):
                    yield f"at rest, clients read {place} as {values[0]!r:.500}, but {snapshot} has {values[1]!r:.500}"

    def _evicted_among(self, seen: dict[Place, Value]) -> set[Place]:
        """Return the keys of the cache that clients no longer find."""
        cache = self.world.scenario.cache
        if cache is None:
            return set()
        return {place for place in seen if place[0] == cache} - {place for place, _ in self._read_all(cache)}

    def _databases(self) -> list[int]:
        scenario = self.world.scenario
        if not all(node.cluster.ring.single_leader_count for _, node in self.world.nodes()):
            return [0]
        others = (scenario.linearizable, scenario.emptied, scenario.flushed, scenario.searched, scenario.stocked)
        streamed = (STREAMS, FOLLOWED) if scenario.has_streams else ()
        return sorted(each for each in {*scenario.databases, *others, *streamed, scenario.sliced} if each is not None)

    def _read_all(self, database: int) -> Iterator[tuple[Place, Value]]:
        (keys,) = self.read_at_rest(database, [[b"KEYS", b"*"]])
        assert isinstance(keys, list), f"KEYS in database {database} at rest: {keys!r}"
        # Two commands on one key would wait for each other, and many such pairs outlast the reader's patience.
        packet = [[name, key] for name in (b"DUMP", b"PEXPIRETIME") for key in keys]
        replies = self.read_at_rest(database, packet) if keys else []
        for key, payload, at_ms in zip(keys, replies[: len(keys)], replies[len(keys) :], strict=True):
            assert isinstance(payload, bytes | None) and isinstance(at_ms, int), f"{key!r}: {payload!r} {at_ms!r}"  # noqa: PT018
            if payload is not None and at_ms != -2:
                yield (database, key), value_in(payload, expire_at_ms=max(at_ms, 0))

    # --- Restores.

    def _add_base(self) -> Program:
        assert self._archive is not None
        yield self._sometime()
        self._archive.add_base(self.rng.choice(self.world.processes))

    def _note_moment(self) -> Program:
        assert self._archive is not None
        now = self.world.schedule.now
        self._past.append((self._archive.now(), now if self.world.nodes() else self._archive.logged_at()))
        self.world.effects.note(Feature.BACKUPS, now)
        yield 0.0

    def wait_for_logs(self) -> None:
        """Wait until the backups have ended, and all logs reach beyond the moments to restore, as they do at rest."""
        world, last = self.world, max([moment for moment, _ in self._past], default=0)
        world.wait(lambda: "".join(self.unanswered()), GIVE_UP_S)
        if last:
            world.wait(
                lambda: "behind" * any(not it.node or it.node.clock.last <= last for it in world.present), GIVE_UP_S
            )
            world.schedule.run_until(world.schedule.now + 2 * REGULAR_S)

    def check_cuts(self) -> Iterator[str]:
        """Check all cuts, and add them to the history for the checks of reads. No time passes."""
        world = self.world
        yield from self.unanswered()
        yield from self._restore()
        for snapshot in self.snapshots:
            cut_promises.note_reads(world, snapshot)
            yield from cut_promises.check_transfers(world, snapshot)
            yield from self.chains.check(snapshot)

    def _restore(self) -> Iterator[str]:
        """Add the cuts of the past moments. Checks rule 2."""
        world = self.world
        if self._archive is None:
            return
        for moment, began in self._past:
            snapshot = self._archive.restore(moment, began=began)
            if snapshot is None:
                continue
            for node in snapshot.cut.missing:
                process = world.processes[world.index_of[node]]
                is_kept = not process.wipes and not process.is_lost and Feature.COPIES not in world.scenario.features
                # The moment can come from a clock that is far ahead, on a node that has lost its disk since.
                is_behind = world.skew_s() > GIVE_UP_S and process.node and process.node.clock.last <= moment
                if (
                    is_kept
                    and not is_behind
                    and node not in snapshot.cut.left_out
                    and "damage" not in world.scenario.faults
                ):
                    yield f"{snapshot} has no share of n{process.index}"
            if snapshot.cut.coverage > Coverage.NONE:
                self.snapshots.append(snapshot)


def _expires(value: Value, until_ms: int) -> bool:
    return any(0 < at_ms <= until_ms for at_ms in (value.expire_at_ms, *value.element_expiries.values()))


def take_backup(reader: Reader) -> Generator[Wait, None, Snapshot | None]:
    """Do what `respkv backup` does. Returns None where that command would fail or start over."""
    world = reader.world
    began = world.schedule.now
    # BEGIN may wait `BASE_S` for the bases, as long again for the builds, and then for the nodes to drop their shares.
    reader.give_up_s = 3 * BASE_S
    reply = yield from _ask(reader, b"BEGIN")
    if not isinstance(reply, bytes):
        return None
    moment, ended = msgspec.json.decode(reply, type=Moment), world.schedule.now
    number, sizes = b"%d" % moment.backup, dict.fromkeys(moment.nodes, 0)
    while not all(sizes.values()):
        yield POLL_S
        reply = yield from _ask(reader, b"SIZES", number)
        found = msgspec.json.decode(reply) if isinstance(reply, bytes) else {}
        sizes = {node: found[node] for node in sizes if isinstance(found.get(node), int)}
    shares = {}
    for node, size in sizes.items():
        assert size <= READ_BYTES_MAX
        reply = yield from _ask(reader, b"READ", number, b"%b:0:%d" % (node.encode(), size))
        if isinstance(reply, list):
            shares[node] = reply[0]
    yield from _ask(reader, b"END", number)
    cut = cut_of(shares) if shares else None
    if cut is None or cut.coverage == Coverage.NONE:
        return None
    return Snapshot(cut, name=f"a backup through n{reader.process.index}", began=began, ended=ended)


def _ask(reader: Reader, *words: bytes) -> Generator[Wait, None, Any]:
    requests = yield from send(reader, [[b"RESPKV", b"MOMENT", *words]])
    return requests[0].reply if requests else None
