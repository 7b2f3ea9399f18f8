"""The decorators that add commands to the table."""

from __future__ import annotations

import functools
from collections.abc import Callable
from functools import partial
from typing import TypedDict, Unpack

from respkv.engine.context import Handler, Request
from respkv.engine.plans.cross_partition import run_across
from respkv.engine.plans.quorum_read import run_on_records, run_without_keys
from respkv.engine.plans.script import run_without_leader
from respkv.engine.spec import BOTH, FIRST, Access, Command, KeyPositions, Where, WhereOf
from respkv.engine.syntax import arguments_of, key_positions, usage_of, words_count
from respkv.engine.table import COMMANDS, INTERNAL, TABLE, find_shown, text_of
from respkv.engine.uses import counting_hits
from respkv.formats import Feature
from respkv.keyspace.keyspace import Keyspace, Run
from respkv.leader.notifications import CLASS_OF, NO_EVENT, KeyEvents
from respkv.resp.writer import OK, array, simple
from respkv.transport.steps import Steps, Write

FLAGS = frozenset({
    "admin", "allow_busy", "blocking", "denyoom", "fast", "loading", "movablekeys", "no_async_loading", "no_auth",
    "no_mandatory_keys", "no_multi", "noscript", "pubsub", "readonly", "skip_monitor", "skip_slowlog", "stale", "write",
})  # fmt: skip
GROUPS = frozenset({
    "bf", "bitmap", "cluster", "connection", "generic", "geo", "hash", "hyperloglog", "json", "list", "pubsub",
    "scripting", "search", "server", "set", "sorted-set", "stream", "string", "transactions",
})  # fmt: skip
"""A command's ACL categories follow from its flags and its group, so a misspelt one would change who may run it."""


class Facts(TypedDict, total=False):
    """What only some commands declare. `Command` explains each."""

    needs: Feature
    is_new: Callable[[list[bytes]], bool]
    immediate: bool
    waits: bool
    in_script: Run
    further_keys: Callable[[Keyspace, list[bytes]], list[bytes]]
    load_script: Callable[[Keyspace, list[bytes]], None]
    secrets: Callable[[list[bytes]], slice]
    audited: bool | Callable[[list[bytes]], list[bytes]]
    key_flags: str
    key_flags_of: Callable[[list[bytes]], str]
    categories: str
    tips: str
    instead: str
    channels: KeyPositions
    writes: bool
    reads: bool
    may_replicate: bool
    shows_values: bool
    needs_leader: bool
    shows_order: bool
    lists_keys: bool
    covers_cluster: bool
    splits: bool
    has_slices: bool
    returns_map: bool
    subscribes: bool
    for_subscribers: bool
    has_patterns: bool
    only_takes: bool
    keeps_caching: bool
    runs_queued: bool
    selects: bool
    uses_selected: bool
    uses_all: bool
    names_databases: Callable[[list[bytes]], list[bytes]]
    unsupported: bool


def _events_of(name: str, event: str | KeyEvents | None) -> KeyEvents:
    """Raises ValueError if an event has no class, because nobody could subscribe to it."""
    events = event if isinstance(event, KeyEvents) else KeyEvents(event or NO_EVENT)
    if isinstance(events.names, str) and not CLASS_OF.keys() >= set(events.names.replace(",", " ").split()):
        raise ValueError(f"{name} has the event '{events.names}', which is not in `notifications.CLASS_OF`")
    return events


def _after_switch(feature: Feature, handler: Handler) -> Handler:
    """Return a handler that first has the cluster switch to the format of a feature, if it uses an earlier one."""

    def switch_and_handle(request: Request) -> Steps:
        yield from request.context.upgrades.require(feature)
        result = handler(request)
        if isinstance(result, Write):
            yield result
            return OK
        if result is None or isinstance(result, bytes):
            return result or b""
        return (yield from result)

    @functools.wraps(handler)
    def handle(request: Request) -> bytes | Steps | Write | None:
        return handler(request) if request.context.upgrades.has(feature) else switch_and_handle(request)

    return handle


