"""What commands publish: messages, and events that tell `notifications` what has happened to keys.

While clients use MONITOR, each call in a script is an event too, so that undoing the script also removes its lines.
"""

from __future__ import annotations

from typing import Final, NamedTuple

Event = tuple[str, bytes]
"""What has happened, such as "del", and the key. Or CALLED, and the line for MONITOR."""
CALLED: Final = "called"
USED: Final = "used"
"""The kind of event whose second item says how often a script has read and written each key (see `heat`)."""


class Message(NamedTuple):
    """What a script or a transaction has published. Ledgers store it, so the order of the fields is fixed."""

    channel_kind: int
    channel: bytes
    text: bytes
