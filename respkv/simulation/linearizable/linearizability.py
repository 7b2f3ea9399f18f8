"""Checks whether one Redis server could have given the replies of a history. Pure.

The search is that of Wing and Gong, with Lowe's memory of visited states. It puts the operations in an order, one after
the other, in which each comes after all that were answered before it was sent. Keys that no operation connects are
checked separately.

Rule 1: An error of NOTHING_DONE, or one that says so, has no effect, and its operation is left out. So is an EXEC that
replied nil.
Rule 2: An operation without a reply, or with -TIMEOUT, takes effect wholly or not at all, any time after it was sent.
Rule 3: The answered operations of one client take effect in the order in which it sent them.
Rule 4: A search that runs out of steps is a finding, never a pass.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from respkv.simulation.linearizable.one_redis import (
    Data,
    Run,
    Script,
    Timing,
    Words,
    error_word,
    keys_of,
    matches,
    outcomes,
)

UNKNOWN: Final = object()
UNTOLD: Final = object()
"""The reply of an operation that has surely run, as a part of a command whose reply is a sum."""
NOTHING_DONE: Final = frozenset(
    ("NOQUORUM", "EXECABORT", "OOM", "MISCONF", "LOADING", "BUSY", "CLOCKSKEW", "NOSCRIPT", "READONLY", "CLUSTERDOWN")
)
STEPS_PER_OPERATION: Final = 10
UNKNOWN_COST: Final = 4
"""The search goes back by this many operations before it assumes that one more of unknown fate has taken effect."""
TRACED_COST: Final = 1
"""Replaces `UNKNOWN_COST` for an operation that has left a trace: some reply has a word that it was the first to
send."""
SHOWN_MAX: Final = 12


@dataclass(frozen=True, kw_only=True)
class Operation:
    """A command, or the commands between MULTI and EXEC, as a client saw it."""

    client: Hashable
    """A connection."""
    words: Words = ()
    transaction: Sequence[Words] = ()
    invoked_s: float
    replied_s: float = math.inf
    reply: object = UNKNOWN
    """As in RESP2. An error is an exception whose text begins with the error's word."""

    @property
    def is_unknown(self) -> bool:
        return self.reply is UNKNOWN or (isinstance(self.reply, Exception) and error_word(self.reply) == "TIMEOUT")

    @property
    def did_nothing(self) -> bool:
        if isinstance(self.reply, Exception):
            return error_word(self.reply) in NOTHING_DONE or str(self.reply).endswith("nothing was done")
        return not self.words and self.reply is None

    def __str__(self) -> str:
        commands = "; ".join(
            b" ".join(word[:40] for word in words).decode(errors="replace")
            for words in self.transaction or [self.words]
        )
        reply = "no reply" if self.reply is UNKNOWN else "done" if self.reply is UNTOLD else repr(self.reply)[:200]
        return f"{self.invoked_s:.4f}..{self.replied_s:.4f} client {self.client}: {commands} -> {reply}"


class Finding(NamedTuple):
    """Keys for whose operations no order was found."""

    keys: list[bytes]
    is_violation: bool
    """Whether there is none. Otherwise the search has run out of steps."""
    text: str


def check(
    operations: Iterable[Operation],
    *,
    scripts: Mapping[bytes, Script] | None = None,
    clock_error_s: float = 0.0,
    steps_max: int = 200_000,
) -> list[Finding]:
    """Return nothing if the history of a database, which was empty at first, is linearizable.

    `scripts` has a model for each script, by its text or digest. Keys may expire `clock_error_s` early or late.
    Each group of keys may take `steps_max` steps more than its length explains.
    """
    searches = (_Search(group, scripts or {}, clock_error_s) for group in _groups(_calls(operations, scripts or {})))
    return [finding for search in searches if (finding := search.run(steps_max))]


@dataclass(eq=False)
class _Call:
    """An operation that may have had an effect, or has seen one."""

    operation: Operation
    commands: Sequence[Words]
    keys: set[bytes]
    watches: list[_Call] = field(default_factory=list)
    """The WATCH commands that guard this transaction."""
    is_watch: bool = False


