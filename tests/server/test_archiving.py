"""How a node supervises the process that uploads its archive."""

from __future__ import annotations

import errno
import sys
from types import SimpleNamespace

import trio

from respkv.config.settings import Settings
from respkv.server import archiving


def test_a_child_that_cannot_be_watched_is_killed_before_the_next_one_starts(tmp_path, monkeypatch):
    settings = Settings()
    settings.dir = str(tmp_path)
    sockets = SimpleNamespace(settings=settings, node=SimpleNamespace(me="n1"))
    process = archiving.ArchiveProcess(sockets, room_bytes=lambda: 0)

    async def fail(_):
        raise OSError(errno.ENOMEM, "no memory")

    monkeypatch.setattr(archiving, "command_of", lambda *_: [sys.executable, "-c", "import os; os.read(0, 1)"])
    monkeypatch.setattr(process, "_wait_for_reason", fail)
    try:
        assert "no memory" in trio.run(process._run_child, "cluster")
        assert process._child.returncode is not None
    finally:
        process.close()
