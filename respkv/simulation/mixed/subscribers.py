"""Clients that subscribe to all keyspace events. `unique_keys` checks that refused commands cause none."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from respkv.simulation.clients import Reader
from respkv.simulation.features import Feature
from respkv.simulation.programs import Program, Programs, send
from respkv.simulation.world import World

LOOK_S: Final = 0.5
_CHANNELS: Final = b"__keyevent@"


class _Subscriber(Reader):
    on_event: Callable[[bytes, bytes], None]
    """Is called with the channel and the key of each event."""

    def take_message(self, reply: object) -> bool:
        match reply:
            case [b"pmessage", _, bytes(channel), bytes(key)]:
                self.on_event(channel, key)
                return True
            case _:
                return False


class Subscribers(Programs):
    """Keeps one subscriber in each region."""

    def __init__(self, world: World, rng: random.Random) -> None:
        super().__init__(world, rng)
        self.heard: set[tuple[int, bytes]] = set()
        """The database and the key of each event."""

    def programs(self) -> list[Program]:
        scenario = self.world.scenario
        regions = dict.fromkeys(scenario.regions or [""]) if Feature.NOTIFICATIONS in scenario.features else ()
        return [self._listen(region) for region in regions]

    def _listen(self, region: str) -> Program:
        while not self.is_over:
            process = self.rng.choice(self.world.processes_in(region))
            if process.node is None:
                yield LOOK_S
                continue
            subscriber = _Subscriber(self.world, process)
            subscriber.on_event = self._on_event
            yield from send(subscriber, [[b"PSUBSCRIBE", _CHANNELS + b"*"]])
            while (yield LOOK_S) is None and subscriber.is_alive and not self.is_over:
                pass
            subscriber.close()

    def _on_event(self, channel: bytes, key: bytes) -> None:
        world, database = self.world, int(channel.removeprefix(_CHANNELS).partition(b"__")[0])
        world.effects.note(Feature.NOTIFICATIONS, world.schedule.now, in_shards=world.scenario.is_sharded(database))
        self.heard.add((database, key))