def _calls(operations: Iterable[Operation], scripts: Mapping[bytes, Script]) -> list[_Call]:
    calls = []
    watches: dict[Hashable, list[_Call]] = {}
    for operation in operations:
        name = operation.words[0].upper() if operation.words else b"EXEC"
        guards = watches.pop(operation.client, []) if name in (b"EXEC", b"UNWATCH", b"DISCARD") else []
        if operation.did_nothing or name in (b"UNWATCH", b"DISCARD"):
            continue
        commands = [operation.words] if operation.words else operation.transaction
        call = _Call(operation, commands, {key for words in commands for key in keys_of(words, scripts)}, guards)
        if name == b"WATCH":
            if operation.is_unknown:
                continue
            watches.setdefault(operation.client, []).append(call)
        for guard in guards:
            guard.is_watch = True
            call.keys |= guard.keys
        calls.append(call)
    return calls


def _groups(calls: list[_Call]) -> list[list[_Call]]:
    """Split calls so that no two groups share a key."""
    connected: dict[bytes, frozenset[bytes]] = {}
    for call in calls:
        if not call.keys <= connected.get(min(call.keys, default=b""), frozenset()):
            merged = frozenset(call.keys).union(*(connected.get(key, ()) for key in call.keys))
            connected.update(dict.fromkeys(merged, merged))
    groups: dict[frozenset[bytes], list[_Call]] = {}
    for call in calls:
        if call.keys:
            groups.setdefault(connected[min(call.keys)], []).append(call)
    return list(groups.values())


def _traced(calls: list[_Call]) -> set[_Call]:
    """Return the calls that were the first to send some word of a reply."""
    senders = {word: call for call in reversed(calls) for command in call.commands for word in command}
    return {senders[word] for call in calls for word in _words_in(call.operation.reply) if word in senders}


def _words_in(reply: object) -> Iterator[bytes]:
    if isinstance(reply, bytes):
        yield reply
    elif isinstance(reply, list):
        for each in reply:
            yield from _words_in(each)


class _State(NamedTuple):
    """What the first operations of an order have led to."""

    first: int
    """All answered calls before this one are in the order."""
    later: int
    """A bit for each one from there on that is in the order too."""
    assumed: int
    """A bit for each call of unknown fate that is in the order."""
    data: Data
    watching: frozenset[_Call]
    """The WATCH commands whose keys have not changed."""

    @property
    def length(self) -> int:
        return self.first + self.later.bit_count()

    def has(self, index: int) -> bool:
        return index < self.first or bool(self.later >> (index - self.first) & 1)


