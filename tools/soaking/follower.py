"""A consumer of the change stream of database 0. It keeps a copy of the strings, as the one in the manual does."""

from __future__ import annotations

import threading
from collections.abc import Sequence

import redis

from tools.cluster.harness import NodeProcess
from tools.soaking.load import PASSING_ERRORS

PATTERN, STREAM, GROUP, STREAMS_DATABASE = "key:*", "changes:0", "soak", 15
BATCH = 100
PAUSE_S = 0.2


class Follower:
    """After its first scan it reads only the keys that the stream names, so a missing entry leaves its copy wrong."""

    def __init__(self, node: NodeProcess) -> None:
        self._data, self._streams = node.client(), node.client(db=STREAMS_DATABASE)
        self.copy: dict[bytes, bytes] = {}
        self.names_count = 0

    def scan(self) -> None:
        self._streams.xgroup_create(STREAM, GROUP, "$", mkstream=True)
        self._refresh(list(self._data.scan_iter(PATTERN, count=1000)))

    def run(self, *, ended: threading.Event) -> None:
        while not ended.wait(PAUSE_S):
            self.catch_up()

    def catch_up(self) -> None:
        """Handle all entries so far. After an error, the rest stay for the next call."""
        try:
            while entries := self._read("0") or self._read(">"):
                fields = {name: value for _, each in entries for name, value in each.items()}
                assert b"rescan" not in fields.values(), "the change stream asks for a rescan, but nothing was lost"
                self._refresh(list(fields))
                self._streams.xack(STREAM, GROUP, *[entry_id for entry_id, _ in entries])
                self.names_count += len(fields)
        except redis.ResponseError as error:
            if not str(error).startswith(PASSING_ERRORS):
                raise

    def _read(self, position: str) -> list[tuple[bytes, dict[bytes, bytes]]]:
        reply = self._streams.xreadgroup(GROUP, "only", {STREAM: position}, count=BATCH)
        return list(reply[0][1]) if reply else []

    def _refresh(self, names: Sequence[bytes]) -> None:
        for start in range(0, len(names), BATCH):
            some = names[start : start + BATCH]
            for name, value in zip(some, self._data.mget(some), strict=True):
                if value is None:
                    self.copy.pop(name, None)
                else:
                    self.copy[name] = value