def _checked(feature: Feature, run: Run) -> Run:
    """Wrap a command so that it checks `feature` when it runs on its leader, in a script or in a transaction."""

    @functools.wraps(run)
    def check_and_run(db: Keyspace, words: list[bytes]) -> bytes:
        db.features.check(feature)
        return run(db, words)

    return check_and_run


def command[AnyHandler: Handler](
    syntax: str,
    *,
    arity: int = 0,
    flags: str = "",
    keys: KeyPositions | None = None,
    group: str = "",
    since: str = "1.0.0",
    where: Where | WhereOf = Where.HERE,
    access: Access | None = None,
    event: str | KeyEvents | None = None,
    **facts: Unpack[Facts],
) -> Callable[[AnyHandler], AnyHandler]:
    """Add a handler to the table. Its docstring describes the command: the first line is the summary (see `text_of`).

    `syntax` is the name with the arguments (see `syntax`). A name like "CONFIG|SET" makes a subcommand. `arity` is for
    commands that accept other words, too. Subcommands have the `group` of their container. `flags` are shown by
    COMMAND. `keys` is for commands whose syntax does not tell where their keys are. See `Command` for the other
    arguments.

    A command that writes keys has to name its `access` and its `event`, which may be NO_EVENT. Raises TypeError if not.
    """
    name, _, arguments = syntax.partition(" ")
    container_name, bar, subname = name.partition("|")
    parsed = arguments_of(arguments)
    least, is_open = words_count(parsed)
    names_count = 1 + len(bar)
    words = names_count + least
    positions = keys or key_positions(parsed, names_count)
    movable = ["movablekeys"] if positions.count_at or positions.find_places else []
    if unknown := (set(flags.split()) - FLAGS) | (set(group.split()) - GROUPS):
        raise ValueError(f"{name} has an unknown flag or group: {' '.join(sorted(unknown))}")
    if "write" in flags.split() and positions and (access is None or event is None):
        raise TypeError(f"{name} writes keys, so it has to declare `access` and `event`")
    events = None if group == "scripting" else _events_of(name, event)

    def add(handler: AnyHandler) -> AnyHandler:
        entry = Command(
            name=name,
            arity=arity or (-words if is_open else words),
            flags=frozenset(flags.split() + movable),
            keys=positions,
            group=group or COMMANDS[container_name].group,
            handler=_after_switch(facts["needs"], handler) if "needs" in facts else handler,
            where=where,
            syntax=arguments,
            since=since,
            access=access,
            events=events,
            **facts,
        )
        if bar:
            COMMANDS[container_name].subcommands[subname.encode()] = entry
            return handler
        assert name not in COMMANDS
        COMMANDS[name] = entry
        TABLE[name.encode()] = TABLE[name.lower().encode()] = entry
        return handler

    return add


Across = Callable[["Request", Command], "bytes | Steps"]
"""Runs a command whose keys are in several partitions."""


def key_command[AnyRun: Run](
    syntax: str,
    *,
    flags: str,
    keys: KeyPositions | None = None,
    group: str = "",
    since: str = "1.0.0",
    where: Where | WhereOf = Where.LEADER,
    across: Across = run_across,
    access: Access | None = None,
    event: str | KeyEvents | None = None,
    **facts: Unpack[Facts],
) -> Callable[[AnyRun], AnyRun]:
    """Add a function that runs on the leader of its keys (see `keyspace.keyspace`).

    `across` runs it if there is no single leader.
    """
    name = syntax.partition(" ")[0]
    if across not in {run_without_keys, run_without_leader} and {"write", "readonly"}.isdisjoint(flags.split()):
        raise ValueError(f"{name} needs the flag write or readonly")

    def add(run: AnyRun) -> AnyRun:
        def handler(request: Request) -> bytes | Steps:
            return across(request, COMMANDS[name])

        add_handler = command(
            syntax, flags=flags, keys=keys, group=group, since=since, where=where, access=access, event=event, **facts
        )
        add_handler(functools.update_wrapper(handler, run))
        return at_leader(name)(run)

    return add


