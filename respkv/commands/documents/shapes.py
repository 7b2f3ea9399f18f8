"""The commands that describe the values of a document."""

from __future__ import annotations

from respkv.commands.documents.matches import (
    NoDocumentError,
    describe_each,
    first_of,
    no_such_path,
    optional_path,
    type_name,
    values_at,
)
from respkv.datatypes.json.texts import Json, encode
from respkv.engine.declare import container, key_command
from respkv.keyspace.document_texts import get_text
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MAX
from respkv.resp.writer import EMPTY_ARRAY, ZERO, array, bulk, bulks, double, integer, null


@key_command("JSON.TYPE key [path]", flags="readonly", group="json")
def json_type(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the types of the values at a path."""
    path = optional_path(words)
    values = values_at(db, words[1], path)
    if values is None or (path.is_legacy and not values):
        reply = db.nil
    elif path.is_legacy:
        reply = bulk(type_name(values[0]).encode())
    else:
        reply = bulks([type_name(value).encode() for value in values])
    return array([reply]) if db.resp == 3 else reply


@key_command("JSON.OBJKEYS key [path]", flags="readonly", group="json")
def json_objkeys(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the names of the members of the objects at a path."""
    path = optional_path(words)
    values = values_at(db, words[1], path)
    if not path.is_legacy:
        if values is None:
            raise NoDocumentError
        return describe_each(db, values, dict, _names_of)
    if not values:
        return db.nil
    if not isinstance(values[0], dict):
        raise no_such_path(path.text, or_else="not an object")
    return _names_of(values[0])


def _names_of(members: Json) -> bytes:
    return bulks([name.encode() for name in members])


@key_command("JSON.OBJLEN key [path]", flags="readonly", group="json")
def json_objlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the numbers of members of the objects at a path."""
    path = optional_path(words)
    values = values_at(db, words[1], path)
    if path.is_legacy:
        return integer(len(first_of(values, dict, path))) if values else db.nil
    if values is None:
        raise no_such_path(path.text, or_else="not an object")
    return describe_each(db, values, dict, lambda members: integer(len(members)))


@key_command("JSON.RESP key [path]", flags="readonly", group="json")
def json_resp(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the values at a path as nested arrays of RESP."""
    path = optional_path(words)
    values = values_at(db, words[1], path)
    if values is None:
        return db.nil
    if path.is_legacy:
        return _as_resp(first_of(values, object, path), db.resp)
    return describe_each(db, values, object, lambda value: _as_resp(value, db.resp))


def _as_resp(value: Json, resp: int) -> bytes:
    if isinstance(value, dict):
        pairs = [bulk(name.encode()) + _as_resp(member, resp) for name, member in value.items()]
        return b"*%d\r\n+{\r\n%b" % (1 + 2 * len(pairs), b"".join(pairs))
    if isinstance(value, list):
        return array([b"+[\r\n", *[_as_resp(member, resp) for member in value]])
    if isinstance(value, str):
        return bulk(value.encode())
    if isinstance(value, bool):
        return b"+true\r\n" if value else b"+false\r\n"
    if value is None:
        return null(resp)
    return integer(value) if isinstance(value, int) and value <= INTEGER_MAX else double(float(value), resp)


container("JSON.DEBUG", group="json", since="1.0.0")


@key_command("JSON.DEBUG|MEMORY key [path]", flags="readonly", group="json")
def json_debug_memory(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the lengths in bytes of the JSON of the values at a path. MEMORY USAGE tells what the key takes."""
    path = optional_path(words, at=3)
    if path.is_root:
        text = get_text(db, words[2])
        if text is None:
            return ZERO if path.is_legacy else EMPTY_ARRAY
        return integer(len(text)) if path.is_legacy else array([integer(len(text))])
    values = values_at(db, words[2], path)
    if values is None:
        return ZERO if path.is_legacy else EMPTY_ARRAY
    if path.is_legacy:
        return integer(len(encode(first_of(values, object, path))))
    return describe_each(db, values, object, lambda value: integer(len(encode(value))))
