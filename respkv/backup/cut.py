"""Merges the shares of one moment into what the cluster would agree on if all nodes had stopped then. Pure.

A *share* is the data of one node at a point in time. Replicas may differ at that time, so a backup merges all shares
into one consistent snapshot, the *cut*.

Rule 1: The configs are merged, and the newest ring counts. Some nodes may not have heard of a flush or a rebuild mark
yet.
Rule 2: Nodes that are marked for rebuilding, or are not members, are left out. They may have keys whose tombstones are
gone.
Rule 3: All other shares are merged, including the shares of fallbacks and of other regions, because hints travel key by
key.
Rule 4: Both writes of the highest proposal of each group are applied. The last write that was decided is
logged nowhere else.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import reduce
from statistics import median_low
from typing import BinaryIO, Final, NamedTuple

from respkv.backup.coverage import coverage_of
from respkv.backup.large_rows import LargeRows, in_file
from respkv.backup.rows import Block, Run, merge_runs, run_of, unpack_block
from respkv.backup.shares import TRAILER_BYTES, Summary, read_summary, summary_bytes
from respkv.config import shared_config
from respkv.consensus.ballots import proposal_key, writes_in
from respkv.errors import DamageError
from respkv.ids import NodeId
from respkv.placement.decoding import decode_ring
from respkv.scripting.interpreter import sha1_of
from respkv.storage.freeze import in_tables
from respkv.storage.row_keys import row_key
from respkv.storage.store import Store

AHEAD_BYTES: Final = 1 << 20
"""Small blocks are read together, in requests of up to this size."""


class ShareRange(NamedTuple):
    """Some bytes of the share of a node."""

    node: NodeId
    offset: int
    size: int


ReadPieces = Callable[[Sequence[ShareRange]], list[bytes]]
"""Returns the bytes of some ranges of shares, which may be in local files or on nodes.

During long work on a scratch file it is called without ranges, so that it can keep the nodes from deleting the shares.
"""


def summary_of(node: NodeId, *, size: int, read: ReadPieces) -> Summary:
    """Read the summary at the end of a node's share, which has `size` bytes. Raises DamageError."""
    if size < TRAILER_BYTES:
        raise DamageError("its share is too short")
    (trailer,) = read([ShareRange(node, size - TRAILER_BYTES, TRAILER_BYTES)])
    count = summary_bytes(trailer)
    if count > size - TRAILER_BYTES:
        raise DamageError("its share is shorter than its summary")
    (data,) = read([ShareRange(node, size - TRAILER_BYTES - count, count)])
    return read_summary(data, trailer=trailer)


