"""Clients that send commands of all kinds while nodes stop and start, and a ledger of what was acknowledged."""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter, defaultdict
from dataclasses import dataclass

from tests.processes.load import Client, Clients, ports_from
from tools.cluster.harness import wait_until
from tools.cluster.wire import errors_in, packed

KEYS = range(4)
SCRIPT = "return redis.call('INCR', KEYS[1])"
NO_REPLY = object()
PATIENT = (
    *("--request-timeout", "8000", "--shutdown-timeout", "120", "--lua-time-limit", "60000"),
    # A link is dialled again after a silence of 12.5 intervals.
    *("--phi-threshold", "100", "--gossip-interval", "600"),
)
"""With these directives a timeout means a lost request, not a slow machine."""


@dataclass
class Entry:
    """A command and how it ended. Those in a transaction get their replies from EXEC."""

    words: tuple
    port: int
    sent_at: float
    ended_at: float = 0.0
    reply: object = NO_REPLY

    @property
    def has_failed(self):
        return bool(errors_in([self.reply]))

    @property
    def is_acknowledged(self):
        return self.reply is not NO_REPLY and not self.has_failed


@dataclass
class Restart:
    """When a node was told to stop, when all others had noticed its end, and when it served again."""

    port: int
    told_at: float
    gone_at: float
    back_at: float

    def overlaps(self, entry):
        """Return whether a command was in flight while the node stopped."""
        return entry.ended_at >= self.told_at and entry.sent_at <= self.gone_at

    def has_closed(self, entry):
        """Return whether a command has no reply because its node stopped. A client may notice that late."""
        return (
            entry.reply is NO_REPLY
            and entry.port == self.port
            and entry.ended_at >= self.told_at
            and entry.sent_at <= self.back_at
        )


class MixedClient(Client):
    """A client that never repeats a command. If its connection is closed, it uses the next node."""

    def __init__(self, name, ports, *, pause_s, lists):
        super().__init__(name, ports, pause_s=pause_s)
        self._rng = random.Random(name)
        self._lists = lists
        self.entries = []

    def _next_request(self):
        one, other = self._rng.sample(KEYS, 2)
        source, target = self._lists[one], self._lists[other]
        name = f"{self.name}:{len(self.entries)}"
        return self._rng.choice(
            [
                [("SET", name, name), ("GET", name)],
                [("MSET", name, name, f"{name}b", name)],
                [("INCR", f"n{one}"), ("INCR", f"n{other}")],
                [("EVAL", SCRIPT, 1, f"n{one}")],
                [("MULTI",), ("INCR", f"n{one}"), ("INCR", f"n{other}"), ("EXEC",)],
                [("LPUSH", source, name), ("LPUSH", target, f"{name}b")],
                [("RPOP", source)],
                [("LMOVE", source, target, "RIGHT", "LEFT")],
                [("BLPOP", source, target, "0.01")],
                [
                    ("XADD", "jobs", "*", "name", name),
                    ("XREADGROUP", "GROUP", "all", self.name, "BLOCK", 10, "STREAMS", "jobs", ">"),
                ],
                [("PUBLISH", "news", name), ("SCAN", 0, "COUNT", 5)],
                [("DBSIZE",)],
            ]
        )

    def act(self, wire):
        entries = [Entry(words, self._ports[0], time.monotonic()) for words in self._next_request()]
        self.entries += entries
        try:
            wire.send(b"".join(packed(*entry.words) for entry in entries))
            for entry in entries:
                reply = wire.reply()
                entry.ended_at = time.monotonic()
                if reply != b"QUEUED":
                    entry.reply = reply
                    self.count(reply)
                if entry.words == ("EXEC",):
                    for queued, inner in zip(
                        entries[1:-1], reply if isinstance(reply, list) else itertools.repeat(reply), strict=False
                    ):
                        queued.reply = inner
        except OSError:
            self._ports.append(self._ports.pop(0))
            for entry in entries:
                entry.ended_at = time.monotonic() if entry.reply is NO_REPLY else entry.ended_at
            raise


