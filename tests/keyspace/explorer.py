"""Plays short histories on the sides of a network partition, and judges what their keys merge into.

Thousands of histories share one simulated cluster, each with its own key. The checks are those of
`respkv/simulation/mortal_keys.py`, and they go by what each side has shown after each of its steps. The rate limiter is
a step of the counters, so checks 1 and 4 together show that it recovers.
"""

from __future__ import annotations

import itertools
import random
import shlex
from dataclasses import dataclass, field
from functools import cache
from typing import NamedTuple

from respkv.simulation.checks.copies import held_record
from respkv.simulation.clients import Reader
from respkv.simulation.long_scripts import prolonged
from respkv.simulation.mortal_keys import GONE, LASTS
from respkv.simulation.small_steps import drawn_sizes
from respkv.versions.records import is_visible
from tests.keyspace.histories import KINDS, LONG, History
from tests.simulation.scene import Scene, both_ways

PARTITION_AT_S, EARLY_AT_S, LATE_AT_S = 1.5, 8.0, 24.0
FAILURES = ("NOQUORUM", "TIMEOUT", "TRYAGAIN", "BUSY ", "OOM", "unknown", "syntax", "wrong number")
"""Errors that show a fault of the explorer. Others, such as WRONGTYPE, are part of a history."""


class Setting(NamedTuple):
    """A cluster, and how it is divided."""

    scenario: dict
    sides: tuple[tuple[int, ...], ...] = ((0,), (1,))
    is_partitioned: bool = True
    """Otherwise the steps are sent within one trip of a message between healthy regions."""
    skew_ms: float = 0.0
    has_long_scripts: bool = False
    """Whether each step is a script that takes long, so that it runs on a copy of its key."""


TWO_REGIONS = {"regions": "eu us"}
SETTINGS = {
    "regions": Setting(TWO_REGIONS),
    "one region": Setting({"nodes": 4}, sides=((0, 1), (2, 3))),
    "lag": Setting(TWO_REGIONS, is_partitioned=False),
    "three sides": Setting({"regions": "eu us ap"}, sides=((0,), (1,), (2,))),
    "clocks differ": Setting(TWO_REGIONS, skew_ms=800.0),
    "large collections": Setting(TWO_REGIONS | {"section_cells": 2}),
    "maxmemory": Setting(TWO_REGIONS | {"directives": {"maxmemory": "200000"}, "memtable_bytes": 1 << 16}),
    "long scripts": Setting(TWO_REGIONS, has_long_scripts=True),
}


class View(NamedTuple):
    """What a client sees of a key."""

    ttl: int
    has_p: bool
    ttl_of_p: int
    """That of the key, unless elements have their own."""

    @property
    def is_immortal(self):
        return self.ttl == self.ttl_of_p == LASTS


@dataclass
class Play:
    """A history, and what was seen of it."""

    history: History
    key: str
    turned_by: int
    """Which side is on which node. Clocks and actors decide ties, so each order has to occur."""
    after_steps: list[View] = field(default_factory=list)
    at_the_end: list[View] = field(default_factory=list)
    """One for each side, just before the network is healed."""


@cache
def _commands(text):
    return [shlex.split(line) for line in text.split(";") if line]


def _as_long_script(commands, key):
    calls = [", ".join(f"[=[{word.decode()}]=]" for word in words) for words in commands]
    script = " ".join(f"redis.pcall({each})" for each in calls).encode()
    return [b"EVAL", prolonged(script, random.Random(1)), b"2", key, key + b"x"]


