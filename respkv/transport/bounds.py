"""Limits on the length of messages between nodes. They follow from `proto-max-bulk-len` and `peer-queue-limit`. Pure.

The functions here say how long a record may be, how many bytes may wait for a peer, and how much extra time a long
transfer gets.

Rule 1: Long requests are split or refused before they are queued, so that they do not break the link.
Rule 2: The sender and the receiver apply the same limits, because both directives belong to the cluster.
"""

from __future__ import annotations

from typing import Final

LONG_BYTES: Final = 256 * 1024
"""Messages longer than this are checked before they are queued."""
MESSAGE_BYTES_MAX: Final = 32 << 20
"""Messages of several records are split at this length. A single record may be longer."""
ANSWER_BYTES_MAX: Final = 16 << 20
"""If an answer would be longer, the replica sends only the lengths of the records, and the coordinator asks for fewer
at a time."""
LONG_BYTES_PER_S: Final = 16 << 20
"""The lowest throughput of a healthy link. Transfers get this much time before they count as slow."""


def bytes_in(parts: list[bytes]) -> int:
    """Return the sum of the lengths. Compiled, this loop creates no objects, unlike `sum(map(len, parts))`."""
    size = 0
    for part in parts:
        size += len(part)
    return size


def transfer_s(size: int) -> float:
    """Return the additional time that a transfer of this size may take."""
    return size / LONG_BYTES_PER_S if size > LONG_BYTES else 0.0


def frame_bytes_max(bulk_bytes_max: int) -> int:
    """Return the maximum length of a frame: several values of the maximum length."""
    return 4 * bulk_bytes_max + (64 << 20)


def siblings_bytes_max(bulk_bytes_max: int) -> int:
    """Return the maximum length of a record with siblings.

    The siblings of all replicas together must fit into a frame.
    """
    return frame_bytes_max(bulk_bytes_max) // 4


def long_bytes_max(queue_bytes_max: int, bulk_bytes_max: int) -> int:
    """Return how many bytes of long messages may wait for a peer.

    The rest of the queue is for short ones. One record always fits.
    """
    return max(queue_bytes_max * 3 // 4, frame_bytes_max(bulk_bytes_max) // 2)


def link_bytes_max(queue_bytes_max: int, bulk_bytes_max: int) -> int:
    """Return the length of the queue at which a link is closed."""
    return max(queue_bytes_max, long_bytes_max(queue_bytes_max, bulk_bytes_max) * 4 // 3)
