"""Clients: they connect to random nodes, send pipelines and record the replies."""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable

import hiredis

from respkv import formats
from respkv.databases import database_of, is_linearizable, is_sharded, is_single_leader
from respkv.engine.retries import WAIT_TIMEOUTS
from respkv.resp.writer import bulks
from respkv.simulation.features import Feature
from respkv.simulation.history import ADDING, WAITING, History, Outcome, Request
from respkv.simulation.long_scripts import is_prolonged, maybe_in_script, with_undeclared_keys
from respkv.simulation.process import Process
from respkv.simulation.schedule import TINY_S
from respkv.simulation.workload import Workload
from respkv.simulation.world import World

RECONNECT_S = (0.01, 0.3)
GIVE_UP_S = 20.0
"""No request may take longer than this."""
SILENCE_S = 1.0
"""How long it takes until a client leaves a machine without power, which does not even reset the connection."""
EAGER_RATIO = 0.2
"""How often a client sends more before everything is answered."""
LEAVE_RATIO = 0.05
READER_PATIENCE_S = 10.0
READER_STEP_S = 0.002
SPLIT_RATIO = 0.1
SELECT_RATIO = 0.15


class Connection:
    """The client's side of one connection."""

    def __init__(
        self,
        world: World,
        process: Process,
        history: History,
        rng: random.Random,
        *,
        kind: str = "",
        is_local: bool = True,
    ) -> None:
        """`kind` is that of the port, and empty for `port`. A local client runs on the node's machine."""
        self.world = world
        self.process = process
        self.history = history
        self.on_replies: Callable[[list[Request]], None] = lambda answered: None
        self.on_closed: Callable[[], None] = lambda: None
        """Called when the node has closed the connection."""
        self.incarnation = process.incarnation
        self.number = next(history.connection_numbers)
        self.is_open = True
        self.prefix = world.scenario.prefix(0)
        """The key prefix of the database in which the next command runs."""
        self.has_databases = False
        """Whether a SELECT has succeeded in a format with databases, so that the next ones cannot fail."""
        self.uses_scripts = Feature.LONG_SCRIPTS in world.scenario.features
        """Whether it sends some commands inside scripts."""
        self.waiting: deque[Request] = deque()
        """The requests that may still be answered."""
        self._rng = rng
        self._reader = hiredis.Reader()
        self._sent = 0
        self._last_sent_at = 0.0
        self._last_received_at = 0.0
        self._answered_at = 0.0
        self.client_id = process.open_channel(self, kind=kind, is_local=is_local)

    @property
    def is_alive(self) -> bool:
        return self.is_open and self.process.is_running(self.incarnation)

    def send(self, commands: list[list[bytes]]) -> None:
        """Send commands in one packet, or sometimes in two pieces."""
        world, rng = self.world, self._rng
        now = world.schedule.now
        transaction: list[Request] | None = None
        sent: list[list[bytes]] = []
        for words in commands:
            request = self.history.begin(
                connection=self.number,
                order=self._sent,
                node=self.process.index,
                words=words,
                now=now,
                prefix=self.prefix,
            )
            request.region = self.process.region
            request.is_node_starting = self.process.node is not None and self.process.node.schedule.is_starting
            if self.uses_scripts and transaction is None:
                sent.append(maybe_in_script(words, rng, is_single_leader=is_single_leader(self.prefix)))
            elif world.scenario.undeclared and transaction is None and words[0] not in {b"SET", b"MSET"}:
                sent.append(with_undeclared_keys(words, is_single_leader=is_single_leader(self.prefix)))
            else:
                sent.append(words)
            request.is_in_script, request.is_prolonged = sent[-1] is not words, is_prolonged(sent[-1])
            if words[0] == b"SELECT" and self.has_databases:
                self.prefix = world.scenario.prefix(int(words[1]))
            request.is_calm = words[0] in ADDING and world.is_connected()
            self._sent += 1
            self.waiting.append(request)
            if words[0] == b"EXEC":
                request.transaction, transaction = transaction, None
            if transaction is not None:
                transaction.append(request)
                request.is_queued = True
            if words[0] == b"MULTI":
                transaction = []
        data = b"".join(map(bulks, sent))
        pieces = [data]
        if rng.random() < SPLIT_RATIO and len(data) > 2:
            cut = rng.randint(1, len(data) - 1)
            pieces = [data[:cut], data[cut:]]
        for piece in pieces:
            self._last_sent_at = max(self._last_sent_at + TINY_S, now + world.client_delay())
            world.schedule.at(self._last_sent_at, self.process.client_data, self.incarnation, self.client_id, piece)

    def receive(self, data: bytes) -> None:
        schedule = self.world.schedule
        self._last_received_at = max(self._last_received_at + TINY_S, schedule.now + self.world.client_delay())
        schedule.at(self._last_received_at, self._arrived, data)

    def _arrived(self, data: bytes) -> None:
        if not self.is_open:
            return
        self._reader.feed(data)
        answered = []
        while (reply := self._reader.gets()) is not False:
            if not self._sent and isinstance(reply, hiredis.ReplyError):
                # The node refuses the connection, and closes it.
                return
            if self.take_message(reply):
                continue
            if not self.waiting:
                self.world.trace.problems.append(
                    f"connection {self.number} got a reply that nobody asked for: {reply!r}"
                )
                return
            answered.append(self.waiting.popleft())
            self._answer(answered[-1], reply)
        self.on_replies(answered)

    def take_message(self, reply: object) -> bool:
        """Return whether this is a message for a subscriber, and no reply to a request."""
        return False

    def _answer(self, request: Request, reply: object) -> None:
        now = self.world.schedule.now
        request.expected_after = self._answered_at
        self._answered_at = now
        # The result of a queued command comes with the reply to EXEC, unless the node refused to queue it.
        if not request.is_queued or isinstance(reply, hiredis.ReplyError):
            request.answer(reply, now)
        replies = reply if isinstance(reply, list) else itertools.repeat(reply)
        for queued, inner in zip(request.transaction or (), replies, strict=False):
            if queued.outcome is Outcome.OPEN:
                queued.answer(inner, now)
        if request.words[0] in WAITING and isinstance(reply, list) and not is_linearizable(request.prefix):
            request.may_be_unconfirmed = self._may_have_given_up_removal(request, request.stored(reply[0]))
        if self.world.scenario.features and request.outcome is Outcome.DONE:
            self._note_effects(request)
        if self.world.trace.is_kept:
            self.world.trace.note(str(request))

    def _may_have_given_up_removal(self, request: Request, key: bytes) -> bool:
        """Return whether a pop has used up its time for retries, or its node or its leader sees no quorum now."""
        world, own = self.world, self.process.node
        waited_s = request.replied - max(request.invoked, request.expected_after)
        if waited_s >= WAIT_TIMEOUTS * world.settings.request_timeout / 1000:
            return True
        involved = () if own is None else (own.me, own.executor.leader_of(key))
        return any(
            not node.coordinator.table.routes[node.executor.partition(key)].has_quorum()
            for process, node in world.nodes()
            if process.me in involved
        )

    def _note_effects(self, request: Request) -> None:
        world, prefix, database = self.world, request.prefix, database_of(request.prefix)
        effects, in_shards = world.effects, world.scenario.is_sharded(database)
        if request.words[0] != b"SELECT" and database != world.scenario.emptied:
            if database or not world.scenario.shards:
                is_linearizable = database == world.scenario.linearizable
                available = Feature.SINGLE_LEADER if prefix else Feature.DISTRIBUTED
                effects.note(Feature.LINEARIZABLE if is_linearizable else available, request.replied)
            elif is_sharded(prefix):
                # Operators also use database 0, but for no key.
                effects.note(Feature.SHARDS, request.replied)
        if in_shards and request.is_prolonged and world.scripts_between(request.invoked, request.replied):
            effects.note(Feature.LONG_SCRIPTS, request.replied, in_shards=True)
        name = request.words[0]
        if name in {b"HSETEX", b"SADDEX"} or (name in {b"HPEXPIRE", b"SPEXPIRE"} and request.reply == [1]):
            effects.note(Feature.FIELD_EXPIRY, request.replied, in_shards=in_shards)

    def hang_up(self, *, process_died: bool = False, power_lost: bool = False) -> None:
        """Close the connection from the node's side. Open requests stay unanswered."""
        delay_s = SILENCE_S if power_lost else self.world.client_delay() if process_died else 0.0
        schedule = self.world.schedule
        # A node that closes a connection has sent its replies before.
        schedule.at(max(schedule.now + delay_s, 0.0 if process_died else self._last_received_at) + TINY_S, self._closed)

    def _closed(self) -> None:
        if self.is_open:
            self.is_open = False
            self.waiting.clear()
            self.on_closed()

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self.waiting.clear()
            self.world.schedule.after(
                self.world.client_delay(), self.process.close_channel, self.incarnation, self.client_id
            )