class _Search:
    """Looks for an order of the calls of one group of keys. It continues the longest order first."""

    def __init__(self, calls: list[_Call], scripts: Mapping[bytes, Script], clock_error_s: float) -> None:
        self._scripts = scripts
        self._clock_error_s = clock_error_s
        self._keys = sorted({key for call in calls for key in call.keys})
        calls = sorted(calls, key=lambda call: call.operation.invoked_s)
        self._answered = [call for call in calls if not call.operation.is_unknown]
        self._unknown = [call for call in calls if call.operation.is_unknown]
        traced = _traced(calls)
        self._costs = [TRACED_COST if call in traced else UNKNOWN_COST for call in self._unknown]
        self._previous: list[int] = []
        """For each answered call, the one before it from the same client, or -1."""
        last: dict[Hashable, int] = {}
        for index, call in enumerate(self._answered):
            self._previous.append(last.get(call.operation.client, -1))
            last[call.operation.client] = index
        self._visited: dict[Hashable, list[int]] = {}
        self._steps = 0

    def run(self, steps_max: int) -> Finding | None:
        steps_max += STEPS_PER_OPERATION * len(self._answered)
        longest = _State(0, 0, 0, {}, frozenset())
        ties = itertools.count(0, -1)
        queue = [(0, next(ties), 0, longest)]
        while queue and self._steps <= steps_max:
            cost, _, assumed_cost, state = heapq.heappop(queue)
            if state.first == len(self._answered):
                return None
            if state.length > longest.length:
                longest = state
            for further in () if assumed_cost else sorted(set(self._costs)):
                heapq.heappush(queue, (cost + further, next(ties), further, state))
            for following in self._after_unknown(state, assumed_cost) if assumed_cost else self._after_answered(state):
                if self._is_new(following):
                    heapq.heappush(queue, (cost if assumed_cost else cost - 1, next(ties), 0, following))
        return self._finding(longest, is_violation=not queue)

    def _is_new(self, state: _State) -> bool:
        """Remember a state. It is of no use if it was reached with only some of its assumptions."""
        identity = (state.first, state.later, frozenset(state.data.items()), state.watching)
        known = self._visited.setdefault(identity, [])
        if any(assumed & state.assumed == assumed for assumed in known):
            return False
        known.append(state.assumed)
        return True

    def _candidates(self, state: _State) -> tuple[list[int], float]:
        """Return the answered calls that can come next, and the time by which the next call has run."""
        found, latest_s = [], math.inf
        for index in range(state.first, len(self._answered)):
            operation = self._answered[index].operation
            if operation.invoked_s > latest_s:
                break
            if not state.has(index):
                latest_s = min(latest_s, operation.replied_s)
                if state.has(self._previous[index]):
                    found.append(index)
        return found, latest_s

    def _after_answered(self, state: _State) -> list[_State]:
        """Return the states after one more answered call, the most likely one last."""
        candidates, latest_s = self._candidates(state)
        found = []
        for index in sorted(candidates, key=lambda index: self._answered[index].operation.replied_s):
            call = self._answered[index]
            later = state.later | 1 << (index - state.first)
            complete = (~later & (later + 1)).bit_length() - 1
            for run in self._runs(state, call, latest_s):
                watching = _watching_after(state, call, run)
                following = _State(state.first + complete, later >> complete, state.assumed, run.data, watching)
                if not run.written and not call.is_watch and call.operation.reply is not UNTOLD:
                    # A read that fits here can be moved here in any order that works.
                    return [following]
                found.append(following)
        return found[::-1]

    def _after_unknown(self, state: _State, cost: int) -> Iterator[_State]:
        """Yield the states after one more call of unknown fate that has this cost."""
        _, latest_s = self._candidates(state)
        tried = set()
        for index, call in enumerate(self._unknown):
            if call.operation.invoked_s > latest_s:
                break
            # Of equal calls, the first one can do all that the others can.
            identity = (*map(tuple, call.commands), *call.watches)
            if self._costs[index] == cost and not state.assumed >> index & 1 and identity not in tried:
                tried.add(identity)
                for run in self._runs(state, call, latest_s):
                    watching = _watching_after(state, call, run)
                    yield _State(state.first, state.later, state.assumed | 1 << index, run.data, watching)

    def _runs(self, state: _State, call: _Call, latest_s: float) -> Iterator[Run]:
        """Yield the outcomes of a call that agree with its reply."""
        self._steps += 1
        operation = call.operation
        is_unknown = operation.is_unknown
        replies = [operation.reply] if operation.words else operation.reply
        if is_unknown:
            replies = [None] * len(call.commands)
        if not isinstance(replies, list) or len(replies) != len(call.commands):
            return
        if state.watching.issuperset(call.watches):
            replied_s = math.inf if is_unknown else operation.replied_s
            timing = Timing(operation.invoked_s, replied_s, latest_s, self._clock_error_s)
            for run in outcomes(state.data, call.commands, replies, timing=timing, scripts=self._scripts):
                if is_unknown or operation.reply is UNTOLD or matches(run.replies, replies):
                    yield run

    def _finding(self, longest: _State, *, is_violation: bool) -> Finding:
        candidates, latest_s = self._candidates(longest)
        before = [call for index, call in enumerate(self._answered) if longest.has(index)]
        unknown = [call for call in self._unknown if call.operation.invoked_s <= latest_s]
        lines = [
            f"the history of {b' '.join(self._keys[:SHOWN_MAX]).decode(errors='replace')} "
            + ("is not linearizable" if is_violation else f"was not decided in {self._steps} steps"),
            f"the longest order has {longest.length} of {len(self._answered)} operations, and leaves "
            + str({key: entry.value for key, entry in sorted(longest.data.items())})[:1000],
            *(f"  in it:   {call.operation}" for call in before[-SHOWN_MAX:]),
            *(f"  unknown: {call.operation}" for call in unknown[-SHOWN_MAX:]),
            *(f"  next:    {self._answered[index].operation}" for index in candidates[:SHOWN_MAX]),
        ]
        return Finding(self._keys, is_violation, "\n".join(lines))


def _watching_after(state: _State, call: _Call, run: Run) -> frozenset[_Call]:
    if not state.watching and not call.is_watch:
        return state.watching
    changed = {key for key in run.written if run.data.get(key) != state.data.get(key)}
    kept = {watch for watch in state.watching if watch.keys.isdisjoint(changed) and watch not in call.watches}
    return frozenset(kept | {call} if call.is_watch else kept)
