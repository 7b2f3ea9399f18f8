"""Checks that the replicas of a simulated cluster hold the same collections."""

from __future__ import annotations

from respkv.datatypes.collection import open_record
from respkv.simulation.checks.copies import all_keys, held_record
from respkv.simulation.process import Process
from respkv.versions.records import identity
from tests.simulation.scene import Scene


def contents(process: Process, key: bytes) -> object:
    """Return what a node holds of a key, in any order."""
    record = held_record(process, key)
    collection = open_record(record)
    return (
        identity(record),
        {kind: dict(part.cells.items()) for kind, part in collection.parts.items()},
        collection.gone,
    )


def check_equal(scene: Scene) -> None:
    for key in all_keys(scene.world):
        held = [contents(process, key) for process in scene.world.primaries(key)]
        assert all(each == held[0] for each in held), (key, held)
