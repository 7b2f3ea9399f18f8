"""The clients of a linearizable database, and the checks of what they were told.

- history: some order of all commands gives the same replies on a model of one Redis. `-NOQUORUM` never takes effect,
  and `-TIMEOUT` wholly or not at all.
- progress: a write succeeds within five seconds after healing, and while one link between replicas is cut. If a
  majority needs a replica that is rebuilt from a copied directory, that may take ten seconds more. After a further
  crash, both times begin anew.
- ring changes: without faults they cause no error.
- tombstones: they are removed once all keys are deleted.
- pipelines across slots: they keep their order in each slot.
- a shard without a majority: it takes no write, and another shard answers in time. Some linearizable seeds end with
  this.
"""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from respkv.databases import SHARDED, linearizable_prefix
from respkv.ids import NodeId
from respkv.simulation.checks.copies import held_record
from respkv.simulation.clients import GIVE_UP_S, Connection
from respkv.simulation.cuts import Snapshot
from respkv.simulation.features import Feature
from respkv.simulation.history import NEVER, History, Request
from respkv.simulation.linearizable.decisions import Decisions
from respkv.simulation.linearizable.linearizability import UNKNOWN, Operation, check
from respkv.simulation.linearizable.linearizable_workload import BLOCKING, KEYS, LinearizableWorkload, Packet
from respkv.simulation.linearizable.sharded_workload import ShardedWorkload
from respkv.simulation.process import Process
from respkv.simulation.world import World

PROGRESS_S = 5.0
"""A leader's clients succeed within this time after healing, and while one link is cut."""
REBUILD_S = 10.0
LINK_CUT_S = 6.5
PROBE_S = 0.2
REAPING_S = 60.0
PATIENCE_S = (0.2, 1.0, 3.0)
"""After one of these times a client leaves a blocking pop that has no timeout."""
LEAVE_RATIO = 0.1
CLOCK_TICK_S = 0.002
STEPS_MAX = 300_000
EXPIRING_KEYS = frozenset((b"e", b"owner", b"t", b"l"))


def _is_endless(words: list[bytes]) -> bool:
    return words[0] in BLOCKING and words[-1] == b"0"


class _Client:
    """Sends packets one after the other, and connects anew when it loses its connection."""

    def __init__(
        self, load: LinearizableLoad, draw: Callable[[], list[Packet]], *, think_s: float, home: Process | None = None
    ) -> None:
        """Without a `home` it goes from node to node."""
        self._load, self._world, self._rng = load, load.world, load.rng
        self._draw, self._think_s, self._home = draw, think_s, home
        self._connection: Connection | None = None
        self._packets: deque[Packet] = deque()
        self._is_thinking = False
        self.is_stopped = False
        self.succeeded_at = -NEVER
        """When it sent the last packet that was answered without an error."""
        self._think()

    @property
    def is_waiting(self) -> bool:
        return self._connection is not None and self._connection.is_alive and bool(self._connection.waiting)

    def _think(self) -> None:
        if not self._is_thinking:
            self._is_thinking = True
            self._world.schedule.after(self._rng.expovariate(1.0 / self._think_s), self._act)

    def _act(self) -> None:
        self._is_thinking = False
        if self.is_stopped:
            return
        if self._connection is None or not self._connection.is_open:
            self._connect()
        else:
            self._packets = self._packets or deque(self._draw())
            self._send(self._connection, self._packets.popleft())

    def _connect(self) -> None:
        process = self._home or self._rng.choice(self._world.processes)
        cluster = None if process.node is None else process.node.cluster
        # Before it joins, a node is the only member of a ring without an epoch.
        if cluster is None or not cluster.ring.epoch or process.me not in cluster.members:
            self._think()
            return
        connection = self._connection = Connection(self._world, process, self._load.history, self._rng)
        connection.on_replies, connection.on_closed = self._on_replies, self._think
        connection.prefix = self._load.prefix
        self._packets.clear()
        self._send(connection, [[b"SELECT", b"%d" % self._load.database]])

    def _send(self, connection: Connection, packet: Packet) -> None:
        connection.send(packet)
        patience_s = self._rng.choice(PATIENCE_S) if _is_endless(packet[-1]) else GIVE_UP_S
        self._world.schedule.after(patience_s, self._give_up, connection, connection.waiting[-1])

    def _on_replies(self, answered: list[Request]) -> None:
        connection = self._connection
        if connection is None or connection.waiting or not answered:
            return
        last = answered[-1]
        is_select, has_failed = last.words[0] == b"SELECT", isinstance(last.reply, Exception)
        if is_select and not has_failed:
            self._act()
            return
        if not has_failed:
            self.succeeded_at = last.invoked
        if is_select or (self._home is None and self._rng.random() < LEAVE_RATIO):
            connection.close()
        self._think()

    def _give_up(self, connection: Connection, request: Request) -> None:
        if request in connection.waiting:
            if not _is_endless(request.words):
                self._world.trace.problems.append(f"no answer within {GIVE_UP_S} s: {connection.waiting[0]}")
            connection.close()
            self._think()