def write_command[AnyRun: Run](
    syntax: str,
    *,
    flags: str,
    access: Access,
    event: str | KeyEvents,
    keys: KeyPositions | None = None,
    group: str = "",
    since: str = "1.0.0",
    where: Where | WhereOf = Where.LEADER,
    across: Across = run_across,
    **facts: Unpack[Facts],
) -> Callable[[AnyRun], AnyRun]:
    """Add a function that changes keys on their leader.

    `access` is BOTH if its reply shows what a key held. `event` is the name of its keyspace event, or NO_EVENT.
    """
    if "write" not in flags.split():
        raise ValueError(f"{syntax.partition(' ')[0]} needs the flag write")
    return key_command(
        syntax,
        flags=flags,
        access=access,
        event=event,
        keys=keys,
        group=group,
        since=since,
        where=where,
        across=across,
        **facts,
    )


keyless_command = partial(key_command, where=Where.HERE, across=run_without_keys)
"""Add a function that needs no keys. It may be a part of a script or a transaction."""
read_command = partial(key_command, where=Where.HERE, across=run_on_records)
"""Add a function that only reads. It runs on the leader of its keys if it is a part of a script or a transaction."""


def internal[AnyRun: Run](
    name: bytes,
    *,
    keys: KeyPositions = FIRST,
    flags: str = "write",
    where: Where = Where.LEADER,
    event: KeyEvents | None = None,
) -> Callable[[AnyRun], AnyRun]:
    """Add a function that runs on the leader of its keys for another node."""

    def unreachable(request: Request) -> bytes:
        raise AssertionError(request.words)

    def add(run: AnyRun) -> AnyRun:
        INTERNAL[name] = Command(
            name.decode(),
            arity=-2,
            flags=frozenset((flags,)),
            keys=keys,
            group="internal",
            handler=unreachable,
            where=where,
            run=run,
            events=event,
        )
        return run

    return add


def at_leader[AnyRun: Run](name: str) -> Callable[[AnyRun], AnyRun]:
    """Add what a command does on the leader of its keys.

    Its handler is for calls that need no leader, or for several of them.
    """

    def add(run: AnyRun) -> AnyRun:
        entry = find_shown(name.encode())
        assert entry is not None
        entry.run = counting_hits(entry, run if entry.needs is None else _checked(entry.needs, run))
        entry.in_script = entry.in_script and counting_hits(entry, entry.in_script)
        if entry.where is Where.LEADER and entry.keys == FIRST:
            entry.quick = entry.run
            entry.reads_any_copy = "readonly" in entry.flags and not entry.needs_leader
        return run

    return add


def container(name: str, *, group: str = "server", since: str, **facts: Unpack[Facts]) -> None:
    """Add a command that has only subcommands, and its subcommand HELP."""

    def unreachable(request: Request) -> bytes:
        raise AssertionError(request.words)

    unreachable.__doc__ = f"Does nothing without a subcommand. {name} HELP lists them."
    command(name, arity=-2, group=group, since=since, **facts)(unreachable)
    help_subcommand(name)


def help_subcommand(name: str, *, categories: str = "") -> None:
    """Add a subcommand HELP, which shows the syntax and the docstring of each subcommand."""

    @command(f"{name}|HELP", flags="loading stale", since="5.0.0", categories=categories)
    def show_help(_: Request) -> bytes:
        """Shows this list of subcommands, each with its arguments and what it does."""
        lines = [f"{name} takes one of these subcommands:"]
        for subname, entry in COMMANDS[name].subcommands.items():
            lines.append(f"{subname.decode()} {usage_of(entry.syntax)}".rstrip())
            lines += [f"    {line}" for line in text_of(entry).splitlines() if line]
        return array([simple(line) for line in lines])


def script_command[AnyRun: Run](syntax: str, *, since: str, **facts: Unpack[Facts]) -> Callable[[AnyRun], AnyRun]:
    """Add a command that runs a script. Those whose names end with _RO may not write."""
    name = syntax.partition(" ")[0]
    writes = facts["writes"] = not name.endswith("_RO")
    flags = "noscript stale skip_monitor no_mandatory_keys" + " readonly" * (not writes)

    def add(run: AnyRun) -> AnyRun:
        key_command(
            syntax,
            flags=flags,
            group="scripting",
            since=since,
            across=run_without_leader,
            access=BOTH if writes else None,
            **facts,
        )(run)
        COMMANDS[name].quick = COMMANDS[name].run
        return run

    return add
