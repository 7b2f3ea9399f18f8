"""The table of commands. COMMAND, the dispatcher and the documentation are made from it."""

from __future__ import annotations

import ast
import functools
import inspect
import pkgutil
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final, TypeVar

from respkv.engine.plans.cross_partition import run_across
from respkv.engine.spec import FIRST, Command, Handler, KeyPositions, Where, WhereOf
from respkv.engine.syntax import arguments_of, key_positions, usage_of, words_count
from respkv.errors import ClientError, as_text
from respkv.leader.keyspace import Run
from respkv.resp.writer import array, simple
from respkv.transport.steps import Steps

if TYPE_CHECKING:
    from respkv.engine.context import Request

REDIS_VERSION = "7.2.4"
"""The Redis version whose syntax and replies respkv follows, reported to clients that ask."""

NAME_SHOWN_MAX: Final = 128
ARGUMENTS_SHOWN_BYTES_MAX: Final = 128

AnyHandler = TypeVar("AnyHandler", bound=Handler)
AnyRun = TypeVar("AnyRun", bound=Run)

TABLE: dict[bytes, Command] = {}
"""Commands by name, in capitals and in small letters. Subcommands are inside their container."""

INTERNAL: dict[bytes, Command] = {}
"""Commands on keys that only nodes send to each other."""

COMMANDS: dict[str, Command] = {}


