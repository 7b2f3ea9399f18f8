"""Run commands that wait until a key holds something: BLPOP and the like.

The node of the client asks the leader of the keys to run the command as soon as it finds something, and asks again when
the wait has ended without a result, for example because another node leads now (see `leader.blocked`).

If the keys have several leaders, each of them only reserves a key. This node takes from the first that is ready, and
releases the others (see `leader.offers`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from typing import Any, Final

import msgspec

from respkv.coordinator.refusals import after_effect
from respkv.coordinator.rpc import TIMED_OUT, TOO_LATE
from respkv.databases import is_linearizable, prefix_of, stored
from respkv.engine.context import Request
from respkv.engine.effects import may_write
from respkv.engine.plans.cross_partition import finish_move, new_token, release, reserving
from respkv.engine.plans.probes import probe_for
from respkv.engine.spec import Command
from respkv.engine.table import find_with_subcommand
from respkv.errors import ClientError, NoQuorumError, SyntaxProblemError
from respkv.leader.blocked import WAIT_MAX_S
from respkv.leader.internal_names import AGAIN, ELSEWHERE, FREED, MOVE, NOTHING, RELEASE, RESERVE
from respkv.leader.offers import FROM_LEFT, FROM_RIGHT
from respkv.leader.waits import Wait
from respkv.resp.numbers import NUMKEYS_TEXT, parse_at_least, parse_double
from respkv.resp.replies import blobs_in
from respkv.resp.writer import null_array
from respkv.transport.steps import Lead, Pause, Result, Step, Steps
from respkv.versions.records import LIST, SORTED_SET, STREAM

Commands = dict[bytes, list[bytes]]
"""A command for each key."""
TIMEOUT_S_MAX: Final = (1 << 63) / 1000
ROUNDING_S: Final = 0.001
"""Keeps a timeout of exactly `WAIT_MAX_S` from counting as a longer one because of rounding."""
LATE_TRIES_MAX: Final = 3
"""How often a wait is sent after its timeout, as long as no leader has answered. The keys may have had elements all the
time."""
OVERDUE_TIMEOUTS: Final = 2
"""This many `request-timeout`s after the end of a wait, its reply is overdue. It may have been lost with a link."""
LOST: Final = (TIMED_OUT, TOO_LATE, ELSEWHERE)
"""The replies after which a wait goes to another leader."""


def parse_timeout(word: bytes) -> float:
    """Return the seconds that a client wants to wait. 0 means forever."""
    seconds = parse_double(word, "timeout is not a float or out of range")
    if seconds >= TIMEOUT_S_MAX:
        raise ClientError("timeout is out of range")
    if seconds < 0:
        raise ClientError("timeout is negative")
    return seconds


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


class Blocked:
    """A client that waits."""

    def __init__(self, request: Request, seconds: float) -> None:
        """If `seconds` is 0, the client waits forever."""
        turn = request.context.turn
        self._request = request
        self._deadline = turn.now + seconds if seconds else math.inf
        self._since = request.context.coordinator.clock.next()
        command = find_with_subcommand(request.words)
        assert command is not None
        self._shown_words = command.with_shown_names(request.words)
        """What the rights of the client are checked against if they change."""
        self._waits: list[Wait] = []
        self._reply: bytes | None = None
        """The reply of CLIENT UNBLOCK, if it has ended the wait. It is empty if the client is gone."""

    @property
    def is_gone(self) -> bool:
        return self._request.connection.has_left

    @property
    def is_over(self) -> bool:
        """Whether the client waits no longer."""
        return self._reply is not None or self.is_gone or self._request.context.turn.now >= self._deadline

    def new_wait(self, commands: Commands, kind: int, token: bytes, *, needs_keys: bool = False) -> Wait:
        return Wait(commands, kind, token, self._since, 0, needs_keys)

    def look(self, commands: Commands, kind: int) -> Steps:
        """Try the keys in their order, behind all older waits.

        Returns the first reply that is not null, or nothing. A client that found nothing last time will probably find
        nothing again. So it probes all keys in one round, and skips the empty ones.
        """
        client = self._request.connection
        probed: dict[bytes, bytes] = {}
        if client.was_idle:
            probe = probe_for(self._request, list(commands), kind=kind, since=self._since)
            self._mark_blocked([])
            yield probe.decided()
            client.unblock, probed = None, probe.replies
        client.was_idle = False
        for key, words in commands.items():
            if probed.get(key) == AGAIN:
                continue
            _, reply = yield from self.find(
                [self.new_wait({key: words}, kind, new_token(self._request))], until=-math.inf
            )
            if reply not in NOTHING:
                return reply
        client.was_idle = True
        return b""

    def find(self, waits: list[Wait], *, until: float = math.inf) -> Generator[Step, Any, tuple[Wait, bytes]]:
        """Wait until a leader has found something.

        Returns its wait and its reply, which is null after the timeout or `until`.
        """
        request = self._request
        context, client = request.context, request.connection
        self._mark_blocked(waits)
        reply, late_count, is_renewed, may_have_taken = b"", 0, False, False
        is_exact = is_linearizable(_first_key(waits[0]))
        try:
            while True:
                left_s = max(min(self._deadline, until) - context.turn.now, 0.0)
                late_count += not left_s
                # The leader of a linearizable database confirms only the end of a wait that is not renewed.
                has_nothing = not left_s and reply == AGAIN and not (is_exact and is_renewed)
                is_late = late_count > LATE_TRIES_MAX
                if self._reply is not None or self.is_gone or has_nothing or (is_late and not is_exact):
                    return waits[0], self._reply or null_array(request.resp)
                if is_late:
                    return waits[0], NoQuorumError("no leader has confirmed that there is nothing to take").reply()
                answer: Result[tuple[Wait, bytes]] = Result()
                milliseconds, is_renewed = math.ceil(min(left_s, WAIT_MAX_S) * 1000), left_s > WAIT_MAX_S + ROUNDING_S
                sent = [_SentWait(request, wait, answer) for wait in waits]
                for each in sent:
                    asked = msgspec.structs.replace(
                        each.wait, milliseconds=milliseconds, is_renewed=is_renewed, has_lost_leader=reply in LOST
                    )
                    context.operations.lead(asked.words(), request.quorum, each.receive, request.resp, client=client)
                first, reply = yield from _first_reply(request, sent, answer, wait_s=milliseconds / 1000)
                for each in sent:
                    # A reply that was lost may have been a reservation. A wait that is not retried must not stay.
                    if each.wait is not first or (reply == TIMED_OUT and (len(waits) > 1 or is_exact)):
                        each.release()
                # A silent leader may have taken an element. Taking another one would run the command twice.
                is_unknown = is_exact and reply == TIMED_OUT and (first.kind != STREAM or first.needs_keys)
                if is_unknown or (reply != AGAIN and reply not in LOST):
                    return first, after_effect(reply) if may_have_taken else reply
                may_have_taken = may_have_taken or (reply == TIMED_OUT and self._admits_loss(first))
        finally:
            client.unblock = None

    def _mark_blocked(self, waits: list[Wait]) -> None:
        client = self._request.connection
        self._waits = waits
        client.unblock, client.blocked_words = self._end, self._shown_words
        client.waits, client.blocked_until = waits, self._deadline

    def _admits_loss(self, wait: Wait) -> bool:
        """Return whether a later refusal has to say that the silent leader of a wait may have taken an element.

        Cluster clients leave a node that is cut off only after -CLUSTERDOWN.
        """
        return not self._request.mode.redirects and any(map(may_write, wait.commands.values()))

    def _end(self, reply: bytes) -> None:
        """End the wait with a reply. Only the leaders can do that, because they may have found something already."""
        self._reply = reply
        for wait in self._waits:
            release(self._request, _first_key(wait), wait.token)


class _SentWait:
    """A wait that was sent to one of several leaders. The first reply of any of them is the `answer`.

    The release may overtake a wait that is delayed at the leader, which can then still reserve the key. So a wait that
    finds something too late is released again, unless the first release has ended that reservation.
    """

    def __init__(self, request: Request, wait: Wait, answer: Result[tuple[Wait, bytes]]) -> None:
        self.wait = wait
        self._request = request
        self._answer = answer
        self._has_found_late = False
        self._is_release_spent = False
        """Whether the release has been answered, and has ended no reservation."""

    def receive(self, reply: bytes) -> None:
        if not self._answer.is_set:
            self._answer.set((self.wait, reply))
        elif not reply.startswith((b"+", b"-")):
            self._has_found_late = True
            if self._is_release_spent:
                self._release_again()

    def release(self) -> None:
        words = [RELEASE, _first_key(self.wait), self.wait.token]
        self._request.context.operations.lead(words, None, self._on_released, 2)

    def _on_released(self, reply: bytes) -> None:
        self._is_release_spent = reply != FREED
        if reply.startswith(b"-") or (self._is_release_spent and self._has_found_late):
            self._release_again()

    def _release_again(self) -> None:
        release(self._request, _first_key(self.wait), self.wait.token)


def _first_reply(
    request: Request, sent: list[_SentWait], answer: Result[tuple[Wait, bytes]], *, wait_s: float
) -> Generator[Step, Any, tuple[Wait, bytes]]:
    """Return the first reply to some waits, with its wait.

    If it is overdue, release the waits before giving up: a leader may still be collecting them, and would pop later.
    """
    turn, timeout_s = request.context.turn, request.context.coordinator.request_timeout_s
    answer.timeout_s = wait_s + OVERDUE_TIMEOUTS * timeout_s
    if (yield answer):
        return answer.value
    yield Lead([[RELEASE, _first_key(each.wait), each.wait.token] for each in sent])
    if not answer.is_set:
        # The reply to a wait follows that to its release.
        yield Pause(turn.now + timeout_s / 10)
    if not answer.is_set:
        answer.set((sent[0].wait, TIMED_OUT))
    wait, reply = answer.value
    is_reserving = any(words[:1] in ([MOVE], [RESERVE]) for words in wait.commands.values())
    # The release has ended the wait early, or has ended the reservation that it made.
    if reply == AGAIN or (is_reserving and not reply.startswith(b"-")):
        return wait, ELSEWHERE
    return wait, reply


def _first_key(wait: Wait) -> bytes:
    keys: list[bytes] = list(wait.commands)
    return keys[0]


def block_on_move(request: Request, *, look: list[bytes], give: Callable[[bytes], list[bytes]]) -> Steps:
    """Wait until the source has an element, and move it. See `move_across` for `look` and `give`."""
    words, home_of = request.words, request.context.store.layout.home_of
    source, destination = words[1:3]
    blocked, token = Blocked(request, parse_timeout(words[-1])), new_token(request)
    if home_of(source) == home_of(destination):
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
        first, last = (b"LEFT", b"RIGHT") if kind == LIST else (b"MIN", b"MAX")
        keys, is_last, count = parse_pop(words, first, last)
    else:
        keys, is_last, count = words[1:-1], words[0].upper() in {b"BRPOP", b"BZPOPMAX"}, 1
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
    blocked, shares = Blocked(request, seconds), shared_out(request, commands)
    if len(shares) > 1:
        reply = yield from blocked.look(commands, kind)
        if not reply:
            end = b"" if kind != LIST or count > 1 else FROM_RIGHT if is_last else FROM_LEFT
            reply = yield from take_first(request, blocked, shares, kind=kind, end=end)
    else:
        _, reply = yield from blocked.find([blocked.new_wait(commands, kind, new_token(request))])
    # In a linearizable database others may have seen that the element was taken, so it stays taken.
    if blocked.is_gone and reply not in NOTHING and not reply.startswith(b"-") and not is_linearizable(keys[0]):
        yield Lead([_giving_back(reply, prefix_of(keys[0]), kind=kind, is_last=is_last)])
        return null_array(request.resp)
    return reply


def shared_out(request: Request, commands: Commands) -> list[Commands]:
    shares: dict[int, Commands] = {}
    for key, words in commands.items():
        shares.setdefault(request.context.store.layout.home_of(key), {})[key] = words
    return list(shares.values())


def take_first(
    request: Request,
    blocked: Blocked,
    shares: list[Commands],
    *,
    kind: int,
    end: bytes = b"",
    looking: Commands | None = None,
    until: float = math.inf,
) -> Steps:
    """Wait until one of several leaders has something, and run the command for this key.

    `looking` has a command for each key that tells whether there is something. Without it, the key has to exist.
    `end` is given for a command that takes one element of a list, so that others can get offers at the same time.
    """
    waits: list[Wait] = []
    for share in shares:
        token = new_token(request) + (end if len(share) == 1 else b"")
        reserve = {key: [*reserving(request, key, token), *(looking[key] if looking else [])] for key in share}
        waits.append(blocked.new_wait(reserve, kind, token, needs_keys=looking is not None))
    while True:
        wait, reply = yield from blocked.find(waits, until=until)
        if reply in NOTHING or reply.startswith(b"-"):
            return reply
        if blocked.is_gone:
            release(request, _first_key(wait), wait.token)
            return null_array(request.resp)
        (key,) = blobs_in(reply)
        take = Lead([[RELEASE, key, wait.token, *shares[waits.index(wait)][key]]], request.resp)
        (reply,) = yield take
        while reply == AGAIN and not blocked.is_over:
            (reply,) = yield take
        if reply == AGAIN or reply.startswith(b"-"):
            # The leader may not have ended the reservation.
            release(request, key, wait.token)
        if reply == AGAIN:
            return null_array(request.resp)
        if reply not in NOTHING:
            return bytes(reply)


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
