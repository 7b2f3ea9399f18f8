"""The table of commands. COMMAND, the dispatcher and the documentation are made from it."""

from __future__ import annotations

import ast
import functools
import inspect
import pkgutil
import re
from collections.abc import Iterator
from typing import Final

from respkv.config.command_names import why_left_out
from respkv.engine.spec import Command
from respkv.errors import ClientError, as_text
from respkv.leader.notifications import KeyEvents

REDIS_VERSION = "8.4.0"
"""The highest version of Redis whose core commands and options respkv has. Libraries choose their commands by it."""

NAME_SHOWN_MAX: Final = 128
ARGUMENTS_SHOWN_BYTES_MAX: Final = 128


TABLE: Final[dict[bytes, Command]] = {}
"""Commands by name, in capitals and in small letters. Subcommands are inside their container."""

INTERNAL: Final[dict[bytes, Command]] = {}
"""Commands on keys that only nodes send to each other."""

COMMANDS: dict[str, Command] = {}


def text_of(entry: Command) -> str:
    """Return the description of a command.

    A backslash at the end of a line of the docstring continues the line. Functions that mypyc has compiled lack their
    docstrings, which are read from the source then.
    """
    handler = entry.handler
    text = inspect.cleandoc(handler.__doc__ or _docstrings(handler.__module__).get(handler.__name__, ""))
    return re.sub(r"(?<=\S) {2,}", " ", text)  # Python keeps the indentation of a continued line.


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


def find_forwarded(words: list[bytes]) -> Command | None:
    """Return the command that a node has passed on, which may be internal. None if it does not take these words."""
    command = (INTERNAL.get(words[0]) or find_with_subcommand(words)) if words else None
    return command if command is not None and command.accepts(len(words)) else None


def events_of(words: list[bytes]) -> KeyEvents | None:
    """Return the keyspace events that a command has declared. None if it writes nothing by itself."""
    command = find_forwarded(words)
    return command.events if command is not None and command.is_write else None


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


def unknown_command(words: list[bytes]) -> ClientError:
    name = _shown(words[0], NAME_SHOWN_MAX)
    if find(words[0]) is None and (reason := why_left_out(words[0])):
        return ClientError(f"unknown command '{name}': {reason}")
    shown = ""
    for argument in words[1:]:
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
