"""Runs BLPOP, BLMOVE and the like, and LMPOP with keys of several leaders, on the client's node.

This node sends a *wait* to the leader of each key. If the leader simply popped an element and replied, a lost reply
would lose the element. So in an eventually consistent database a pop has two steps (`commands.pops`): the leader
reserves the elements and sends them as an *offer*, and this node then *takes* them, which removes them from the key.

Rule 1: A pop removes only elements that this node has already received. It delivers them if any try of the removal may
have run. So a failover can duplicate an element, but not lose one.
Rule 2: The take of BLMOVE is never repeated. If its reply is lost, the client gets the error, and the element is in one
of the two lists.
Rule 3: A linearizable database runs the client's own command instead, because its reply survives the leader
(`engine.retries`). The same applies to a leader of a release before 0.9.0, which answers the steps with `NOT_KNOWN`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from respkv.coordinator.refusals import is_late, may_have_effect
from respkv.databases import is_linearizable, prefix_of, stored
from respkv.engine.client import WAIT_ENDED
from respkv.engine.context import Request
from respkv.engine.forwarding import NOT_KNOWN
from respkv.engine.plans.blocking import (
    Blocked,
    Commands,
    parse_timeout,
    shared_out,
    take_first,
    take_once,
    takes_in_two_steps,
)
from respkv.engine.plans.cross_partition import finish_move, new_token, release, reserving
from respkv.engine.retries import PAUSE_S, WAIT_TIMEOUTS
from respkv.engine.spec import Command
from respkv.errors import SyntaxProblemError
from respkv.leader.internal_names import AGAIN, MOVE, NOTHING, PEEK, POP, POP_AGAIN, RELEASE, WITH_KEYS
from respkv.leader.offers import FROM_LEFT, FROM_RIGHT
from respkv.resp.numbers import NUMKEYS_TEXT, parse_at_least
from respkv.resp.replies import blobs_in
from respkv.resp.writer import NULL_2, ONE
from respkv.transport.steps import Lead, Pause, Result, Step, Steps
from respkv.versions.records import LIST, SORTED_SET

_ENDS: Final = {LIST: (b"LEFT", b"RIGHT"), SORTED_SET: (b"MIN", b"MAX")}
_NO_COUNT: Final = 0
"""The count of a command that has no such option, like BLPOP. It takes one element, and its reply is flat."""
_WHOLE_KEY: Final = b""
"""In place of an end: an offer reserves the whole key, so other clients get none meanwhile."""
_WAIT_AGAIN: Final = NULL_2
"""The result of a take that has removed nothing."""


class _Method(Enum):
    """How a blocking pop gets its elements."""

    TWO_STEPS = auto()
    """The leader offers them, and this node has them removed."""
    OWN_COMMAND = auto()
    """The leader runs the client's own command."""


class _Removal(Enum):
    """What the leader's answer says about the removal of offered elements."""

    DONE = auto()
    UNKNOWN = auto()
    """It may have run. The client gets the elements, and the removal is repeated."""
    GONE = auto()
    """The elements are gone or the offer has ended, so the key is no longer reserved."""
    FAILED = auto()
    """An error, without an effect. As in the next two cases, the key may still be reserved."""
    NOT_YET = auto()
    """It has not run, and can be sent again."""
    NEW_OFFER = auto()
    """Other elements are at the end of the key by now. The answer offers those instead."""


def _removal_in(answer: bytes) -> _Removal:
    if answer == ONE:
        return _Removal.DONE
    if answer.startswith(b"-"):
        return _Removal.UNKNOWN if may_have_effect(answer) else _Removal.FAILED
    if answer in NOTHING:
        return _Removal.GONE
    return _Removal.NOT_YET if answer == AGAIN else _Removal.NEW_OFFER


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
        if takes_in_two_steps(request, [source]):
            take = partial(take_once, blocked, {source: [WITH_KEYS, *words]})
            end = FROM_LEFT if look[-1] == b"LEFT" else FROM_RIGHT
            reply = yield from take_first(request, blocked, [[source]], kind=LIST, take=take, end=end)
            if reply != NOT_KNOWN:
                return reply
        _, reply = yield from blocked.find([blocked.new_wait({source: words}, LIST, token)])
        return reply
    wait = blocked.new_wait({source: [*reserving(request, source, token, name=MOVE), *look]}, LIST, token)
    _, found = yield from blocked.find([wait])
    if blocked.is_gone:
        release(request, source, token)
        return WAIT_ENDED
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
        keys, is_last, count = words[1:-1], words[0].upper() in {b"BRPOP", b"BZPOPMAX"}, _NO_COUNT
    seconds = parse_timeout(words[1] if count_at else words[-1]) if command.blocks else 0.0
    # The keys may have different leaders, so each gets a copy of the command that names it alone.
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
    method = _Method.TWO_STEPS if takes_in_two_steps(request, keys) else _Method.OWN_COMMAND
    reply = yield from pop.run(method)
    if method is _Method.TWO_STEPS and reply == NOT_KNOWN:
        reply = yield from pop.run(_Method.OWN_COMMAND)
    # Put back what was taken for a client that has left, unless others may have seen it gone in a linearizable read.
    is_taken = reply not in NOTHING and not reply.startswith(b"-")
    if is_taken and not request.connection.state.may_take_elements and not is_linearizable(keys[0]):
        # This node pushes in its own name, because commands of a client that has left may be refused.
        given_back: Result[bytes] = Result()
        push = _giving_back(reply, prefix_of(keys[0]), kind=kind, is_last=is_last)
        request.context.operations.lead(push, request.quorum, given_back.set, 2)
        yield given_back
        return WAIT_ENDED
    return reply


