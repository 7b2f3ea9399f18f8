"""How much memory the values, replies and results of commands may take. Pure."""

from __future__ import annotations

import sys
from typing import Final

from respkv.config.settings import Settings
from respkv.datatypes.elements import sections
from respkv.errors import ClientError, Outcome, RefusalError
from respkv.resp.budget import Budget

BULK_BYTES_MAX: Final = 512 << 20
BUDGET_BYTES_MIN: Final = 64 << 20
"""A low limit on unread replies must not refuse commands whose results stay in the node."""
WRITTEN_BYTES_MAX: Final = 256 << 20
"""All that a script or a transaction writes and publishes waits in memory until it has ended."""
TOO_MUCH: Final = "the reply or result would take more memory than client-output-buffer-limit allows"
GATHERED_BYTES_MIN: Final = 16 << 20
"""A command may gather this much of a collection however low `maxmemory` is."""
CGROUP_SHARE: Final = 4
"""Without `maxmemory`, a read may always gather the cgroup's limit divided by this. A larger one would not fit, because
the collection and the copies for its reply take over three times its size."""
FEW_ELEMENTS_MAX: Final = 256
FEW_ELEMENTS_BYTES: Final = 65 << 20
"""A command may also gather this many elements of this length together, like a long string."""
SCATTERED_SHARE: Final = 8
"""The sections that one step changes may have this part of `maxmemory` when they are packed. Until a freeze has stored
them, they take two to five times as much."""
BATCH_ELEMENTS_MAX: Final = 10_000
"""A batch of this many elements passes nevertheless, if their packed sections fit in `maxmemory`."""
SEARCHED_BYTES_MAX: Final = 256 << 20
"""The largest sorted set that a trim searches for increments of other leaders, if the set does not fit in memory."""
TOO_LARGE: Final = "the command needs more of a collection at once than fits in maxmemory"
IN_PARTS: Final = "HSCAN, SSCAN, ZSCAN, LRANGE, XRANGE, GETRANGE or BF.SCANDUMP to copy it in parts"
TOO_LONG: Final = "string exceeds maximum allowed size (proto-max-bulk-len)"


def too_large(instead: str, *, reason: str = "") -> RefusalError:
    """Return the error for a command whose elements do not fit. `instead` is what the client can use."""
    return RefusalError(f"{TOO_LARGE}{reason}: use {instead or IN_PARTS}")


class Limits:
    """The limits of one node. All of its keyspaces share them."""

    def __init__(self) -> None:
        self.bulk_bytes_max = BULK_BYTES_MAX
        """The maximum length of a string (proto-max-bulk-len)."""
        self.reply_bytes_max = sys.maxsize
        """The length of a reply that no client could get, because it would be closed."""
        self.gathered_bytes_max = 0
        """How many packed bytes of collections one command may read or remove. 0 is no limit."""
        self.read_bytes_max = 0
        """The same for commands that only read, if the node has derived its limit. That limit refuses no write."""
        self.few_elements_max = FEW_ELEMENTS_MAX
        """How many elements may exceed that. Only the simulator changes it."""
        self.memory_bytes_max = 0
        """`maxmemory`: how large a collection could be in the releases that kept all of it in memory."""

    def apply_settings(self, settings: Settings) -> None:
        self.bulk_bytes_max = settings.proto_max_bulk_len
        self.reply_bytes_max = (
            settings.client_output_buffer_limit.normal.hard_bytes or settings.clients_bytes_max or sys.maxsize
        )
        self.memory_bytes_max = settings.maxmemory
        self.gathered_bytes_max = max(settings.maxmemory, GATHERED_BYTES_MIN) if settings.maxmemory else 0
        derived_bytes = max(settings.derived_maxmemory, settings.cgroup_bytes // CGROUP_SHARE, GATHERED_BYTES_MIN)
        self.read_bytes_max = derived_bytes if settings.derived_maxmemory and not settings.maxmemory else 0

    def begin_command(self, *, is_write: bool) -> None:
        """Apply `read_bytes_max` until `end_command`."""
        if self.read_bytes_max and not is_write:
            self.gathered_bytes_max = self.read_bytes_max

    def end_command(self) -> None:
        if self.read_bytes_max:
            self.gathered_bytes_max = 0

    def fits(self, size: int, *, count: int) -> bool:
        """Return whether one command may gather `count` elements that have `size` bytes together."""
        if size <= self.gathered_bytes_max or not self.gathered_bytes_max or count <= 1:
            return True
        return count <= self.few_elements_max and size <= FEW_ELEMENTS_BYTES

    def may_scatter(self, count: int) -> bool:
        """Return whether one step may change `count` elements of keys that do not fit, each in another section."""
        fitting_count = self.gathered_bytes_max // sections.SECTION_BYTES_MAX
        return count <= max(fitting_count // SCATTERED_SHARE, min(fitting_count, BATCH_ELEMENTS_MAX), FEW_ELEMENTS_MAX)

    def check_length(self, size: int, error: str = TOO_LONG) -> None:
        """Raise a ClientError if a string would become longer than clients may send, before it takes memory.

        A length that Redis does not take by default either is a mistake of the client, and no refusal.
        """
        if size > self.bulk_bytes_max:
            raise ClientError(error) if size > BULK_BYTES_MAX else RefusalError(error)

    def budget(self, error: str = TOO_MUCH, outcome: Outcome | None = Outcome.NOTHING_DONE) -> Budget:
        """Return the budget for one command."""
        return Budget(self.budget_bytes(), error, outcome)

    def budget_bytes(self) -> int:
        return max(self.reply_bytes_max, BUDGET_BYTES_MIN)
