"""What each child process of a node does first. `launch` starts them."""

from __future__ import annotations

import os
import sys
import threading
from typing import Final

from setproctitle import setproctitle

from respkv.server.kernel import lower_priority

NICENESS: Final = 5
"""If processors are scarce, the node comes first."""


def begin_child(title: str) -> None:
    setproctitle(title)
    lower_priority(NICENESS)
    threading.Thread(target=_end_with_node, daemon=True).start()


def _end_with_node() -> None:
    """Exit as soon as the node has gone, because a restarted node may write the same files."""
    os.read(sys.stdin.fileno(), 1)
    os._exit(1)