class _BlockingPop:
    """A pop that waits until one of its keys has an element."""

    def __init__(
        self, request: Request, blocked: Blocked, commands: Commands, *, kind: int, is_last: bool, count: int
    ) -> None:
        self._request, self._blocked, self._commands, self._kind = request, blocked, commands, kind
        self._options = [_ENDS[kind][is_last], b"%d" % count]
        """The end and the count, as PEEK and POP take them."""
        self._end = _WHOLE_KEY if count > 1 else FROM_RIGHT if is_last else FROM_LEFT
        """The end at which an offer reserves one element, or `_WHOLE_KEY`."""

    def run(self, method: _Method) -> Steps:
        """Return the client's reply. Keys of several leaders are first tried in their order, without waiting."""
        shares = shared_out(self._request, list(self._commands))
        if len(shares) > 1:
            reply = yield from self._blocked.look(list(self._commands), self._kind, partial(self._try, method=method))
            if reply:  # It is empty if no key had an element.
                return reply
        return (yield from self._wait(shares, method=method))

    def _try(self, key: bytes, *, method: _Method) -> Steps:
        return self._wait([[key]], method=method, until=-math.inf)

    def _wait(self, shares: list[list[bytes]], *, method: _Method, until: float = math.inf) -> Steps:
        """Wait at the leaders, and pop. Each of the `shares` has the keys for one wait."""
        request, blocked, kind = self._request, self._blocked, self._kind
        if method is _Method.TWO_STEPS:
            return take_first(
                request, blocked, shares, kind=kind, take=self._take, look=self._peeking, end=self._end, until=until
            )
        if len(shares) > 1:
            # Several waits that popped by themselves could each take an element, so they only reserve their keys.
            take = partial(take_once, blocked, self._commands)
            return take_first(
                request, blocked, shares, kind=kind, take=take, end=self._end if kind == LIST else _WHOLE_KEY
            )
        return self._pop_at_once(shares[0], until=until)

    def _pop_at_once(self, keys: list[bytes], *, until: float) -> Steps:
        commands = {key: self._commands[key] for key in keys}
        wait = self._blocked.new_wait(commands, self._kind, new_token(self._request))
        _, reply = yield from self._blocked.find([wait], until=until)
        return reply

    def _peeking(self, key: bytes, token: bytes) -> list[bytes]:
        return [PEEK, key, token, *self._options]

    def _take(self, token: bytes, offer: bytes) -> Steps:
        """Remove the elements of an offer, and return the client's reply or `_WAIT_AGAIN`."""
        request, blocked = self._request, self._blocked
        while True:
            key, elements, reply = blobs_in(offer)
            arguments = [key, token, *self._options, elements]
            (answer,) = yield Lead([[RELEASE, key, token, POP, *arguments]], request.resp)
            removal = _removal_in(answer)
            if removal is _Removal.DONE:
                return reply
            if removal is _Removal.UNKNOWN:
                yield from self._remove_again([RELEASE, key, token, POP_AGAIN, *arguments])
                return reply
            if removal is _Removal.GONE:
                return _WAIT_AGAIN
            if removal is _Removal.FAILED:
                release(request, key, token)
                return _WAIT_AGAIN if is_late(answer) else bytes(answer)
            if blocked.is_gone or (removal is _Removal.NOT_YET and blocked.is_over):
                release(request, key, token)
                return _WAIT_AGAIN
            if removal is _Removal.NEW_OFFER:
                offer = answer

    def _remove_again(self, words: list[bytes]) -> Generator[Step, Any]:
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