def command(
    syntax: str,
    *,
    arity: int = 0,
    flags: str = "",
    keys: KeyPositions | None = None,
    group: str = "",
    since: str = "1.0.0",
    where: Where | WhereOf = Where.HERE,
    immediate: bool = False,
    waits: bool = False,
) -> Callable[[AnyHandler], AnyHandler]:
    """Add a handler to the table. Its docstring describes the command: the first line is the summary (see `text_of`).

    `syntax` is the name with the arguments (see `syntax`). A name like "CONFIG|SET" makes a subcommand. `arity` is for commands that accept
    other words, too. Subcommands have the `group` of their container. `flags` are shown by COMMAND. `keys`
    is for commands whose syntax does not tell where their keys are. See `Command` for the other arguments.
    """
    name, _, arguments = syntax.partition(" ")
    container_name, bar, subname = name.partition("|")
    parsed = arguments_of(arguments)
    least, is_open = words_count(parsed)
    names_count = 1 + len(bar)
    words = names_count + least
    positions = keys or key_positions(parsed, names_count)
    movable = ["movablekeys"] if positions.count_at or positions.find else []

    def add(handler: AnyHandler) -> AnyHandler:
        entry = Command(
            name=name,
            arity=arity or (-words if is_open else words),
            flags=frozenset(flags.split() + movable),
            keys=positions,
            group=group or COMMANDS[container_name].group,
            handler=handler,
            where=where,
            syntax=arguments,
            since=since,
            immediate=immediate,
            waits=waits,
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


def key_command(
    syntax: str,
    *,
    flags: str,
    keys: KeyPositions | None = None,
    group: str = "",
    since: str = "1.0.0",
    where: Where | WhereOf = Where.LEADER,
    across: Across = run_across,
    script_check: Callable[[list[bytes]], None] | None = None,
) -> Callable[[AnyRun], AnyRun]:
    """Add a function that runs on the leader of its keys (see `leader.keyspace`). `across` runs it if there is no single leader."""
    name = syntax.partition(" ")[0]

    def add(run: AnyRun) -> AnyRun:
        def handler(request: Request) -> bytes | Steps:
            return across(request, COMMANDS[name])

        add_handler = command(syntax, flags=flags, keys=keys, group=group, since=since, where=where)
        add_handler(functools.update_wrapper(handler, run))
        entry = find_shown(name.encode())
        assert entry is not None
        entry.script_check = script_check
        return at_leader(name)(run)

    return add


def internal(name: bytes, *, keys: KeyPositions = FIRST, flags: str = "write", where: Where = Where.LEADER) -> Callable[[AnyRun], AnyRun]:
    """Add a function that runs on the leader of its keys for another node."""

    def unreachable(request: Request) -> bytes:
        raise AssertionError(request.args)

    def add(run: AnyRun) -> AnyRun:
        INTERNAL[name] = Command(
            name.decode(), arity=-2, flags=frozenset((flags,)), keys=keys, group="internal", handler=unreachable, where=where, run=run
        )
        return run

    return add


def at_leader(name: str) -> Callable[[AnyRun], AnyRun]:
    """Add what a command does on the leader of its keys. Its handler is for arguments that need no leader, or for several of them."""

    def add(run: AnyRun) -> AnyRun:
        entry = find_shown(name.encode())
        assert entry is not None
        entry.run = run
        if entry.where is Where.LEADER and entry.keys == FIRST:
            entry.quick = run
        return run

    return add


def container(name: str, *, group: str = "server", since: str) -> None:
    """Add a command that has only subcommands, and its subcommand HELP."""

    def unreachable(request: Request) -> bytes:
        raise AssertionError(request.args)

    unreachable.__doc__ = f"A container for {name} commands."
    command(name, arity=-2, group=group, since=since)(unreachable)
    help_subcommand(name)


def help_subcommand(name: str) -> None:
    """Add a subcommand HELP, which shows the syntax and the docstring of each subcommand."""

    @command(f"{name}|HELP", flags="loading stale", since="5.0.0")
    def show_help(_: Request) -> bytes:
        """Returns helpful text about the different subcommands."""
        lines = [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
        for subname, entry in COMMANDS[name].subcommands.items():
            lines.append(f"{subname.decode()} {usage_of(entry.syntax)}".rstrip())
            lines += [f"    {line}" for line in text_of(entry).splitlines() if line]
        return array([simple(line) for line in lines])


def text_of(entry: Command) -> str:
    """Return the description of a command. Functions that mypyc has compiled lack their docstrings, which are read from the source then."""
    handler = entry.handler
    return inspect.cleandoc(handler.__doc__ or _docstrings(handler.__module__).get(handler.__name__, ""))


@functools.cache
def _docstrings(module: str) -> dict[str, str]:
    package, *path = module.split(".")
    source = pkgutil.get_data(package, "/".join(path) + ".py") or b""
    functions = [node for node in ast.parse(source).body if isinstance(node, ast.FunctionDef)]
    return {function.name: ast.get_docstring(function) or "" for function in functions}


def find(name: bytes) -> Command | None:
    """Return the command with this name in any case."""
    return TABLE.get(name) or TABLE.get(name.upper())


def find_with_subcommand(words: list[bytes]) -> Command | None:
    """Return the command or the subcommand for these words, whatever their number."""
    command = TABLE.get(words[0]) or find(words[0])
    if command is not None and command.subcommands and len(words) > 1:
        return command.subcommands.get(words[1].upper())
    return command


def find_shown(name: bytes) -> Command | None:
    """Return the command or the subcommand with a name like "config|get"."""
    name, bar, subname = name.partition(b"|")
    entry = find(name)
    return entry.subcommands.get(subname.upper()) if bar and entry is not None else entry


def all_entries() -> Iterator[Command]:
    """Return all commands, each followed by its subcommands."""
    for entry in COMMANDS.values():
        yield entry
        yield from entry.subcommands.values()


def unknown_command(arguments: list[bytes]) -> ClientError:
    name = _shown(arguments[0], NAME_SHOWN_MAX)
    shown = ""
    for argument in arguments[1:]:
        if len(shown) >= ARGUMENTS_SHOWN_BYTES_MAX:
            break
        shown += f"'{_shown(argument, ARGUMENTS_SHOWN_BYTES_MAX - len(shown))}' "
    return ClientError(f"unknown command '{name}', with args beginning with: {shown}")


def unknown_subcommand(entry: Command, word: bytes) -> ClientError:
    return ClientError(f"unknown subcommand '{_shown(word, NAME_SHOWN_MAX)}'. Try {entry.name} HELP.")


def wrong_subcommand(words: list[bytes]) -> ClientError:
    """Return Redis's error for arguments that a subcommand does not take."""
    name, container_name = as_text(words[1][:NAME_SHOWN_MAX]), words[0].decode().upper()
    return ClientError(f"unknown subcommand or wrong number of arguments for '{name}'. Try {container_name} HELP.")


def _shown(word: bytes, bytes_max: int) -> str:
    """Return a word as Redis prints it: up to its first NUL."""
    return as_text(word[:bytes_max].partition(b"\0")[0])
