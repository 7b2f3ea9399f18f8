"""Checks of what the clients of a gray seed were told: no error, nothing lost, and nothing twice."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from respkv.consensus.ballots import ledgers_in
from respkv.simulation.gray.gray_probes import BLOCKING_POPS, READS
from respkv.simulation.history import Outcome, Request
from respkv.simulation.world import World

UNIQUE: Final = frozenset((b"INCR", b"LPOP"))
"""The commands that must never give the same reply twice for one key."""


def repeated_results(requests: list[Request]) -> Iterator[str]:
    """Yield the results of INCR and the popped elements that two requests have got."""
    seen: dict[tuple[bytes, bytes, object], Request] = {}
    for request in requests:
        if request.words[0] in UNIQUE and request.outcome is Outcome.DONE and request.reply is not None:
            first = seen.setdefault((request.prefix, request.words[1], request.reply), request)
            if first is not request:
                yield f"a result was given twice: {first}, and {request}"


def early_errors(requests: Iterable[Request], *, is_linearizable: bool, patience_s: float) -> Iterator[str]:
    """Yield the errors that a node has to hide.

    In a linearizable database that is all. Elsewhere reads and blocking pops may fail only after `patience_s`.
    """
    for request in requests:
        is_repeated = request.words[0] in READS or request.words[0] in BLOCKING_POPS
        is_hidden = is_linearizable or (is_repeated and request.replied < request.invoked + patience_s)
        if is_hidden and isinstance(request.reply, Exception):
            yield f"the client of a healthy node got an error: {request}"


def miscounts(requests: Iterable[Request]) -> Iterator[str]:
    """Follow a counter that only one client reads and increments, until its first request with an unknown outcome."""
    value = 0
    for request in requests:
        if request.outcome is not Outcome.DONE:
            return
        value += request.words[0] != b"GET"
        if request.reply != (value if request.words[0] != b"GET" else b"%d" % value if value else None):
            yield f"the counter of a single client should be {value}: {request}"
            return


def _popped(request: Request) -> bytes | None:
    if not isinstance(request.reply, list):
        return None
    element: bytes = request.reply[1][0] if request.words[0] == b"BLMPOP" else request.reply[1]
    return element


def unexplained_jobs(requests: list[Request], left: list[bytes], *, is_linearizable: bool) -> str:
    """Account for the pushes to one list, which still has the elements `left`. Returns a violation, or nothing.

    Each pop that has failed or has no reply explains the loss of one element.
    """
    pops = [request for request in requests if request.words[0] in BLOCKING_POPS]
    found = [element for element in map(_popped, pops) if element is not None] + left
    if is_linearizable and (twice := sorted({element for element in found if found.count(element) > 1})):
        return f"elements were delivered twice, or delivered and kept: {twice}"
    lost = [
        str(request)
        for request in requests
        if request.words[0] == b"RPUSH" and request.outcome is Outcome.DONE and request.words[2] not in found
    ]
    failed_count = sum(request.outcome in {Outcome.OPEN, Outcome.UNKNOWN} for request in pops)
    return f"{failed_count} pops have failed, but these elements are lost: {lost}" * (len(lost) > failed_count)


def kept_replies(world: World) -> str:
    """Return which replica still has replies in its proposal, or nothing."""
    for process, node in world.nodes():
        for group in node.cluster.ring.deciding:
            proposal = node.local.acceptor.proposal(group)
            if any(ledger.replies for ledger in ledgers_in(proposal).values()):
                return f"n{process.index} keeps replies of group {group}"
    return ""
