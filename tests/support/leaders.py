"""Several leaders of the same keys, whose deltas a test delivers as it likes."""

from __future__ import annotations

from respkv.datatypes.collection import open_record
from respkv.datatypes.elements.receipts import RECEIPTS
from respkv.datatypes.validity import is_well_formed
from respkv.versions.records import newest_stamp_of
from tests.support.keyspace_alone import Leader

Message = tuple[bytes, bytes]
"""A key and a record."""


class Peer(Leader):
    """A leader in a cluster of format 5."""

    def __init__(self, number: int) -> None:
        super().__init__(actor=b"peer %3d" % number)
        self.db.rules.resets.features = self.db.features
        self.db.rules.resets.expects_other_leaders = lambda: True
        self.sent: list[Message] = []

    def do(self, *lines: str) -> list[bytes | None]:
        """Run commands in one turn. Returns the last line of each reply, without its type."""
        replies = [self(*line.split()) for line in lines]
        assert not any(reply.startswith(b"-") for reply in replies), replies
        pairs = self.db.take()
        assert all(map(is_well_formed, pairs[1::2]))
        self.sent += zip(pairs[::2], pairs[1::2], strict=True)
        return [None if reply in {b"$-1\r\n", b"*0\r\n"} else reply.split()[-1].lstrip(b":") for reply in replies]

    def receive(self, *messages: Message) -> None:
        for key, record in messages:
            if record:
                self.clock.absorb(newest_stamp_of(record))
                self.store.merge(self.store.partition(key), key, record)

    def whole(self, key: bytes = b"k") -> Message:
        assert not self.store.get_whole(key) or is_well_formed(self.store.get_whole(key))
        return key, self.store.get_whole(key)

    def receipts_count(self, key: bytes = b"k") -> int:
        return receipts_in(self.store.get_whole(key))


def receipts_in(record: bytes) -> int:
    return len(open_record(record).parts.get(RECEIPTS, ()))


def exchange(*peers: Peer) -> None:
    """Deliver all deltas in their order."""
    for peer in peers:
        for other in peers:
            if other is not peer:
                other.receive(*peer.sent)
        peer.sent.clear()
