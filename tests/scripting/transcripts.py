"""Reads transcripts: scripts and their replies, separated by empty lines.

`2>` precedes the reply in RESP2, and `3>` that in RESP3 if it differs. Line ends of replies are shown as `|`, and
hashes of scripts as `...`.
"""

from __future__ import annotations

import re
from pathlib import Path

DATA = Path(__file__).parent / "data"


def entries(name: str) -> list[tuple[bytes, dict[int, str]]]:
    """Return the scripts of a file, with their replies by protocol."""
    found = []
    for block in (DATA / f"{name}.txt").read_text(encoding="utf-8").rstrip().split("\n\n")[1:]:
        script, _, replies = block.partition("\n2> ")
        two, _, three = replies.partition("\n3> ")
        found.append((script.encode(), {2: two, 3: three or two}))
    return found


def shown(reply: bytes) -> str:
    """Return a reply as transcripts show it."""
    text = "".join(chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}" for byte in reply.replace(b"\r\n", b"|"))
    return re.sub("script: [0-9a-f]{40}", "script: ...", text)
