"""MULTI, EXEC, DISCARD and WATCH. See `engine.plans.transaction` for how the commands run."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from respkv.databases import database_of, is_linearizable, is_sharded, prefix_of
from respkv.engine.context import Context, Request
from respkv.engine.declare import command
from respkv.engine.monitor import show
from respkv.engine.plans.cross_partition import exclusively, lead_or_raise
from respkv.engine.plans.quorum_read import heading
from respkv.engine.plans.transaction import (
    Watched,
    execute_apart,
    execute_as_one_step,
    execute_unless_changed,
    has_write,
    keys_of_one_step,
    watched_in,
    with_stored_names,
)
from respkv.engine.spec import EITHER, Queued
from respkv.errors import ClientError, TransactionAbortedError
from respkv.leader.internal_names import APART, VERSIONS
from respkv.resp.replies import blobs_in
from respkv.resp.writer import EMPTY_ARRAY, OK, null_array
from respkv.transport.steps import Read, Steps

_FLAGS = "noscript loading stale fast allow_busy"
_NOT_ONE_SLOT = (
    ": a transaction in a linearizable database 0 runs as one step on the leader of one slot. So it has to name a key, "
    "all its keys need the same {hash tag}, and it cannot use other databases, listings, FLUSHDB, indexes, or commands "
    "about the node or the connection"
)
_NOT_ONE_STEP = (
    ": a transaction in a linearizable database runs as one step on its leader, "
    "so it cannot use other databases, FLUSHDB, indexes, or commands about the node or the connection"
)


@command("MULTI", flags=_FLAGS, group="transactions", since="1.2.0", immediate=True, keeps_caching=True)
def multi(request: Request) -> bytes:
    """Queues the following commands of this connection instead of running them, until EXEC or DISCARD."""
    client = request.connection
    if client.transaction is not None:
        raise ClientError("MULTI calls can not be nested")
    client.begin_transaction()
    return OK


@command(
    "EXEC",
    flags="noscript loading stale skip_slowlog",
    group="transactions",
    since="1.2.0",
    immediate=True,
    reads=True,
    keeps_caching=True,
    runs_queued=True,
)
def exec_(request: Request) -> bytes | Steps:
    """Runs what was queued since MULTI and lists the replies, or replies nil if a watched key has changed."""
    client = request.connection
    queued, watched, has_failed = client.transaction, client.watched, client.transaction_failed
    if queued is None:
        raise ClientError("EXEC without MULTI")
    client.end_transaction()
    if has_failed:
        raise TransactionAbortedError
    named = with_stored_names(request.context, client.prefix, queued)
    if client.tracking is not None:
        tracking = request.context.tracking
        for entry, words in named:
            tracking.follow(client, entry.keys.of(words), reads=entry.is_tracked, writes=entry.is_write)
        tracking.end_exception(client)
    keys = keys_of_one_step(request.context, client.prefix, named, watched)
    if not keys and any(prefix_of(key) != request.context.prefix_for(database_of(key)) for key in watched):
        return null_array(request.resp)  # The consistency has changed since WATCH, and with it the key's stored name.
    if not keys and (any(map(is_sharded, watched)) or _uses_shards(request.context, client.prefix, named)):
        raise TransactionAbortedError(_NOT_ONE_SLOT)
    if not keys and _has_linearizable_key(named, watched):
        raise TransactionAbortedError(_NOT_ONE_STEP)
    if keys or watched:
        request.quorum = request.context.quorum_of(client, is_write=has_write(queued))
    if keys:
        if request.context.monitors:
            for entry, words in queued:
                show(request.context, client, entry, words)
        return _or_apart(execute_as_one_step(request, named, watched, keys), request, queued, watched)
    return _apart(request, queued, watched) if queued or watched else EMPTY_ARRAY


def _uses_shards(context: Context, prefix: bytes, queued: Queued) -> bool:
    """Return whether a command names a key in shards, or is a script there. `prefix` holds until the first SELECT."""
    for entry, words in queued if context.cluster.ring.shards else ():
        if entry.selects:
            with suppress(ClientError):
                prefix = context.prefix_for(context.parse_database(words[1]))
        elif is_sharded(prefix) and entry.keys and entry.group != "pubsub":
            return True
    return False


def _has_linearizable_key(named: Queued, watched: Mapping[bytes, Watched]) -> bool:
    return any(map(is_linearizable, [*watched, *[key for entry, words in named for key in entry.keys.of(words)]]))


def _or_apart(steps: Steps, request: Request, queued: Queued, watched: Mapping[bytes, Watched]) -> Steps:
    reply = yield from steps
    if reply == APART and is_linearizable(request.prefix):
        raise TransactionAbortedError(": it lists keys that the leader cannot list in one step")
    return (yield from _apart(request, queued, watched)) if reply == APART else reply


def _apart(request: Request, queued: Queued, watched: Mapping[bytes, Watched]) -> Steps:
    if not watched:
        return execute_apart(request, queued)
    steps = execute_unless_changed(request, queued, watched)
    return exclusively(request, min(watched), steps) if has_write(queued) else steps


@command("DISCARD", flags=_FLAGS, group="transactions", since="2.0.0", immediate=True, waits=True)
def discard(request: Request) -> bytes:
    """Throws away what was queued since MULTI, and ends all watches."""
    client = request.connection
    if client.transaction is None:
        raise ClientError("DISCARD without MULTI")
    client.end_transaction()
    return OK


@command("WATCH key ...", flags=_FLAGS, group="transactions", since="2.2.0", immediate=True, access=EITHER, reads=True)
def watch(request: Request) -> Steps:
    """Makes the next EXEC of this connection run nothing if one of these keys changes before it."""
    client = request.connection
    if client.transaction is not None:
        raise ClientError("WATCH inside MULTI is not allowed")
    keys = list(dict.fromkeys(request.words[1:]))
    if is_linearizable(keys[0]):
        (reply,) = yield from lead_or_raise([[VERSIONS, b"%d" % len(keys), *keys]])
        versions = [(each[1:], each[:1] == b"1") for each in blobs_in(reply)]
    else:
        found = yield Read(keys, keep=heading)
        versions = [watched_in(key, record, request) for key, record in zip(keys, found, strict=True)]
    for key, version in zip(keys, versions, strict=True):
        # If a key is watched twice, the version of the first WATCH counts.
        client.watched.setdefault(key, version)
    return OK


@command("UNWATCH", flags=_FLAGS, group="transactions", since="2.2.0", waits=True)
def unwatch(request: Request) -> bytes:
    """Ends all watches of this connection, so that its next EXEC no longer depends on those keys."""
    request.connection.watched.clear()
    return OK
