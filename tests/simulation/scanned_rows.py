"""Counts the rows that the nodes of a scene read from their tables by scans."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from respkv.background.rows import Rows
from tests.simulation.scene import Scene


class ScannedRows:
    """Counts from now on, on the nodes that run now."""

    def __init__(self, scene: Scene) -> None:
        self.count = 0
        for _, node in scene.world.nodes():
            node.rows.on_scanned = partial(self._on_scanned, node.rows.on_scanned)

    def _on_scanned(self, then: Callable[..., None], token: int, rows: Rows, next_hash: int | None) -> None:
        self.count += len(rows)
        then(token, rows, next_hash)
