"""Send records to a replica before this node deletes its own copies of them. Pure."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from respkv.background.local_node import LocalNode, is_sendable
from respkv.background.pace import WORK_PIECE_BYTES, PeerBackoffs
from respkv.background.rows import Rows
from respkv.coordinator.replica import KEEP_RECORDS
from respkv.errors import RpcFailedError
from respkv.ids import NodeId
from respkv.repair.anti_entropy.collection_sync import sync_collection
from respkv.resp.writer import OK
from respkv.transport.steps import Step
from respkv.versions.records import is_identity


def give_records(local: LocalNode, node: NodeId, rows: Rows, backoff: PeerBackoffs) -> Generator[Step, Any, set[bytes]]:
    """Send rows, and wait until the node has logged them. Returns the keys of rows that were too large to send.

    Raises RpcFailedError or PeerProtocolError if any other row may not have arrived.
    """
    left_out: set[bytes] = set()
    pairs: list[bytes] = []
    size = 0
    wanted = yield from local.whole(rows)
    for number, (key, record) in enumerate(wanted, 1):
        if is_identity(record):
            if not (yield from sync_collection(local, node, key)):
                raise RpcFailedError("a large collection was not copied")
        elif is_sendable(local.turn, node, key, record):
            pairs += (key, record)
            size += len(key) + len(record)
        else:
            left_out.add(key)
        if pairs and (size >= WORK_PIECE_BYTES or number == len(wanted)):
            if (yield from backoff.ask(KEEP_RECORDS.to([node], pairs))) != OK:
                raise RpcFailedError("the records were refused")
            pairs, size = [], 0
    return left_out
