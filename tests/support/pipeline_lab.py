"""A simulated cluster for tests of the order of pipelines."""

from __future__ import annotations

from respkv.databases import prefix_for
from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene

PAUSE_S = 0.2


class Lab:
    """Three nodes: the leader of the keys with the tag `{t}`, and two others."""

    def __init__(self, database: int = 1, *, read_s: float = 0.002, **directives: str) -> None:
        self.scene = scene = Scene(
            nodes=3, read_s=(read_s, read_s), directives={"request-timeout": "3000", **directives}
        )
        self.database, self.prefix = database, prefix_for(database, is_distributed=True)
        self.leader, self.near, self.far = (each.index for each in scene.world.primaries(self.prefix + b"{t}"))

    def begin(self, index: int, *lines: str) -> Reader:
        reader = self.scene.send(index, f"SELECT {self.database}")
        self.end(reader)
        reader.send([line.encode().split() for line in lines])
        return reader

    def end(self, reader: Reader) -> list[object]:
        self.scene.wait_until(lambda: not reader.waiting, step_s=0.002, within_s=5.0)
        assert self.scene.world.trace.problems == []
        return reader.replies[1:]

    def ask(self, index: int, *lines: str) -> list[object]:
        return self.end(self.begin(index, *lines))

    def pause_leader(self) -> None:
        self.scene.process(self.leader).stop(PAUSE_S)