class Client:
    """A client that sends the workload, and connects to another node of its region when it loses its connection."""

    def __init__(self, world: World, workload: Workload, rng: random.Random, *, number: int, region: str = "") -> None:
        self._number = number
        self._processes = world.processes_in(region)
        self._world = world
        self._rng = rng
        self._workload = workload
        self.connection: Connection | None = None
        self._is_thinking = False
        self._heard_at = 0.0
        self._is_stopped = False

    def stop(self) -> None:
        """Send nothing more, but wait for open replies."""
        self._is_stopped = True

    def start(self) -> None:
        world, rng = self._world, self._rng
        if self._is_stopped:
            return
        process = rng.choice(self._processes)
        if process.node is None:
            world.schedule.after(rng.uniform(*RECONNECT_S), self.start)
            return
        self.connection = Connection(world, process, world.history, rng)
        self.connection.on_replies = self._on_replies
        self.connection.on_closed = self._on_closed
        self._think()

    def _think(self) -> None:
        if not self._is_thinking:
            self._is_thinking = True
            self._world.schedule.after(self._rng.expovariate(1.0 / self._world.scenario.think_s), self._act)

    def _act(self) -> None:
        self._is_thinking = False
        connection = self.connection
        if self._is_stopped or connection is None or not connection.is_open:
            return
        if self._rng.random() < LEAVE_RATIO and not connection.waiting:
            connection.close()
            self.start()
            return
        commands = self._packet(connection)
        connection.send(commands)
        self._heard_at = self._world.schedule.now
        self._world.schedule.after(GIVE_UP_S, self._give_up, connection, self._heard_at)
        if self._rng.random() < EAGER_RATIO and commands[-1][0] != b"SELECT":
            self._think()

    def _packet(self, connection: Connection) -> list[list[bytes]]:
        """Return the next commands. The first SELECT goes alone, because it fails if the format cannot be switched."""
        scenario, rng = self._world.scenario, self._rng
        if 0 not in scenario.databases and not connection.has_databases:
            return [[b"SELECT", b"%d" % rng.choice(scenario.databases)]]
        if len(scenario.databases) > 1 and self._world.schedule.now >= scenario.selects_from_s:
            if connection.has_databases and rng.random() < SELECT_RATIO:
                database = rng.choice(scenario.databases)
                return [[b"SELECT", b"%d" % database], *self._workload.batch(self._number, scenario.prefix(database))]
            if not connection.has_databases and rng.random() < 2 * SELECT_RATIO:
                return [[b"SELECT", b"%d" % rng.choice(scenario.databases[1:])]]
        return self._workload.batch(self._number, connection.prefix)

    def _on_replies(self, answered: list[Request]) -> None:
        """Remember contexts, and send the next packet after a pause once everything is answered."""
        assert self.connection is not None
        for request in answered:
            self._workload.heard(request)
            if request.words[0] == b"SELECT":
                self._on_selected(self.connection, request)
        self._heard_at = self._world.schedule.now
        if not self.connection.waiting:
            self._think()

    def _on_selected(self, connection: Connection, request: Request) -> None:
        if request.outcome is not Outcome.DONE and connection.has_databases:
            self._world.trace.problems.append(f"a SELECT failed after another one had succeeded: {request}")
        elif request.outcome is Outcome.DONE and not connection.has_databases:
            # A node without a ring accepts any SELECT. It may then learn of a format that has only database 0.
            scenario, node = self._world.scenario, connection.process.node
            has_switched = node is not None and bool(node.cluster.ring.single_leader_count)
            connection.has_databases = has_switched or formats.DATABASES.is_in(scenario.first_format)
            connection.prefix = scenario.prefix(int(request.words[1]))

    def _on_closed(self) -> None:
        self.connection = None
        self._world.schedule.after(self._rng.uniform(*RECONNECT_S), self.start)

    def _give_up(self, connection: Connection, since: float) -> None:
        if connection.is_open and connection.waiting and self._heard_at == since:
            self._world.trace.problems.append(f"no answer within {GIVE_UP_S} s: {connection.waiting[0]}")
            connection.close()
            self._on_closed()