class MixedLoad(Clients[MixedClient]):
    """Clients on every node."""

    def __init__(self, cluster, *, clients_count=6, pause_s=0.002, reserves=True):
        """Unless it `reserves`, all lists are in one partition, so that LMOVE and BLPOP need no reservations."""
        self._cluster = cluster
        self._lists = lists = [f"q{key}" if reserves else f"{{q}}{key}" for key in KEYS]
        assert cluster[0].ask("XGROUP", "CREATE", "jobs", "all", "0", "MKSTREAM") == b"OK"
        super().__init__(
            [
                MixedClient(f"c{index}", ports_from(cluster.nodes, index), pause_s=pause_s, lists=lists)
                for index in range(clients_count)
            ]
        )

    @property
    def entries(self):
        return [entry for client in self.clients for entry in client.entries]

    def restart(self, node, tell, *, entry=None):
        """Stop a node by calling `tell`, and start it again, perhaps as another release."""
        told_at = time.monotonic()
        tell()
        assert node.wait_ended() == 0
        self._cluster.wait_seen_down(node)
        gone_at = time.monotonic()
        self.wait_more(50)
        node.entry = node.entry if entry is None else entry
        self._start(node)
        return Restart(node.port, told_at, gone_at, time.monotonic())

    def _start(self, node):
        """Start a node, and wait for what the manual tells operators to wait for."""
        node.start()
        self._cluster.wait_ready()
        for each in self._cluster.nodes:
            wait_until(f"{each.name} holds no hints", lambda each=each: each.info("hints")["respkv_hints_held"] == "0")
        self.wait_more(50)

    def results(self):
        """Return the replies of each counter, and how often each element was taken from a list or the stream."""
        numbers, taken = defaultdict(list), Counter()
        for entry in self.entries:
            match entry.words[0], entry.reply:
                case "INCR" | "EVAL", int(number):
                    numbers[entry.words[-1]].append(number)
                case ("RPOP", bytes(element)) | ("BLPOP", [_, element]):
                    taken[element] += 1
                case "XREADGROUP", [[_, found]]:
                    taken.update(entry_id for entry_id, _ in found)
        return numbers, taken

    def check_ledger(self, *, may_be_done):
        """Check that every acknowledged write is there.

        `may_be_done` says whether another command may have had an effect.
        """
        acknowledged = [entry for entry in self.entries if entry.is_acknowledged]
        unsure = [entry.words for entry in self.entries if not entry.is_acknowledged and may_be_done(entry)]
        numbers, taken = self.results()
        strings = {
            key: entry.words[2].encode()
            for entry in acknowledged
            if entry.words[0] in {"SET", "MSET"}
            for key in entry.words[1::2]
        }
        with self._cluster[0].connect() as wire:
            assert dict(zip(strings, wire.ask_all([("GET", key) for key in strings]), strict=True)) == strings
            for key, returned in numbers.items():
                assert 0 <= int(wire.ask("GET", key)) - len(returned) <= sum(words[-1] == key for words in unsure), key
            left = {element for key in self._lists for element in wire.ask("LRANGE", key, 0, -1)}
            stream = {entry_id for entry_id, _ in wire.ask("XRANGE", "jobs", "-", "+")}
        missing = {entry.words[2].encode() for entry in acknowledged if entry.words[0] == "LPUSH"} - left - taken.keys()
        # A BLPOP whose leader is gone is repeated, so even one with a reply may have taken another element before.
        waits_count = sum(entry.words[0] == "BLPOP" and may_be_done(entry) for entry in self.entries)
        assert len(missing) <= waits_count + sum(words[0] == "RPOP" for words in unsure), missing
        assert {entry.reply for entry in acknowledged if entry.words[0] == "XADD"} <= stream
        assert {entry.words[0] for entry in acknowledged} >= {"SET", "INCR", "LPUSH", "XADD", "LMOVE", "EXEC"}

    def repeats(self):
        """Return the numbers and elements that more than one command has got."""
        numbers, taken = self.results()
        counts = taken + Counter((key, number) for key, returned in numbers.items() for number in returned)
        return [result for result, count in counts.items() if count > 1]
