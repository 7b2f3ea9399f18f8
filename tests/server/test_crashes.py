from __future__ import annotations

import contextlib
import time
from pathlib import Path

import pytest

from respkv.errors import StorageError
from respkv.metrics import InternalErrors
from respkv.server.crashes import remembering_crashes
from respkv.storage.disk.directory import DataDirectory


def test_a_bug_that_has_stopped_the_node_twice_repeats(tmp_path: Path) -> None:
    def run_until(error: Exception) -> list[str]:
        errors = InternalErrors()
        with (
            contextlib.closing(DataDirectory(tmp_path)) as directory,
            pytest.raises(type(error)),
            remembering_crashes(directory, errors),
        ):
            raise error
        return errors.repeating(time.time_ns() // 1_000_000)

    bug, disk = ExceptionGroup("tasks", [KeyError("private")]), StorageError("no bug")
    assert [run_until(error) for error in (disk, disk, bug, bug)] == [[]] * 4
    assert run_until(disk) == ["KeyError (it stops the node)"]