class Explorer:
    """One cluster, in which a list of histories is played once."""

    def __init__(self, histories, setting):
        self._setting, self._scene = setting, Scene(**setting.scenario)
        self._scene.skew(0, setting.skew_ms)
        self._began = self._scene.world.schedule.now
        rng = random.Random(len(histories))
        self._plays = [Play(each, f"{{{number}}}", rng.randrange(6)) for number, each in enumerate(histories)]

    def _send(self, work, *, is_step=False):
        """Send each (play, side, text) in one pipeline for each side, and return the replies to each text."""
        scene, sides = self._scene, self._setting.sides
        readers, packets, places = [Reader(scene.world, scene.process(side[0])) for side in sides], {}, []
        for play, side, text in work:
            commands = [
                [word.replace("%", play.key).replace("@", f"other{play.key[1:-1]}").encode() for word in words]
                for words in _commands(text)
            ]
            if is_step and self._setting.has_long_scripts and not {"@", "MOVE", "EVAL"} & set(text.split()):
                commands = [_as_long_script(commands, play.key.encode())]
            reader = readers[(side + play.turned_by) % len(sides)]
            packet = packets.setdefault(reader, [])
            places.append((reader, len(packet), len(packet) + len(commands)))
            packet += commands
        for reader, packet in packets.items():
            reader.send(packet)
        scene.wait_until(lambda: not any(reader.waiting for reader in readers), within_s=600.0, step_s=0.002)
        replies = {reader: reader.replies for reader in readers}
        for reader in readers:
            errors = [each for each in reader.history.requests if isinstance(each.reply, Exception)]
            failed = [str(each) for each in errors if any(word in str(each.reply) for word in FAILURES)]
            assert reader.is_open
            assert not failed, failed[0]
            reader.close()
        return [replies[reader][first:end] for reader, first, end in places]

    def _look(self, places):
        """Return a view for each (play, side)."""
        kinds = [KINDS[play.history.kind] for play, _ in places]
        work = [(*place, f"PTTL %; {kind.has_p}; {kind.ttl_of_p}") for place, kind in zip(places, kinds, strict=True)]
        views = []
        for ttl, has_p, own in self._send(work):
            ttl_of_p = GONE if isinstance(own, Exception) else own[0] if isinstance(own, list) else own
            views.append(View(ttl, bool(has_p) and not isinstance(has_p, Exception), ttl_of_p))
        return views

    def _wait_until(self, seconds):
        self._scene.run(max(self._began + seconds - self._scene.world.schedule.now, 0.0))

    def _play_steps(self, *, is_late):
        queues = [[step for step in play.history.steps if step.is_late == is_late] for play in self._plays]
        for steps in itertools.zip_longest(*queues):
            work = [(play, step.side, step.text) for play, step in zip(self._plays, steps, strict=True) if step]
            self._send(work, is_step=True)
            self._note([(play, side) for play, side, _ in work], "after_steps")
            self._scene.run(0.2 * self._setting.is_partitioned)

    def _note(self, places, name):
        for (play, _), view in zip(places, self._look(places), strict=True):
            getattr(play, name).append(view)

    def play(self):
        """Yield (history, what is wrong with it)."""
        scene, plays, sides = self._scene, self._plays, self._setting.sides
        self._send([(play, 0, play.history.start) for play in plays])
        self._note([(play, 0) for play in plays], "after_steps")
        self._wait_until(PARTITION_AT_S)
        pairs = [pair for one, other in itertools.combinations(sides, 2) for n in one for pair in both_ways(n, *other)]
        scene.cut(*pairs * self._setting.is_partitioned)
        for seconds, is_late in (EARLY_AT_S, False), (LATE_AT_S, True):
            self._wait_until(seconds)
            self._play_steps(is_late=is_late)
        self._note([(play, side) for play in plays for side in range(len(sides))], "at_the_end")
        scene.mend(*pairs * self._setting.is_partitioned)
        scene.run(3.0)
        scene.wait_until(lambda: not scene.world.unrest() and not scene.differences(), within_s=300.0, step_s=1.5)
        merged = self._look([(play, 0) for play in plays])
        for play, view in zip(plays, merged, strict=True):
            key_ttls, own_ttls = zip(*[(each.ttl, each.ttl_of_p) for each in play.after_steps], strict=True)
            if view.ttl == LASTS not in key_ttls or view.ttl_of_p == LASTS not in own_ttls:
                yield play.history, "never expires"
            if not view.has_p and all(each.has_p and each.is_immortal for each in play.at_the_end):
                yield play.history, "has lost what all sides had"
        yield from self._check_next_lives([play for play, view in zip(plays, merged, strict=True) if view.ttl == GONE])
        yield from self._check_expiries(
            [(play, view) for play, view in zip(plays, merged, strict=True) if view.ttl >= 0]
        )
        assert scene.world.trace.problems == []

    def _check_next_lives(self, plays):
        created = self._send([(play, 1, KINDS[play.history.kind].create) for play in plays], is_step=True)
        self._scene.run(1.0)
        for play, (reply,), view in zip(plays, created, self._look([(play, 0) for play in plays]), strict=True):
            if isinstance(reply, Exception) or not view.is_immortal:
                yield play.history, f"begins its next life with {reply!r} and {view}"

    def _check_expiries(self, views):
        scene = self._scene
        scene.run(int(LONG) + 1)
        for play, _ in views:
            key, wall_ms = play.key.encode(), scene.world.last_wall_ms()
            if any(is_visible(held_record(process, key), wall_ms) for process in scene.world.primaries(key)):
                yield play.history, "outlives its expiry"


def is_documented(history):
    """Return whether merging.md lists this way to lose an expiry.

    These are SETBIT on a deleted plain string, and HINCRBY after the time of an unseen HSETEX.
    """
    if history.kind == "bitmap" and history.start.startswith("SET "):
        return True
    return any(
        one.side != other.side and "HSETEX" in one.text and "HINCRBY" in other.text and other.is_late > one.is_late
        for one, other in itertools.combinations(history.steps, 2)
    )


def explore(histories, setting):
    """Return what is wrong with some histories."""
    explorer = Explorer(histories, setting)
    with drawn_sizes(explorer._scene.world.scenario):
        found = list(explorer.play())
    return [f"{each} -> {fault}" for each, fault in found if fault != "never expires" or not is_documented(each)]
