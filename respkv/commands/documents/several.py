"""JSON.MGET and JSON.MSET, whose keys may be in several partitions.

Each leader then runs the command for its own keys. No document travels between nodes.
"""

from __future__ import annotations

from typing import Final

from respkv import formats
from respkv.commands.documents.basic import note_set, text_at
from respkv.commands.documents.drafts import Draft
from respkv.datatypes.json.paths import parse_path
from respkv.datatypes.json.selectors import Search
from respkv.datatypes.json.texts import decode
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.engine.context import Request
from respkv.engine.declare import internal, key_command, write_command
from respkv.engine.plans.cross_partition import joined, lead_or_raise
from respkv.engine.spec import WRITE, Command, KeyPositions
from respkv.errors import ArgumentCountError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.writer import OK, array, bulks
from respkv.transport.steps import Lead, Steps

CHECK_JSON: Final = b"@check-json"


def _get_across(request: Request, _: Command) -> Steps:
    keys, path = request.words[1:-1], request.words[-1]
    parse_path(path)
    distinct, limits = list(dict.fromkeys(keys)), request.context.limits
    commands = [[b"JSON.MGET", key, path] for key in distinct]
    replies = yield from lead_or_raise(commands, request.resp, budget=limits.budget())
    found = {key: reply.removeprefix(b"*1\r\n") for key, reply in zip(distinct, replies, strict=True)}
    limits.budget().spend(sum([len(found[key]) for key in keys]))
    return array([found[key] for key in keys])


@key_command("JSON.MGET key ... path", flags="readonly", group="json", across=_get_across)
def json_mget(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the values at a path of one or more keys as JSON."""
    path = parse_path(words[-1])

    def text_of(key: bytes) -> bytes | None:
        document = db.read(key, DOCUMENT_KIND) if db.kind(key) in {0, DOCUMENT_KIND.code} else None
        return None if document is None else text_at(document, path, db.limits.budget())

    return bulks(db.limits.budget().look_up(words[1:-1], text_of), db.resp)


def _set_across(request: Request, _: Command) -> Steps:
    """Let all leaders check their part before any of them writes. Other commands can run in between."""
    words = request.words
    _check_triples(words)
    parts: dict[bytes, list[bytes]] = {}
    for place in range(1, len(words), 3):
        parts.setdefault(words[place], []).extend(words[place : place + 3])
    request.context.coordinator.writes.check(list(parts), request.quorum)
    yield from lead_or_raise([[CHECK_JSON, *part] for part in parts.values()])
    return joined((yield Lead([[b"JSON.MSET", *part] for part in parts.values()])))


@write_command(
    "JSON.MSET (key path value) ...",
    flags="write denyoom",
    group="json",
    across=_set_across,
    access=WRITE,
    event=KeyEvents("json.mset", repeats=True),
    needs=formats.DOCUMENTS,
)
def json_mset(db: Keyspace, words: list[bytes]) -> bytes:
    """Does a JSON.SET for each triple of key, path and value. Across leaders, that is not atomic."""
    for draft in _checked_drafts(db, words):
        draft.commit()
    return OK


@internal(CHECK_JSON, keys=KeyPositions(1, -1, 3), flags="readonly")
def check_json(db: Keyspace, words: list[bytes]) -> bytes:
    """Raise what JSON.MSET would raise, and change nothing."""
    _checked_drafts(db, words)
    return OK


def _checked_drafts(db: Keyspace, words: list[bytes]) -> list[Draft]:
    """Return a checked draft for each key. A later path into the same key sees what the earlier paths have set."""
    _check_triples(words)
    drafts: dict[bytes, Draft] = {}
    search = Search()
    for place in range(1, len(words), 3):
        key = words[place]
        if key not in drafts:
            drafts[key] = Draft(db, key, db.read(key, DOCUMENT_KIND))
        note_set(drafts[key], parse_path(words[place + 1]), decode(words[place + 2]), search=search)
    for draft in drafts.values():
        draft.check()
    return list(drafts.values())


def _check_triples(words: list[bytes]) -> None:
    if len(words) % 3 != 1:
        raise ArgumentCountError(words[0])