class LinearizableLoad:
    """The part of a run that concerns its linearizable database. The methods that check yield violations."""

    def __init__(self, world: World, database: int) -> None:
        self.world = world
        self.database = database
        self.history = History()
        self.rng = random.Random(f"linearizable load {world.scenario.seed}")
        is_sharded = world.scenario.is_sharded(database)
        self.prefix = SHARDED if is_sharded else linearizable_prefix(database)
        self._workload = (
            ShardedWorkload(self.rng, world.scenario)
            if is_sharded
            else LinearizableWorkload(self.rng, world.scenario, database)
        )
        self._clients: list[_Client] = []
        groups = self._workload.groups
        self._probed = list({group: tag + b"probe" for tag, group in groups.items()}.values())
        """A key of each group that the workload uses."""
        for group in dict.fromkeys(groups.values()):
            Decisions(world, group, [tag for tag in groups if groups[tag] == group])

    def start(self) -> None:
        scenario = self.world.scenario
        self._clients = [
            _Client(self, self._workload.packets, think_s=scenario.think_s) for _ in range(self.rng.randint(3, 5))
        ]
        if not scenario.clients and (scenario.leavers or scenario.factors):
            self._clients.append(_Client(self, self._change_ring, think_s=scenario.load_s / 6))

    def _change_ring(self) -> list[Packet]:
        scenario, rng = self.world.scenario, self.rng
        if scenario.factors:
            return [[[b"CONFIG", b"SET", b"replication-factor", b"%d" % rng.choice(scenario.factors)]]]
        if rng.random() < 0.2:
            return [[[b"RESPKV", rng.choice((b"REBALANCE", b"CANCEL"))]]]
        return [[[b"RESPKV", b"LEAVE", rng.choice(self.world.processes[: scenario.leavers]).me.encode()]]]

    def finish(self) -> Iterator[str]:
        """End the load of a cluster that was just healed. Check that it makes progress, and read all keys."""
        self._stop()
        self.world.wait_for_clocks()
        if stalled := self._stalled_keys():
            yield f"no write of {stalled} succeeded within {PROGRESS_S} s after healing"
        if not self._succeeds(*(partial(self._reading, tag) for tag in self._workload.groups), within_s=GIVE_UP_S):
            yield f"the keys could not be read within {GIVE_UP_S} s after healing"
        self.world.wait(lambda: "busy" * any(client.is_waiting for client in self._clients), GIVE_UP_S)

    def _reading(self, tag: bytes) -> list[Packet]:
        return [[[b"MULTI"], *self._workload.reads(tag), [b"EXEC"]]]

    def _stalled_keys(self) -> list[bytes]:
        """Write a key of each group. Return those for which no write succeeds in time.

        A replica that starts with a copied directory does not count until it is rebuilt, which takes a wait and a
        restart. While the others are no majority, the time has not begun, for at most `REBUILD_S`. A crash after the
        healing is a further fault, so both times begin anew when that node starts.
        """
        world, schedule = self.world, self.world.schedule
        probes = {key: self._writers(key) for key in self._probed}
        began = since = schedule.now
        copies: set[NodeId] = set()

        def stalled() -> list[bytes]:
            return [key for key in probes if _last_success(probes[key]) < 0]

        def is_waiting() -> bool:
            nonlocal since
            for key in probes if Feature.COPIES in world.scenario.features and world.nodes() else ():
                for each, node in world.nodes():
                    if node.rebuild.is_damaged:
                        copies.add(each.me)
                    elif not node.rebuild.lacks_data:
                        copies.discard(each.me)
                if any(2 * len(copies & each) >= len(each) for each in self._deciding_sets(key)):
                    since = schedule.now
            healed_at = max(began, world.restarted_at)
            counted_from = min(max(since, healed_at), healed_at + REBUILD_S)
            return schedule.now < counted_from + PROGRESS_S and bool(stalled())

        world.wait(lambda: "none" * is_waiting(), NEVER)
        self._stop()
        return stalled()

    def _deciding_sets(self, key: bytes) -> list[set[NodeId]]:
        """Return the replica sets of which a write needs a majority. In the last stage of a move, there are two."""
        world = self.world
        ring = max([node.cluster.ring for _, node in world.nodes()], key=lambda each: each.epoch)
        placement = ring.placements[ring.layout.partition(self.prefix + key)]
        return [set(placement.present), set(placement.counting).difference(placement.dropped)]

    def _stop(self) -> None:
        for client in self._clients:
            client.is_stopped = True

    def _probes(self, draw: Callable[[], list[Packet]]) -> list[_Client]:
        """Start a client on each node, so that one of them is the leader's."""
        probes = [_Client(self, draw, think_s=PROBE_S, home=process) for process in self.world.present]
        self._clients += probes
        return probes

    def _writers(self, key: bytes) -> list[_Client]:
        return self._probes(lambda: [[[b"INCR", key]]])

    def _succeeds(self, *draws: Callable[[], list[Packet]], within_s: float) -> bool:
        probes = [self._probes(draw) for draw in draws]
        failure = self.world.wait(lambda: "none" * (min(map(_last_success, probes)) < 0), within_s)
        self._stop()
        return not failure

    def check_cut_link(self) -> Iterator[str]:
        """Cut a link between two replicas of a cluster at rest, in one direction or both. Writes have to go on."""
        world, schedule, rng = self.world, self.world.schedule, self.rng
        one, other = rng.sample(world.primaries(self.prefix + self._probed[0])[:3], 2)
        pairs = [(one.index, other.index), (other.index, one.index)][: rng.randint(1, 2)]
        breaks, cut_at = rng.random() < 0.5, schedule.now
        world.trace.note(f"cut {'(breaking links)' if breaks else '(stalling)'}: {pairs}")
        world.network.cut(pairs, breaks=breaks)
        probes = [self._writers(key) for key in self._probed]

        def stall() -> str:
            last = max(cut_at, min(map(_last_success, probes)))
            return f"no write has succeeded since {last:.3f} s" * (schedule.now > last + PROGRESS_S)

        world.wait(lambda: "" if stall() else "writing", LINK_CUT_S)
        if stall():
            yield f"with only {pairs} cut, {stall()}"
        self._stop()
        world.network.mend(pairs, breaks=breaks)

    def check_stranded_shard(self) -> Iterator[str]:
        """Kill the majority of one shard in a cluster at rest. Another one that keeps its majority has to go on."""
        world, schedule = self.world, self.world.schedule
        lacking, keeping = self.rng.sample(self._probed, 2)
        replicas, others = (world.primaries(self.prefix + key) for key in (lacking, keeping))
        sets = itertools.combinations(replicas, (len(replicas) + 1) // 2)
        possible = [each for each in sets if 2 * len(set(others).difference(each)) > len(others)]
        if not possible:
            return
        victims = self.rng.choice(possible)
        for process in victims:
            process.kill()
        stranded, probes = self._writers(lacking), self._writers(keeping)
        if world.wait(lambda: "none" * (_last_success(probes) < 0), PROGRESS_S):
            yield f"{keeping!r} cannot be written for {PROGRESS_S} s while another shard lacks its majority"
        # By then all nodes know who is down.
        schedule.run_until(schedule.now + PROGRESS_S)
        since = schedule.now
        schedule.run_until(since + 2.0)
        self._stop()
        if _last_success(stranded) >= 0:
            yield f"{lacking!r} is written without a majority"
        for request in self.history.requests:
            if request.invoked > since and request.words == [b"INCR", keeping]:
                is_late = min(request.replied, schedule.now) - request.invoked > world.settings.request_timeout / 1000
                if is_late or str(request.reply).startswith(("NOQUORUM", "TIMEOUT")):
                    yield f"a shard is held up while another one lacks its majority: {request}"
        for process in victims:
            process.start()

    def check_reaping(self) -> Iterator[str]:
        """Delete all keys. No node may keep a record of them."""
        world, prefix = self.world, self.prefix
        keys = [tag + key for tag in self._workload.groups for key in KEYS]

        def remains() -> str:
            held = ((each, key) for each, _ in world.nodes() for key in keys if held_record(each, prefix + key))
            return next((f"n{process.index} holds a record of {key!r}" for process, key in held), "")

        if not self._succeeds(lambda: [[[b"DEL", *keys]]], within_s=PROGRESS_S):
            yield "the keys could not be deleted at rest"
        elif left := world.wait(remains, REAPING_S):
            yield f"{REAPING_S} s after all keys were deleted, {left}"

    def check_history(self, snapshots: Sequence[Snapshot] = ()) -> Iterator[str]:
        """Check the replies, and that each cut is a prefix of their order, plus writes that had no reply yet."""
        problems: list[str] = []
        operations = list(self._workload.steps(_operations(self.history), problems))
        yield from problems
        reads = [self._read_of(snapshot, tag) for snapshot in snapshots for tag in self._workload.groups]
        # Nearly always, the cuts fit into the order like any other read. That takes a single search.
        if findings := self._findings(operations + reads):
            findings = self._findings(operations) if reads else findings
            yield from findings or [text for read in reads for text in self._findings_in_cut(operations, read)]
        if self.world.scenario.expects_no_errors:
            for operation in operations:
                if isinstance(operation.reply, Exception) and (operation.did_nothing or operation.is_unknown):
                    yield f"an error without any fault: {operation}"

    def _findings(self, operations: list[Operation]) -> list[str]:
        clock_error_s = self.world.skew_s() + CLOCK_TICK_S
        return [
            each.text
            for each in check(
                operations, scripts=self._workload.scripts, clock_error_s=clock_error_s, steps_max=STEPS_MAX
            )
        ]

    def _read_of(self, snapshot: Snapshot, tag: bytes) -> Operation:
        reads = self._workload.reads(tag)
        reads += [[b"PTTL", words[1]] for words in reads if words[1].removeprefix(tag) in EXPIRING_KEYS]
        return Operation(
            client=str(snapshot),
            transaction=reads,
            invoked_s=snapshot.began,
            replied_s=snapshot.ended,
            reply=[snapshot.reply_to(words, database=self.database) for words in reads],
        )

    def _findings_in_cut(self, operations: list[Operation], read: Operation) -> list[str]:
        """The last batch of a cut may never take effect. Then it fits the history of a cluster that stopped there."""
        if not self._findings([*operations, read]):
            return []
        stopped = [
            each
            if each.replied_s < read.invoked_s or each.did_nothing
            else replace(each, replied_s=NEVER, reply=UNKNOWN)
            for each in operations
            if each.invoked_s <= read.replied_s
        ]
        return [f"{read.client}: {text}" for text in self._findings([*stopped, read])]


def _last_success(clients: list[_Client]) -> float:
    return max(client.succeeded_at for client in clients)


def _operations(history: History) -> Iterator[Operation]:
    for request in history.requests:
        if not request.is_queued and request.words[0] not in (b"SELECT", b"MULTI", b"CONFIG", b"RESPKV"):
            yield Operation(
                client=f"{request.connection} of n{request.node}",
                words=request.words if request.transaction is None else (),
                transaction=[queued.words for queued in request.transaction or ()],
                invoked_s=request.invoked,
                replied_s=request.replied,
                reply=UNKNOWN if request.replied == NEVER else request.reply,
            )