def unanswered(clients: list[Client]) -> list[str]:
    """Describe the requests that wait for a reply, except those to processes that have died."""
    connections = [client.connection for client in clients if client.connection is not None]
    return [f"never answered: {request}" for each in connections if each.is_alive for request in each.waiting]


class Reader(Connection):
    """A connection for checks and tests.

    It can wait for replies, and its requests are not part of the checked history.
    """

    def __init__(self, world: World, process: Process, *, kind: str = "", is_local: bool = True) -> None:
        super().__init__(world, process, History(), random.Random(0), kind=kind, is_local=is_local)
        self.uses_scripts = False
        self.give_up_s = GIVE_UP_S
        """How long a program waits for a reply."""

    def ask(self, *commands: list[bytes]) -> list[object]:
        schedule = self.world.schedule
        begun = len(self.history.requests)
        self.send(list(commands))
        end = schedule.now + READER_PATIENCE_S
        while self.waiting and schedule.now < end:
            schedule.run_until(schedule.now + READER_STEP_S)
        return self.replies[begun:]

    def select(self, database: int) -> None:
        """Leave database 0 for another one."""
        if database and (reply := self.ask([b"SELECT", b"%d" % database])) != [b"OK"]:
            self.world.trace.problems.append(f"n{self.process.index}: SELECT {database} returned {reply}")

    @property
    def replies(self) -> list[object]:
        """The replies to all its requests. None stands for those without a reply, too."""
        return [request.reply for request in self.history.requests]
