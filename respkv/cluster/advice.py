"""The advice about nodes that cannot be reached, for replies, the log and `respkv status`.

The texts are kept in one place, because wrong advice during an outage can cause a split brain.

Rule 1: Advice must be safe to follow at once. A node cannot tell a network partition from dead machines, and `recover`
or `found` on one side of a partition makes a second cluster. So no message names these commands. It points to the
manual, which begins with the steps that make them safe.
"""

from __future__ import annotations

from typing import Final

IF_GONE: Final = 'If machines are gone for good, follow "Most nodes are lost for ever" in docs/troubleshooting.md'
IF_FOUNDER_GONE: Final = 'If its machine is gone for good, see "Data does not move" in docs/troubleshooting.md'
IF_REGION_GONE: Final = 'If machines are gone for good, follow "When a region is lost" in docs/regions.md'
LIFT_HOLD: Final = "To lift the hold, send CONFIG SET hold-format no there, and take the line out of the file"
