"""A node that holds hints, without the rest of it."""

from __future__ import annotations

import msgspec

from respkv.repair.hints.handoff import Handoff
from respkv.storage import store_unloading
from respkv.storage.hints import HintBook
from respkv.storage.load_queue import LoadQueue
from respkv.storage.store import Store
from respkv.transport import frames
from respkv.transport.turn import Turn
from respkv.versions import records

A, B, C = "a" * 40, "b" * 40, "c" * 40


def string(value: bytes, stamp: int = 5) -> bytes:
    return records.string(value, stamp=stamp, actor=bytes(8))


class Holder:
    """A node that holds hints."""

    def __init__(self, *, is_replica: bool = False) -> None:
        self.turn = Turn()
        self.turn.now = 100.0
        self.store = Store(ring_size=16)
        self.hints = HintBook(bytes_max=0)
        self.load_queue = LoadQueue(self.store)
        self.replicas = [A, B, C] if is_replica else [B, C]
        self.pause_s = 0.0
        """How long background work rests after each piece."""
        self.handoff = Handoff(
            me=A,
            turn=self.turn,
            store=self.store,
            hints=self.hints,
            load_queue=self.load_queue,
            replicas=lambda _partition: self.replicas,
            pause_s=lambda _size, _since: self.pause_s,
            sync_collection=lambda _owner, _key, then: then(False),
        )
        self.handoff.usable = frozenset((B, C))

    def hold(self, owner: str, **values: bytes) -> None:
        for name, value in values.items():
            key = name.encode()
            self.store.merge_pairs([key, string(value)])
            self.hints.add(owner, [key, string(value)], self.turn.now)

    def miss(self, owner: str, *, stamp: int, **values: bytes) -> None:
        """An owner misses another write."""
        for name, value in values.items():
            pairs = [name.encode(), string(value, stamp)]
            self.store.merge_pairs(pairs)
            self.hints.add(owner, pairs, self.turn.now)

    def tick(self, seconds: float = 0.0) -> list[tuple[str, int, dict[bytes, bytes]]]:
        """Let time pass. Returns (owner, sequence, records) of what is sent."""
        self.turn.now += seconds
        self.handoff.tick()
        return self.sent()

    def sent(self) -> list[tuple[str, int, dict[bytes, bytes]]]:
        found = []
        for owner, sections in self.turn.messages.items():
            for kind, sequence, body in frames.messages(bytes(frames.HEADER_BYTES) + b"".join(sections)):
                assert kind == frames.REPAIR
                flat = msgspec.msgpack.decode(body, type=list[bytes])
                found.append((owner, sequence, dict(zip(flat[::2], flat[1::2], strict=True))))
        self.turn.messages.clear()
        return found

    def log(self) -> list[tuple[int, object]]:
        found = [(kind, msgspec.msgpack.decode(body)) for kind, body in self.turn.log]
        self.turn.log.clear()
        return found

    def unload_all(self) -> None:
        freeze = self.store.freeze([])
        list(freeze.batches())
        self.store.written_out()
        self.store.residency.bound(1)
        assert store_unloading.unload(self.store, 0, keep=self.load_queue.keys, partitions_max=16)

    def load(self, **records: bytes) -> None:
        """The disk answers; other keys are not there."""
        requests, self.load_queue.requests = self.load_queue.requests, []
        for token, wanted in requests:
            self.load_queue.loaded(token, [records.get(key.decode()) for _, key in wanted])
