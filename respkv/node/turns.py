"""What goes into a turn of the node, and what comes out of it.

An arrival is a tuple that begins with one of the kinds below. The departures have a list for each kind of effect. The
caller carries them out in this order: log records, then frames and replies, then everything else.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from respkv.engine.syncs import Abort, Send
from respkv.moments.taking import OnResult, Order

CLIENT_OPENED: Final = 1  # (kind, connection_id, peer_address, local_address, *users named by its certificate)
CLIENT_DATA: Final = 2  # (kind, connection_id, data)
CLIENT_CLOSED: Final = 3  # (kind, connection_id)
PEER_OPENED: Final = 4  # (kind, node_id): this node can send frames to the peer
PEER_CLOSED: Final = 5  # (kind, node_id, reason)
PEER_FRAME: Final = 6  # (kind, node_id, frame)
LOG_DURABLE: Final = 7  # (kind, turn_number): the log is on the disk up to and including this turn
LOADED: Final = 8  # (kind, token, records): for each requested key its record in the tables, or None
SCANNED: Final = 9  # (kind, token, rows, next_hash): rows are (key, record), and next_hash is None at the end
WRITTEN_OUT: Final = 10  # (kind,): the records of the last freeze are in the tables
SAVED: Final = 11  # (kind, name): a small file is on the disk
SIGNALLED: Final = 12  # (kind, name): "TERM", "INT", ...
PRESSURE: Final = 13  # (kind, free_disk_bytes): without the bytes that a compaction needs
CLIENT_ENDED: Final = 14  # (kind, connection_id): it sends nothing more, but may still read
PEER_BACKLOG: Final = 15  # (kind, node_id, bytes): what waits to be sent to this peer, or 0 if it is little
CLIENT_HELD: Final = 16  # (kind, connection_id, is_held): it does not read its replies, so its commands wait
ID_TAKEN: Final = 17  # (kind,): another running process has the id of this node, and precedes it
THREAD_ENDED: Final = 18  # (kind, done): see `Departures.threads`
OTHER_CLUSTER: Final = 19  # (kind, address, has the same lineage): the node there belongs to another cluster
INTERNAL_OPENED: Final = 20  # (kind, connection_id): a connection of the process that writes a snapshot
SNAPSHOT_ENDED: Final = 21  # (kind, is_saved, text): that process has ended
CLIENT_LOST: Final = 22  # (kind, connection_id): it has closed its connection, but its commands still run
TABLES_MEMORY: Final = 23  # (kind, bytes): what the filters and indexes of the tables take in memory
FLUSHED_ROOTS: Final = 24  # (kind, [(partition, key), ...]): large collections that `delete_flushed` has found and left

Arrival = tuple[Any, ...]

REFUSED: Final = 1
"""The exit code of a node that may not run as it was started."""
START_AGAIN: Final = 75
"""The exit code of a node that has to be started again at once."""


class Departures:
    """What the caller has to do after a turn."""

    def __init__(self) -> None:
        self.log: list[tuple[int, bytes]] = []
        """(kind, body) to append to the commit log before anything is sent."""
        self.sync = 0
        """If this is not 0: sync the log, then report LOG_DURABLE with this number."""
        self.frames: list[tuple[str, bytes]] = []
        self.control: list[tuple[str, bytes]] = []
        """Frames with gossip, which must not wait behind data."""
        self.peer_closes: list[str] = []
        """Peers whose link to this node has to be closed, because they have sent a malformed frame."""
        self.link_closes: list[str] = []
        """Peers to which this node has to open a new link."""
        self.events: list[tuple[str, str]] = []
        """(level, text) for the log file. The levels are those of Redis: debug, verbose, notice, warning."""
        self.replies: list[tuple[int, list[bytes]]] = []
        self.closes: list[int] = []
        """Connections to close at once, without sending the rest of their replies."""
        self.deferred_closes: list[int] = []
        """Connections to close after their replies."""
        self.loads: list[tuple[int, list[tuple[int, bytes]]]] = []
        """(token, [(partition, key), ...]): read these records from the tables, then report LOADED."""
        self.scans: list[tuple[int, int, int, int]] = []
        """(token, partition, first_hash, limit): read rows of the tables in the order of their hash, then report
        SCANNED."""
        self.freeze: Any = None
        """Begin a new log segment now. Write what `freeze.batches()` yields to the tables: lists of (partition, key,
        record or None for a deletion). Write them out, report WRITTEN_OUT, and delete the older log segments."""
        self.delete_below: dict[range, bytes] | None = None
        """A stamp for some partitions: delete their records from the tables whose first 8 bytes are less."""
        self.threads: list[tuple[Callable[[], None], Callable[[], object]]] = []
        """(work, done): call `work` in a thread of its own, then report THREAD_ENDED with `done`."""
        self.saves: list[tuple[str, bytes]] = []
        """(name, content): write these small files atomically, then report SAVED."""
        self.snapshot_orders: list[str] = []
        """BEGIN: start the process that writes a snapshot, then report SNAPSHOT_ENDED. KILL: end it early."""
        self.sync_orders: list[Send | Abort] = []
        """Each `Send` is answered by THREAD_ENDED with a call of its `on_ended`."""
        self.share_orders: list[tuple[Order, OnResult]] = []
        """(order, on_result): carry it out, then report THREAD_ENDED with a call of `on_result`."""
        self.stop: int | None = None
        """The exit code, once the process has to end."""