class ConsistentCut:
    """The data of a cluster at one moment."""

    def __init__(self, summaries: Mapping[NodeId, Summary], *, read: ReadPieces) -> None:
        """`summaries` must not be empty. If nodes have equal copies of a partition, the first node's copy is read."""
        states = [summary.state for summary in summaries.values()]
        self.config = reduce(shared_config.merge, [shared_config.decode(state.config) for state in states])
        self.ring = max([decode_ring(state.ring) for state in states], key=lambda ring: ring.epoch)
        self.wall_ms = median_low([summary.wall_ms for summary in summaries.values()])
        """The wall time against which the expiry of keys is checked."""
        self.left_out = {node: reason for node, each in summaries.items() if (reason := self._distrust(node, each))}
        """The nodes whose shares are not used, each with the reason."""
        self._summaries = {node: summary for node, summary in summaries.items() if node not in self.left_out}
        self.missing = sorted(self.ring.holders - self._summaries.keys())
        self.coverage = coverage_of(frozenset(self._summaries), ring=self.ring, config=self.config)
        self._texts = {sha1_of(text): text for state in states for text in state.libraries}
        self._read = read

    def _distrust(self, node: NodeId, summary: Summary) -> str:
        if node not in self.ring.places:
            return "it is no member"
        return "it is being rebuilt" if shared_config.mark_of(self.config, node) else summary.state.distrust

    def libraries(self) -> dict[str, bytes | None]:
        """Return the text of each library, or None if no share has it."""
        return {name: self._texts.get(sha1) for name, sha1 in shared_config.libraries_in(self.config).items()}

    def large_rows(self, scratch: BinaryIO) -> LargeRows:
        """Return what `blocks` needs. `scratch` gets the large collections whose copies differ."""
        nodes = list(self._summaries)

        def read_range(number: int, offset: int, size: int) -> bytes:
            return self._read([ShareRange(nodes[number - 1], offset, size)])[0]

        return LargeRows(scratch, read_range=read_range, on_work=lambda: self._read([]))

    def blocks(self, large: LargeRows) -> Iterator[tuple[int, Block]]:
        """Yield the merged rows with their partitions, in order. Raises DamageError, and what `read` raises."""
        flush_stamps = self._new_store().flush_stamps
        # A hidden partition has to come before the keys that its proposal writes.
        start = self.ring.layout.shards_start
        copies = {each: self._copies_of(each) for each in (*range(start, start + self.ring.shards), *range(start))}
        first_blocks = self._read_ahead([copy[0] for each in copies.values() for copy in each])
        proposed: dict[int, dict[bytes, bytes]] = {}
        for partition, found in copies.items():
            runs = [self._run(next(first_blocks), copy, flush_stamps[partition], large) for copy in found]
            for block in merge_runs([*runs, run_of(proposed.pop(partition, {}))], large.merge):
                if self.ring.layout.is_hidden(partition):
                    proposed |= self._proposed_in(partition, block)
                else:
                    yield partition, block

    def _new_store(self) -> Store:
        return Store(ring_size=self.ring.size, flush_stamps=shared_config.flush_stamps_in(self.config))

    def _copies_of(self, partition: int) -> list[list[ShareRange]]:
        """Return the blocks of each different copy of a partition."""
        copies: dict[bytes, list[ShareRange]] = {}
        for node, summary in self._summaries.items():
            if (held := summary.partitions.get(partition)) is not None:
                copies.setdefault(held.digest, [ShareRange(node, *each) for each in held.blocks])
        return list(copies.values())

    def _read_ahead(self, pieces: list[ShareRange]) -> Iterator[bytes]:
        batch: list[ShareRange] = []
        size = 0
        for piece in pieces:
            if batch and size + piece.size > AHEAD_BYTES:
                yield from self._read(batch)
                batch, size = [], 0
            batch.append(piece)
            size += piece.size
        yield from self._read(batch)

    def _run(self, first: bytes, copy: list[ShareRange], flush_stamp: bytes, large: LargeRows) -> Run:
        """`first` is the first block of `copy`, which was read ahead."""
        node = copy[0].node
        for piece in [None, *copy[1:]]:
            names, records = unpack_block(first if piece is None else self._read([piece])[0])
            if self._summaries[node].has_ranges:
                number = list(self._summaries).index(node) + 1
                records = [in_file(record, number) for record in records]
            if flush_stamp:
                kept = [
                    (name, left)
                    for name, record in zip(names, records, strict=True)
                    if (left := large.without_flushed(record, flush_stamp))
                ]
                names, records = [name for name, _ in kept], [record for _, record in kept]
            if names:
                yield names, records

    def _proposed_in(self, partition: int, block: Block) -> dict[int, dict[bytes, bytes]]:
        """Return the rows that the proposal of a group writes, by partition, if `block` has the proposal."""
        group = self.ring.group_of(partition)
        name = row_key(in_tables(partition), proposal_key(group))
        proposal = dict(zip(*block, strict=True)).get(name)
        if proposal is None:
            return {}
        store, rows = self._new_store(), defaultdict[int, dict[bytes, bytes]](dict)
        writes = writes_in(proposal)
        for write in writes:
            store.merge_pairs(write)
        for key in (*writes.decided[::2], *writes.proposed[::2]):
            if self.ring.group_of(store.partition(key)) != group or store.partition(key) == partition:
                raise DamageError("a proposal writes a key of another database or shard")
            if record := store.get_whole(key):
                rows[store.partition(key)][row_key(in_tables(store.partition(key)), key)] = record
        return rows
