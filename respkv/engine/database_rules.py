"""The rule `db=` of users, and which databases a command or a channel reaches. Pure.

A command reaches a database in one of three ways, which its declaration names (see `Command`): it uses the selected
one, it names others in its words, or it uses all. A channel of keyspace events belongs to the database in its name.
"""

from __future__ import annotations

import re
from typing import Final

from respkv.databases import DATABASES
from respkv.engine.spec import Command
from respkv.errors import ClientError
from respkv.resp.numbers import parse_integer

EVERY_DATABASE: Final = frozenset(range(DATABASES))
NUMBER_MAX: Final = 2**31 - 1
"""As in Valkey, a rule may name databases that the server lacks."""
RULE_BYTES_MAX: Final = 16 << 10
_NUMBER: Final = re.compile(rb"[+-]?[0-9]+")
_EVENT_CHANNEL: Final = re.compile(rb"__key(?:space|event)@([0-9]{1,2})__:")


def parse_rule(rule: bytes) -> frozenset[int]:
    """Return the databases of a rule like `db=1,2`. Raises ClientError."""
    words = rule.partition(b"=")[2].split(b",")
    if len(rule) > RULE_BYTES_MAX or not all(map(_NUMBER.fullmatch, words)):
        raise ClientError("Syntax error")
    if not all(len(word) < 30 and 0 <= int(word) <= NUMBER_MAX for word in words):
        raise ClientError("The provided database ID is out of range")
    return frozenset(map(int, words))


def rule_for(databases: frozenset[int] | None) -> bytes:
    """Return the rule that allows these databases. None stands for all."""
    if databases is None:
        return b"alldbs"
    return b"db=" + b",".join([b"%d" % each for each in sorted(databases)]) if databases else b"resetdbs"


def database_of_channel(channel: bytes) -> int | None:
    """Return the database whose keyspace events a channel has, or None for any other channel."""
    found = _EVENT_CHANNEL.match(channel)
    return int(found[1]) if found else None


def refused_database(allowed: frozenset[int], command: Command, words: list[bytes], selected: int) -> bytes | None:
    """Return what ACL LOG names if a command reaches a database that is not allowed, or None if it does not.

    As in Valkey, that is the number for SELECT, MOVE and SWAPDB, and otherwise the command.
    """
    for word in command.names_databases(words) if command.names_databases is not None else ():
        try:
            number = parse_integer(word)
        except ClientError:
            continue  # The command fails with its own error, as it does for a number that is out of range.
        if number in EVERY_DATABASE and number not in allowed:
            return command.shown_name.encode() if command.name == "COPY" else word
    if (command.uses_selected and selected not in allowed) or (command.uses_all and not allowed >= EVERY_DATABASE):
        return command.shown_name.encode()
    for channel in command.channels.of(words) if command.channels is not None else ():
        if (database := database_of_channel(channel)) is not None and database not in allowed:
            return b"%d" % database
    return None
