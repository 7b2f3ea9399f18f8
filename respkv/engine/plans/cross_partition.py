"""Run commands whose keys are in several partitions.

`exclusively` runs commands that were given the same key one after the other.
`run_across` fetches the keys from their leaders, runs the command here on the copies, and writes what it has changed.
It suits commands that read whole values. Sets that it only reads need not travel (see `own_copies` and `excerpts`).
`move_across` moves a single element.

Rule 1: A command that writes *reserves* (locks, with a timeout) its first key, which is the source of RENAME and LMOVE.
No other command changes it meanwhile, but several commands may move different elements of the same key.
Rule 2: Everything is written before anything is removed. If a node fails in between, there are two copies of an
element, never none.
Rule 3: A command that has reserved a key does not wait for other reservations. So no two commands wait for each other.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from respkv.coordinator.refusals import in_part, may_have_effect, promises_all_or_none
from respkv.coordinator.rpc import TIMED_OUT
from respkv.databases import prefix_of
from respkv.datatypes.collection import Collection
from respkv.engine.plans.excerpts import Fetched, fetch_needed, store_result
from respkv.engine.plans.own_copies import (
    are_confirmed,
    destination_of,
    find_copies,
    first_forms,
    later_identities,
    only_read,
)
from respkv.engine.plans.scratch import Scratch, check_words, shared_scratch
from respkv.engine.uses import looked_up
from respkv.errors import ClientError, Outcome, QuorumTimeoutError, error_from
from respkv.keyspace.keyspace import Run
from respkv.keyspace.limits import IN_PARTS, TOO_LARGE, too_large
from respkv.leader.internal_names import FETCH, IDENTITY, INSIDE, MOVE, NOTHING, PUT, RELEASE, REMOVE, RESERVE, TAKE
from respkv.resp.budget import Budget
from respkv.resp.replies import blobs_in
from respkv.resp.writer import OK, ZERO, bulk
from respkv.transport.steps import Lead, Pause, Step, Steps
from respkv.versions.records import is_collection, is_visible

if TYPE_CHECKING:
    from respkv.engine.context import Request
    from respkv.engine.spec import Command

RESERVED_TIMEOUTS: Final = 5
"""How long a reservation lasts at most, as a multiple of `request-timeout`. Two more commands follow, which take twice
that each."""
UNCOUNTED_KEYS_MAX: Final = 2
"""The copies of this many keys need no budget, so that RENAME and COPY work on any key that fits in memory."""


def run_across(request: Request, command: Command) -> Steps:
    """Run a command on copies of its keys."""
    fetched, keys = Fetched(), command.keys.of(request.words)
    sources = list(dict.fromkeys(only_read(command, keys)))
    forms = first_forms(request.context, command, sources)
    fetching = {key: _fetching(command, key, forms.get(key, [])) for key in keys}
    if not command.is_write:
        yield from _run_fetches(request, command, fetched, fetching)
        _count_hits(request, command, fetched)
        reply, _ = yield from _run_on_copies(request, command, fetched, keys=keys, sources=sources)
        return reply
    if not keys:
        # The number of keys is wrong.
        check_words(request, command)
    first, token = keys[0], new_token(request)
    try:
        fetching[first] = [*reserving(request, first, token), FETCH, first, *forms.get(first, [])]
        yield from _run_fetches(request, command, fetched, fetching)
        _count_hits(request, command, fetched)
        while True:
            reply, scratch = yield from _run_on_copies(request, command, fetched, keys=keys, sources=sources)
            _check_room(request, command, scratch)
            changes = scratch.take_changes()
            scratch.drop_collections()
            created = yield from _write_back(changes, fetched.records, scratch.db.now_ms)
            if created is None:
                request.context.notifications.publish(scratch.db.events)
                return reply
            yield from _fetch(request, command, fetched, {created: []})
    finally:
        release(request, first, token)


def _count_hits(request: Request, command: Command, fetched: Fetched) -> None:
    found = [is_visible(fetched.records[key], request.now_ms) for key in looked_up(command, request.words)]
    request.context.coordinator.statistics.keys.add_reads(len(found), hits_count=sum(found))


def _run_on_copies(
    request: Request, command: Command, fetched: Fetched, *, keys: list[bytes], sources: list[bytes]
) -> Generator[Step, Any, tuple[bytes, Scratch]]:
    """Run a command after the first FETCH of its keys, and fetch what it still lacks. It only reads the `sources`.

    SORT names further keys only while it runs, so then it is run again.
    """
    while True:
        copies, wanted = yield from find_copies(request.context, fetched.records, sources)
        if not wanted:
            later = later_identities(copies, fetched.records)
            reply, scratch, missing = _run_once(request, command, fetched, keys=keys, sources=sources, own=copies)
            if missing:
                yield from _fetch(request, command, fetched, {key: [] for key in missing})
                continue
            if not later or (yield from _confirm(request, command, later)):
                return reply, scratch
            wanted = list(later)
        fetch = partial(_fetch, request, command, fetched)
        yield from fetch_needed(request, command, fetched, wanted=wanted, sources=sources, fetch=fetch)


def _run_once(
    request: Request,
    command: Command,
    fetched: Fetched,
    *,
    keys: list[bytes],
    sources: list[bytes],
    own: dict[bytes, Collection],
) -> tuple[bytes, Scratch, list[bytes]]:
    """Return the reply, the keyspace, and further keys that the command has used. If there are any, it must run again.

    The `sources` are only read, so they are not merged into the keyspace.
    """
    assert command.run is not None
    records, borrowed = fetched.records, dict(own)
    for key in sources:
        if key not in own and is_collection(records[key]):
            borrowed[key] = fetched.open(key)
    others = {key: b"" if key in borrowed else record for key, record in records.items()}
    is_limited = _is_too_large_to_fetch(request, borrowed, own=own, keys_count=len(records))
    if sources and not command.is_write and not is_limited:
        scratch = shared_scratch(request)
        return scratch.read_borrowed(request, command, others, borrowed), scratch, []
    scratch = Scratch(request, others)
    for key, collection in borrowed.items():
        scratch.db.borrow(key, collection)
    if is_limited:
        scratch.db.limit_copies()
    run: Run = command.run
    if fetched.result is not None:
        run = partial(store_result, destination_of(command, keys), fetched.result)
    missing: set[bytes] = set()
    scratch.db.begin(None, resp=request.resp, missing=missing)
    try:
        reply = scratch.db.call(run, request.words, keys)
    except ClientError:
        if missing <= records.keys():
            raise
    else:
        if missing <= records.keys():
            scratch.db.end()
            return reply, scratch, []
    # The order of a set differs between processes, and a simulation must not.
    return b"", scratch, sorted(missing.difference(records))


def _confirm(request: Request, command: Command, identities: dict[bytes, bytes]) -> Generator[Step, Any, bool]:
    """Wait until the writes of some own copies have their quorum. Returns False if a leader lacks any of them."""
    fetched = Fetched()
    yield from _fetch(request, command, fetched, {key: [IDENTITY] for key in identities})
    return are_confirmed(identities, fetched.records)


def _is_too_large_to_fetch(
    request: Request, borrowed: dict[bytes, Collection], *, own: dict[bytes, Collection], keys_count: int
) -> bool:
    """Return whether the `own` copies could not have been fetched. The command then has the limits of a leader."""
    leading = request.context.executor.keyspace
    if not all(map(leading.fits_whole, own)):
        return True
    if not own or keys_count <= UNCOUNTED_KEYS_MAX:
        return False
    return sum([collection.packed_bytes() for collection in borrowed.values()]) > leading.limits.budget_bytes()


def _fetching(command: Command, key: bytes, form: list[bytes]) -> list[bytes]:
    """Return the words that fetch a key. A command that writes has reserved one, and does not wait for reservations."""
    return [INSIDE, key, FETCH, key, *form] if command.is_write else [FETCH, key, *form]


def _fetch(
    request: Request, command: Command, fetched: Fetched, forms: dict[bytes, list[bytes]]
) -> Generator[Step, Any]:
    """Fetch some keys, each with its further words for FETCH, in place of what was fetched of them before."""
    for key in forms:
        fetched.forget(key)
    yield from _run_fetches(request, command, fetched, {key: _fetching(command, key, forms[key]) for key in forms})


def _run_fetches(
    request: Request, command: Command, fetched: Fetched, commands: dict[bytes, list[bytes]]
) -> Generator[Step, Any]:
    """Run the internal command for each key of `command`, and add its reply to `fetched`."""
    records = fetched.records
    budget = None
    if commands and len(records) + len(commands) > UNCOUNTED_KEYS_MAX:
        budget = request.context.limits.budget()
        budget.spend(sum(map(len, records.values())))
    try:
        replies = yield from lead_or_raise(list(commands.values()), budget=budget)
    except ClientError as error:
        if str(error).startswith(TOO_LARGE):
            raise _too_large_to_copy(command, [*records, *commands]) from None
        raise
    for key, reply in zip(commands, replies, strict=True):
        fetched.take(key, reply)


def _too_large_to_copy(command: Command, keys: list[bytes]) -> ClientError:
    """Return the error for a command of which one key does not fit in memory, with the remedies that can apply."""
    remedies = [command.instead or IN_PARTS]
    if command.is_write:
        remedies.append("If the large key is a destination that you want to overwrite, DEL that key first")
    if command.further_keys is None and len({prefix_of(key) for key in keys}) == 1:
        remedies.append("Keys with the same {hash tag} have one leader, which needs no such copies")
    return too_large(". ".join(remedies), reason=", because it fetches each of its keys from its leader")


def _check_room(request: Request, command: Command, scratch: Scratch) -> None:
    """Refuse a command that has made a large collection while those fill the memory of this node.

    The leader cannot decide that, because it does not know whether a record is added or only renamed.
    """
    elements = request.context.store.elements
    changed = scratch.db.collections.values()
    if elements.is_full and "denyoom" in command.flags and any(collection.is_divided() for collection in changed):
        raise elements.why_full()


def _write_back(
    changes: dict[bytes, bytes | None], records: dict[bytes, bytes], now_ms: int
) -> Generator[Step, Any, bytes | None]:
    """Write what a command has changed. This uses up `changes`.

    If another client has created one of these keys meanwhile, stop and return that key.
    """
    written = {key: record for key, record in changes.items() if record is not None}
    existed = {key: b"1" if is_visible(records.get(key, b""), now_ms) else b"0" for key in written}
    replies = yield from lead_or_raise([[INSIDE, key, PUT, key, written[key], existed[key]] for key in written])
    if ZERO in replies:
        return list(written)[replies.index(ZERO)]
    removed = [key for key in changes if key not in written]
    # The written records may be long, and so may those that are sent next.
    changes.clear()
    written.clear()
    yield from lead_or_raise([[INSIDE, key, REMOVE, key, records[key]] for key in removed])
    return None


def move_across(request: Request, *, look: list[bytes], give: Callable[[bytes], list[bytes]]) -> Steps:
    """Move an element.

    `look` finds it in the source. Its reply is (name, version, value), and `give` adds the value to the destination.
    """
    token = new_token(request)
    (found,) = yield Lead([[*reserving(request, look[1], token, name=MOVE), *look]], request.resp)
    return (yield from finish_move(request, found, look=look, token=token, give=give))


def finish_move(
    request: Request, found: bytes, *, look: list[bytes], token: bytes, give: Callable[[bytes], list[bytes]]
) -> Steps:
    """Add an element to its destination, then remove it from its source, which is reserved. Returns the value."""
    if found in NOTHING:
        return found
    _, source, place = look
    try:
        raise_error(found)
        name, version, value = blobs_in(found)
        words = give(value)
        yield from lead_or_raise([[INSIDE, words[1], *words]])
        yield from lead_or_raise([[RELEASE, source, token, TAKE, source, name, version, place]])
    except ClientError:
        # Also after a timeout of the first command: the leader may have reserved the source.
        release(request, source, token)
        raise
    return bulk(value)


def exclusively(request: Request, key: bytes, steps: Steps) -> Steps:
    """Run steps while no others run that were given the same key: those of EXEC after WATCH, and of MSETNX.

    What is reserved is an invented key, because the steps run commands that use the key itself.
    """
    name, token = prefix_of(key) + b"\0exclusive\0" + key, new_token(request)
    try:
        (reply,) = yield Lead([reserving(request, name, token)])
        if reply == TIMED_OUT:
            raise QuorumTimeoutError("the leader of a key did not answer in time", outcome=Outcome.NOTHING_DONE)
        raise_error(reply)
        return (yield from steps)
    finally:
        # Also after a timeout: the leader may have reserved it, or may still do so.
        release(request, name, token)


def new_token(request: Request) -> bytes:
    return b"%b-%d" % (request.context.me.encode(), request.context.turn.next_sequence())


def reserving(request: Request, key: bytes, token: bytes, *, name: bytes = RESERVE) -> list[bytes]:
    """Return the words that reserve a key, or an element of it (MOVE), if the command behind them finds something."""
    return [name, key, token, b"%d" % int(RESERVED_TIMEOUTS * 1000 * request.context.coordinator.request_timeout_s)]


def release(request: Request, key: bytes, token: bytes) -> None:
    """End a reservation or a wait, without waiting for the reply."""
    request.context.operations.lead([RELEASE, key, token], None, partial(_on_released, request, key, token), 2)


def _on_released(request: Request, key: bytes, token: bytes, reply: bytes) -> None:
    if reply.startswith(b"-"):
        request.context.operations.start(_release_again(request, key, token))


def _release_again(request: Request, key: bytes, token: bytes) -> Steps:
    """Repeat a release until the leader has answered, or the reservation has timed out."""
    turn, timeout_s = request.context.turn, request.context.coordinator.request_timeout_s
    deadline = turn.now + RESERVED_TIMEOUTS * timeout_s
    while turn.now < deadline:
        yield Pause(turn.now + timeout_s / 10)
        (reply,) = yield Lead([[RELEASE, key, token]])
        if not reply.startswith(b"-"):
            break
    return b""


def lead_or_raise(
    commands: list[list[bytes]], resp: int = 2, *, budget: Budget | None = None
) -> Generator[Step, Any, list[bytes]]:
    """Run commands on the leaders of their keys, and return the replies. Raises the first error among them."""
    replies: list[bytes] = yield Lead(commands, resp, None if budget is None else budget.keep)
    for reply in replies:
        raise_error(reply)
    return replies


def raise_error(reply: bytes) -> None:
    if reply.startswith(b"-"):
        raise error_from(reply)


def joined(replies: list[bytes]) -> bytes:
    """Join the replies to the parts of a command to +OK, a sum or an error.

    Most errors say that nothing was done. So the reply is such an error only if all parts were refused.
    """
    failures = [reply for reply in replies if reply.startswith(b"-")]
    if not failures:
        if replies[0] == OK:
            return OK
        if not all(reply[1:-2].isdigit() and len(reply) < 24 for reply in replies):
            return QuorumTimeoutError("a leader gave an unknown answer", outcome=Outcome.MAY_HAVE_TAKEN_EFFECT).reply()
        return b":%d\r\n" % sum(int(reply[1:-2]) for reply in replies)
    refusals = [reply for reply in failures if not may_have_effect(reply)]
    if len(refusals) == len(replies):
        return refusals[0]
    if refusals:
        return in_part(refusals[0])
    return in_part(failures[0]) if len(replies) > 1 and promises_all_or_none(failures[0]) else failures[0]
