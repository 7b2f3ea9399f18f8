"""Directives of earlier releases. Files, the command line and CONFIG accept them; conf/respkv.conf does not list them.

Old configurations keep working. A directive is either *superseded*, and translated into its successor, or *ignored*.

Rule 1: A superseded directive has no value of its own. It sets its successor, and is read from it.
Rule 2: An ignored directive keeps its value for CONFIG GET, on this node only. None of them enters the config that
nodes share.
"""

from __future__ import annotations

from collections.abc import Mapping

from respkv.config.directive import AnyDirective, Choice, Directive, Integer, Memory, YesNo

GOSSIP_INTERVALS_MS = {"lan": 200, "laptop": 500, "wan": 1000}
"""For each preset of `failure-detector`, the gossip interval at which a silent node is down after about the same
time."""


class Ignored:
    """Directives without a successor, with the values that they accepted."""

    causal_context_keys = Integer("1000")
    causal_context_ttl = Integer("60")
    client_in_flight_max = Integer("256", minimum=1, maximum=1_000_000)
    commit_log_segment_size = Memory("64mb", minimum=1024**2, maximum=16 * 1024**3)
    coordinator_in_flight_max = Integer("100000", minimum=100, maximum=100_000_000)
    gossip_fanout = Integer("3", minimum=1, maximum=100)
    handoff_latency_target = Integer("20", minimum=1, maximum=60_000)
    loop_lag_threshold = Integer("50", minimum=1, maximum=60_000)
    speculative_retry_percent = Integer("5", maximum=100)
    turn_bytes_max = Memory("256kb", minimum=4096, maximum=64 * 1024**2)
    turn_commands_max = Integer("512", minimum=16, maximum=1_000_000)
    unauthenticated_bulk_max = Memory("16kb", minimum=64)
    unauthenticated_multibulk_max = Integer("10", minimum=3)
    unauthenticated_output_buffer_limit = Memory("1kb", minimum=64)
    unauthenticated_query_buffer_limit = Memory("1mb", minimum=1024)


class Superseded:
    """Directives with a successor."""

    failure_detector = Choice("lan", choices=("lan", "wan", "laptop"))
    hinted_handoff = YesNo("yes")


class SupersededValues:
    """The part of `Settings` that derives superseded directives.

    Setting one to the value that it has changes nothing.
    """

    gossip_interval: int
    max_hint_window: int

    @property
    def failure_detector(self) -> str:
        return next((name for name in ("wan", "laptop") if self.gossip_interval >= GOSSIP_INTERVALS_MS[name]), "lan")

    @failure_detector.setter
    def failure_detector(self, preset: str) -> None:
        if preset != self.failure_detector:
            self.gossip_interval = GOSSIP_INTERVALS_MS[preset]

    @property
    def hinted_handoff(self) -> bool:
        return self.max_hint_window > 0

    @hinted_handoff.setter
    def hinted_handoff(self, is_on: bool) -> None:
        if is_on != self.hinted_handoff:
            self.max_hint_window = type(self)().max_hint_window if is_on else 0


SUCCESSORS = {"failure-detector": "gossip-interval", "hinted-handoff": "max-hint-window"}
IGNORED: dict[str, AnyDirective] = {each.name: each for each in vars(Ignored).values() if isinstance(each, Directive)}
BY_NAME = IGNORED | {each.name: each for each in vars(Superseded).values() if isinstance(each, Directive)}


def translate(old: Mapping[str, str]) -> dict[str, str]:
    """Return today's directives for a configuration of an earlier release. Values are as CONFIG GET prints them.

    An old configuration names a directive together with its successor, in any order. So a default never overrides the
    other of the two.
    """
    new = {name: text for name, text in old.items() if name not in BY_NAME}
    if old.get("hinted-handoff") == "no":
        new["max-hint-window"] = "0"
    if (preset := old.get("failure-detector", "lan")) != "lan":
        new["gossip-interval"] = str(max(GOSSIP_INTERVALS_MS[preset], int(old.get("gossip-interval", 0))))
    return new
