"""A linearizable database in which a test decides who leads, and which messages arrive.

Safety must not depend on the failure detector or on the order of messages. So a scene sets each node's view of the
leader, and intercepts single messages while gossip goes on. That makes it independent of seeds and of gossip's timing.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from respkv.consensus.ballots import Kind, writes_in
from respkv.consensus.messages import BALLOT
from respkv.databases import SHARDED, linearizable_prefix, shown
from respkv.linearizable.closings import CLOSE, Action
from respkv.node import turns
from respkv.simulation.checks.copies import held_record
from respkv.simulation.clients import Reader
from respkv.transport import frames
from tests.simulation.scene import Scene

DATABASE = 2
PREFIX = linearizable_prefix(DATABASE)
DIRECTIVES = {"db2-consistency": "linearizable", "anti-entropy-interval": "0", "max-hint-window": "0"}


@dataclass(frozen=True)
class Message:
    """A message between two nodes, with the header of its frame."""

    source: int
    target: int
    header: bytes
    kind: int
    sequence: int
    body: bytes

    @property
    def rpc(self) -> str:
        return msgspec.msgpack.decode(self.body)[0].decode() if self.kind == frames.REQUEST else ""

    @property
    def group(self) -> int:
        return self._question().group

    def asks(self, *kinds: Kind) -> bool:
        return self.rpc == BALLOT.name and self._question().kind in kinds

    def proposes(self, key: str) -> bool:
        return self.asks(Kind.PROPOSE) and key.encode() in map(shown, writes_in(self._question().record).proposed[::2])

    def packed(self) -> bytes:
        return frames.pack_message(self.kind, self.sequence, self.body)

    def _question(self):
        return BALLOT.decode_argument(msgspec.msgpack.decode(self.body)[1])


def argument_of(message: Message, method):
    return method.decode_argument(msgspec.msgpack.decode(message.body)[1]) if message.rpc == method.name else None


def is_action(message: Message, action: Action) -> bool:
    return message.rpc == CLOSE.name and argument_of(message, CLOSE).action == action


class Trap:
    """Keeps the messages for which a condition holds. They are lost unless they are delivered later."""

    def __init__(self, scene: BallotScene, condition: Callable[[Message], bool]) -> None:
        self._scene = scene
        self._condition = condition
        self._is_set = True
        self.caught: list[Message] = []

    def catches(self, message: Message) -> bool:
        is_caught = self._is_set and self._condition(message)
        self.caught += [message] * is_caught
        return is_caught

    def remove(self) -> None:
        self._is_set = False

    def deliver(self) -> None:
        """Remove the trap, and let the messages in it arrive."""
        self.remove()
        for message in self.caught:
            self._scene.deliver(message)


class BallotScene(Scene):
    """A cluster whose database 2 is linearizable. `replicas` are its replicas, of which the first one leads."""

    def __init__(
        self, count: int = 3, *, shards: int = 0, directives: dict[str, str] | None = None, **scenario
    ) -> None:
        """`count` is the number of replicas, and by default also that of nodes.

        With `shards`, the scene is about the shard of the key `k` in database 0 instead.
        """
        directives = DIRECTIVES | {"replication-factor": str(count)} | (directives or {})
        if shards:
            directives |= {"db2-consistency": "available", "db0-consistency": "linearizable", "db0-shards": str(shards)}
        super().__init__(directives=directives, **{"nodes": count} | scenario)
        self._database, self._prefix = (0, SHARDED) if shards else (DATABASE, PREFIX)
        self.replicas = [process.index for process in self.world.primaries(self._prefix + b"k")]
        ring = self.node(0).cluster.ring
        self.group = ring.group_of(ring.layout.partition(self._prefix + b"k"))
        self._side: set[int] | None = None
        self._traps: list[Trap] = []
        self._headers: dict[int, bytes] = {}
        self.world.network.filters.append(self._intercept)

    # --- Clients.

    def begin(self, index: int, *lines: str) -> Reader:
        """Send commands to the database without waiting."""
        return self.send(index, f"SELECT {self._database}", *lines)

    def end(self, reader: Reader) -> list[object]:
        """Wait for the replies to `begin`. An error is returned as its first word."""
        self.wait_until(lambda: not reader.waiting, step_s=0.001)
        for problem in self.world.trace.problems:
            # A planted bug is found if it breaks a rule that the node asserts, but not if it does not fit the code.
            raise (AssertionError if "AssertionError: rule" in problem else RuntimeError)(problem)
        return [str(reply).split()[0] if isinstance(reply, Exception) else reply for reply in reader.replies[1:]]

    def call(self, index: int, line: str) -> object:
        """Return the reply to a command, before the leader has time to propose an empty write."""
        return self.end(self.begin(index, line))[0]

    def rest(self) -> None:
        """Let the leader bring its last write into the stores that it reaches."""
        self.run(0.6)

    # --- Leaders.

    def follow(self, leader: int, *nodes: int) -> None:
        """Let nodes see one as the leader, until their view of the members changes."""
        for node in map(self.node, nodes):
            for partition in node.cluster.ring.deciding[self.group]:
                node.local.table.first_live[partition] = self.process(leader).me

    def lead(self, leader: int, *followers: int) -> None:
        """Let a node lead some others. Nothing but gossip reaches the remaining nodes, which keep their views."""
        self.follow(leader, leader, *followers)
        self._side = {leader, *followers}

    def reconnect(self) -> None:
        """Let messages reach all nodes again."""
        self._side = None

    # --- Messages.

    def trap(self, condition: Callable[[Message], bool]) -> Trap:
        self._traps.append(Trap(self, condition))
        return self._traps[-1]

    def deliver(self, message: Message) -> None:
        frame = message.header + message.packed()
        self.process(message.target).deliver((turns.PEER_FRAME, self.process(message.source).me, frame))

    def repair(self, key: str, *, source: int, target: int) -> None:
        """Send one record to another replica, as read repair does."""
        self.repair_stored(self._prefix + key.encode(), source=source, target=target)

    def repair_stored(self, key: bytes, *, source: int, target: int) -> None:
        """Like `repair`, for a key as the store names it, such as that of the proposal."""
        body = msgspec.msgpack.encode([key, held_record(self.process(source), key)])
        self.deliver(Message(source, target, self._headers[source], frames.REPAIR, 0, body))
        self.run(0.005)

    def _intercept(self, link, frame: bytes) -> bytes | None:
        source, target = link.source.index, link.target.index
        header = self._headers[source] = frame[: frames.HEADER_BYTES]
        messages = [Message(source, target, header, *each) for each in frames.messages(frame)]
        passing = [message.packed() for message in messages if self._passes(message)]
        return header + b"".join(passing) if passing else None

    def _passes(self, message: Message) -> bool:
        if any(trap.catches(message) for trap in self._traps):
            return False
        return message.kind == frames.GOSSIP or self._side is None or {message.source, message.target} <= self._side

    # --- Stores.

    def held(self, index: int, key: str) -> bytes:
        return held_record(self.process(index), self._prefix + key.encode())

    def lose_power(self, index: int) -> None:
        """Restart a node without any of the log that it has not synced."""
        process = self.process(index)
        del process.disk.log[max(process.disk.synced - process.disk.log_start, 0) :]
        process.kill(power_lost=True)
        process.disk.slowness = 1.0
        process.start()
