"""Run BLPOP, BLMOVE and the like, and LMPOP with keys of several leaders.

In a linearizable database, a wait pops at once, because its reply survives the leader (see `engine.retries`). Elsewhere
a lost reply would lose the element. So the wait only reserves the key, and this node then takes from it
(`blocking.take_first`).

Rule 1: A pop removes only elements that this node has already received (`commands.pops`). It delivers them if any try
of the removal may have run. So a failover can duplicate an element, but not lose one.
Rule 2: The take of BLMOVE is never repeated. If its reply is lost, the client gets the error.
Rule 3: At a leader of a release before 0.9.0, waits pop at once, as they do for the clients of that release.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

from respkv.coordinator.refusals import is_late, may_have_effect
from respkv.databases import is_linearizable, prefix_of, stored
from respkv.engine.context import Request
from respkv.engine.forwarding import NOT_KNOWN
from respkv.engine.plans.blocking import (
    Blocked,
    Commands,
    has_safe_takes,
    parse_timeout,
    shared_out,
    take_first,
    take_once,
)
from respkv.engine.plans.cross_partition import finish_move, new_token, release, reserving
from respkv.engine.retries import PAUSE_S, WAIT_TIMEOUTS
from respkv.engine.spec import Command
from respkv.errors import SyntaxProblemError
from respkv.leader.internal_names import AGAIN, MOVE, NOTHING, PEEK, POP, POP_AGAIN, RELEASE, WITH_KEYS
from respkv.leader.offers import FROM_LEFT, FROM_RIGHT
from respkv.resp.numbers import NUMKEYS_TEXT, parse_at_least
from respkv.resp.replies import blobs_in
from respkv.resp.writer import NULL_2, ONE, null_array
from respkv.transport.steps import Lead, Pause, Result, Step, Steps
from respkv.versions.records import LIST, SORTED_SET

_ENDS: Final = {LIST: (b"LEFT", b"RIGHT"), SORTED_SET: (b"MIN", b"MAX")}


def parse_pop(words: list[bytes], first: bytes, last: bytes) -> tuple[list[bytes], bool, int]:
    """Parse LMPOP and the like.

    BLMPOP has a timeout before the number of keys. `first` and `last` are the words for the two ends. Returns the keys,
    whether to take the last elements, and how many.
    """
    start = 2 if words[0][:1] in b"Bb" else 1
    end = start + 1 + parse_at_least(1, words[start], NUMKEYS_TEXT)
    if end >= len(words) or words[end].upper() not in {first, last}:
        raise SyntaxProblemError
    count, options = 1, words[end + 1 :]
    if options:
        if len(options) < 2 or options[0].upper() != b"COUNT":
            raise SyntaxProblemError
        count = parse_at_least(1, options[1], "count should be greater than 0")
        if len(options) > 2:
            raise SyntaxProblemError
    if start == 2:
        parse_timeout(words[1])  # Redis looks at it last.
    return words[start + 1 : end], words[end].upper() == last, count


def block_on_move(request: Request, *, look: list[bytes], give: Callable[[bytes], list[bytes]]) -> Steps:
    """Wait until the source has an element, and move it. See `move_across` for `look` and `give`."""
    words, home_of = request.words, request.context.store.layout.home_of
    source, destination = words[1:3]
    blocked, token = Blocked(request, parse_timeout(words[-1])), new_token(request)
    if home_of(source) == home_of(destination):
        reply = NOT_KNOWN
        if has_safe_takes(request, [source]):
            take = partial(take_once, blocked, {source: [WITH_KEYS, *words]})
            end = FROM_LEFT if look[-1] == b"LEFT" else FROM_RIGHT
            reply = yield from take_first(request, blocked, [[source]], kind=LIST, take=take, end=end)
        if reply == NOT_KNOWN:
            _, reply = yield from blocked.find([blocked.new_wait({source: words}, LIST, token)])
        return reply
    wait = blocked.new_wait({source: [*reserving(request, source, token, name=MOVE), *look]}, LIST, token)
    _, found = yield from blocked.find([wait])
    if blocked.is_gone:
        release(request, source, token)
        return null_array(request.resp)
    return (yield from finish_move(request, found, look=look, token=token, give=give))


def pop_across(request: Request, command: Command) -> Steps:
    """Run a command that takes elements from the first of its keys that has some.

    BLPOP and the like wait until there is one.
    """
    words, count_at = request.words, command.keys.count_at
    kind = LIST if command.group == "list" else SORTED_SET
    if count_at:
        keys, is_last, count = parse_pop(words, *_ENDS[kind])
    else:
        keys, is_last, count = words[1:-1], words[0].upper() in {b"BRPOP", b"BZPOPMAX"}, 0
    seconds = parse_timeout(words[1] if count_at else words[-1]) if command.blocks else 0.0
    place = count_at + 1 if count_at else 1
    before, after = ([*words[:count_at], b"1"], words[place + len(keys) :]) if count_at else (words[:1], words[-1:])
    commands = {key: [*before, key, *after] for key in keys}
    if not (command.blocks and request.may_wait):
        reply = b""
        for single in commands.values():
            (reply,) = yield Lead([single], request.resp)
            if reply not in NOTHING:
                break
        return bytes(reply)
    pop = _BlockingPop(request, Blocked(request, seconds), commands, kind=kind, is_last=is_last, count=count)
    reply = (yield from pop.run(is_safe=True)) if has_safe_takes(request, keys) else NOT_KNOWN
    if reply == NOT_KNOWN:
        reply = yield from pop.run(is_safe=False)
    # In a linearizable database others may have seen that the element was taken, so it stays taken.
    is_taken = reply not in NOTHING and not reply.startswith(b"-")
    if is_taken and request.connection.has_left and not is_linearizable(keys[0]):
        # Not in the name of the client, whose commands are refused if it is stale.
        given_back: Result[bytes] = Result()
        push = _giving_back(reply, prefix_of(keys[0]), kind=kind, is_last=is_last)
        request.context.operations.lead(push, request.quorum, given_back.set, 2)
        yield given_back
        return null_array(request.resp)
    return reply


class _BlockingPop:
    """A pop that may wait. With `is_safe` it takes in two steps (rule 1), and otherwise it runs the client's words."""

    def __init__(
        self, request: Request, blocked: Blocked, commands: Commands, *, kind: int, is_last: bool, count: int
    ) -> None:
        self._request, self._blocked, self._commands, self._kind = request, blocked, commands, kind
        self._options = [_ENDS[kind][is_last], b"%d" % count]
        self._end = b"" if count > 1 else FROM_RIGHT if is_last else FROM_LEFT

    def run(self, *, is_safe: bool) -> Steps:
        shares = shared_out(self._request, list(self._commands))
        if len(shares) > 1:
            reply = yield from self._blocked.look(list(self._commands), self._kind, partial(self._try, is_safe=is_safe))
            if reply:
                return reply
        return (yield from self._wait(shares, is_safe=is_safe))

    def _try(self, key: bytes, *, is_safe: bool) -> Steps:
        return self._wait([[key]], is_safe=is_safe, until=-math.inf)

    def _wait(self, shares: list[list[bytes]], *, is_safe: bool, until: float = math.inf) -> Steps:
        request, blocked, kind = self._request, self._blocked, self._kind
        if is_safe:
            return take_first(
                request, blocked, shares, kind=kind, take=self._take, look=self._peeking, end=self._end, until=until
            )
        if len(shares) > 1:
            take = partial(take_once, blocked, self._commands)
            return take_first(request, blocked, shares, kind=kind, take=take, end=self._end if kind == LIST else b"")
        return self._pop_at_once(shares[0], until=until)

    def _pop_at_once(self, keys: list[bytes], *, until: float) -> Steps:
        commands = {key: self._commands[key] for key in keys}
        wait = self._blocked.new_wait(commands, self._kind, new_token(self._request))
        _, reply = yield from self._blocked.find([wait], until=until)
        return reply

    def _peeking(self, key: bytes, token: bytes) -> list[bytes]:
        return [PEEK, key, token, *self._options]

    def _take(self, token: bytes, offer: bytes) -> Steps:
        """Remove the elements of an offer, and return the client's reply, or nil if the client has to wait again."""
        request, blocked = self._request, self._blocked
        while True:
            key, elements, reply = blobs_in(offer)
            arguments = [key, token, *self._options, elements]
            (outcome,) = yield Lead([[RELEASE, key, token, POP, *arguments]], request.resp)
            if may_have_effect(outcome):
                yield from self._remove_again([RELEASE, key, token, POP_AGAIN, *arguments])
                return reply
            if outcome == ONE:
                return reply
            if outcome in NOTHING:
                return NULL_2
            if outcome.startswith(b"-") or blocked.is_gone or (outcome == AGAIN and blocked.is_over):
                release(request, key, token)
                return bytes(outcome) if outcome.startswith(b"-") and not is_late(outcome) else NULL_2
            offer = offer if outcome == AGAIN else outcome

    def _remove_again(self, words: list[bytes]) -> Generator[Step, Any, None]:
        """Repeat a removal whose outcome is unknown. If no leader confirms it, the elements are delivered twice."""
        context = self._request.context
        until = context.turn.now + WAIT_TIMEOUTS * context.coordinator.request_timeout_s
        while context.turn.now < until:
            yield Pause(context.turn.now + PAUSE_S)
            (outcome,) = yield Lead([words])
            if outcome != AGAIN and not outcome.startswith(b"-TIMEOUT"):
                return


def _giving_back(reply: bytes, prefix: bytes, *, kind: int, is_last: bool) -> list[bytes]:
    """Return the command that puts back what was taken for a client that is gone."""
    name, *taken = blobs_in(reply)
    key = stored(prefix, name)
    if kind == SORTED_SET:
        return [
            b"ZADD",
            key,
            *[word for name, score in zip(taken[::2], taken[1::2], strict=True) for word in (score, name)],
        ]
    return [b"RPUSH" if is_last else b"LPUSH", key, *reversed(taken)]
