"""The commands that set, get, merge and delete values of any type."""

from __future__ import annotations

from typing import Final

from respkv.commands.documents.drafts import Draft, deepest_first, outermost
from respkv.commands.documents.matches import NoDocumentError, no_such_path, optional_path
from respkv.commands.shared.options import parse_mode
from respkv.datatypes.json.documents import Document
from respkv.datatypes.json.paths import Location, Path, parse_path
from respkv.datatypes.json.selectors import Name, Search, is_number
from respkv.datatypes.json.texts import TEXT_BYTES_MAX, Json, decode, encode, pieces_of, too_large
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import WRITE
from respkv.errors import ArgumentCountError, ClientError, RefusalError
from respkv.keyspace.document_texts import get_text
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.notifications import KeyEvents
from respkv.resp.budget import Budget
from respkv.resp.writer import OK, ONE, ZERO, bulk, integer

_SPACING: Final = (b"INDENT", b"NEWLINE", b"SPACE")
_SPACING_BYTES_MAX: Final = 1024
_DELETION: Final = KeyEvents("json.del", omits_del=True)


@write_command("JSON.SET key path value [NX | XX]", flags="write denyoom", group="json", access=WRITE, event="json.set")
def json_set(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes JSON to a path of a document. A new document has to start at the root."""
    mode = b""
    if len(words) > 4:
        for word in words[4:]:
            if word.upper() in {b"FORMAT", b"FPHA"}:
                raise _unsupported(word.upper())
        mode = parse_mode(words[4:], (b"NX", b"XX"))
    key, path, value = words[1], parse_path(words[2]), decode(words[3])
    if path.is_root:
        text = encode(value)
        if len(text) > TEXT_BYTES_MAX:
            raise too_large()
        if mode and (db.read(key, DOCUMENT_KIND) is None) == (mode == b"XX"):
            return db.nil
        db.write(key, DOCUMENT_KIND).replace(text)
        return OK
    draft = Draft(db, key, db.read(key, DOCUMENT_KIND))
    if not note_set(draft, path, value, search=Search(), mode=mode):
        return db.nil
    draft.commit()
    return OK


def _unsupported(option: bytes) -> ClientError:
    return RefusalError(f"the option {option.decode()} is not supported")


def note_set(draft: Draft, path: Path, value: Json, *, search: Search, mode: bytes = b"") -> bool:
    """Record the changes of JSON.SET in the draft. Returns whether there are any."""
    if path.is_root:
        draft.put((), value, old=None)
        return True
    matches = path.find(draft.value(), search) if draft.exists else []
    if not matches:
        return mode != b"XX" and _note_new_member(draft, path, value, search)
    if mode == b"NX":
        return False
    for location, old in outermost(matches):
        draft.put(location, value, old=old)
    return True


def _note_new_member(draft: Draft, path: Path, value: Json, search: Search) -> bool:
    """Add the value for a path without a match. Returns False if the parent object does not exist."""
    if not draft.exists:
        raise ClientError("new objects must be created at the root")
    if not path.is_static:
        raise ClientError("wrong static path: only a path of names and indexes can add a member")
    last = path.selectors[-1]
    if not isinstance(last, Name):
        raise ClientError("array index out of range")
    parents = search.run(path.selectors[:-1], draft.value())
    if not parents or not isinstance(parents[0][1], dict):
        return False
    draft.add_member((*parents[0][0], last.name), value)
    return True


@write_command("JSON.MERGE key path value", flags="write denyoom", group="json", access=WRITE, event="json.merge")
def json_merge(db: Keyspace, words: list[bytes]) -> bytes:
    """Merges a JSON value into the values at a path, as in RFC 7396: a member that is null deletes."""
    key, path, patch = words[1], parse_path(words[2]), decode(words[3])
    draft, search = Draft(db, key, db.read(key, DOCUMENT_KIND)), Search()
    matches = deepest_first(path.find(draft.value(), search)) if draft.exists else []
    if not matches and not note_set(draft, path, patch, search=search):
        return db.nil
    for location, _ in matches:
        # An earlier merge into a nested match may have changed this value, so read it again.
        target = draft.value()
        for step in location:
            target = target[step]
        _note_merge(draft, location, target=target, patch=patch, search=search)
    draft.commit()
    return OK


def _note_merge(draft: Draft, location: Location, *, target: Json, patch: Json, search: Search) -> None:
    """Record a merge. Only the members in the patch are written, so concurrent changes of other members survive."""
    if not isinstance(patch, dict) or not isinstance(target, dict):
        draft.put(location, _without_nulls(patch, search), old=target)
        return
    search.charge_members(location, len(patch))
    for name, member in patch.items():
        inner = (*location, name)
        if name not in target:
            if member is not None:
                draft.add_member(inner, _without_nulls(member, search))
        elif member is None:
            draft.remove_member(inner, old=target[name])
        else:
            _note_merge(draft, inner, target=target[name], patch=member, search=search)


def _without_nulls(patch: Json, search: Search) -> Json:
    if not isinstance(patch, dict):
        return patch
    search.charge(len(patch))
    return {name: _without_nulls(member, search) for name, member in patch.items() if member is not None}


@key_command("JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [path ...]", flags="readonly", group="json")
def json_get(db: Keyspace, words: list[bytes]) -> bytes:
    """Returns the values at one or more paths as JSON."""
    if len(words) == 2 or (len(words) == 3 and (words[2] == b"." or words[2] == b"$")):
        text = get_text(db, words[1])
        if text is None:
            return db.nil
        return bulk(b"[%b]" % text if len(words) == 3 and words[2] == b"$" else text)
    paths, spacing = _parse_get(words)
    document = db.read(words[1], DOCUMENT_KIND)
    if document is None:
        return db.nil
    budget = db.limits.budget()
    if len(paths) == 1 and not any(spacing):
        text = text_at(document, paths[0], budget)
        if text is None:
            raise no_such_path(paths[0].text)
        return bulk(text)
    found = _values_by_path(document, paths)
    if not any(spacing):
        members = [b"%b:%b" % (encode(name), _joined(found[name], budget)) for name in found]
        return bulk(b"{%b}" % b",".join(members))
    result = found if len(paths) > 1 else found[paths[0].given]
    pieces = pieces_of(result, indent=spacing[0], newline=spacing[1], space=spacing[2])
    formatted = bytearray()
    for piece in pieces:
        formatted += budget.keep(piece)
    return bulk(bytes(formatted))


def _parse_get(words: list[bytes]) -> tuple[list[Path], list[bytes]]:
    """Return the paths, and the values of `_SPACING`. Options may stand anywhere."""
    paths: list[Path] = []
    spacing, rest = [b""] * len(_SPACING), iter(words[2:])
    for word in rest:
        option = word.upper()
        if option in _SPACING:
            value = next(rest, None)
            if value is None:
                raise ArgumentCountError(words[0])
            if len(value) > _SPACING_BYTES_MAX:
                raise RefusalError(f"{option.decode()} can have at most {_SPACING_BYTES_MAX} bytes")
            spacing[_SPACING.index(option)] = value
        elif word == b"FORMAT":
            raise _unsupported(word)
        elif option != b"NOESCAPE":
            paths.append(parse_path(word))
    return paths or [parse_path(b".")], spacing


def _values_by_path(document: Document, paths: list[Path]) -> dict[str, Json]:
    """Each path gets the list of its matches, unless all are legacy paths."""
    found: dict[str, Json] = {}
    search, are_legacy = Search(), all(path.is_legacy for path in paths)
    for path in paths:
        values = [value for _, value in path.find(document.value(), search)]
        if are_legacy and not values:
            raise no_such_path(path.given if len(paths) > 1 else path.text)
        found[path.given] = values[0] if are_legacy else values
    return found


def text_at(document: Document, path: Path, budget: Budget) -> bytes | None:
    """Return the JSON for one path, or None if a legacy path has no match."""
    if path.is_root:
        return budget.keep(document.text() if path.is_legacy else b"[%b]" % document.text())
    values = path.values(document.value())
    if path.is_legacy:
        return budget.keep(encode(values[0])) if values else None
    return _joined(values, budget)


def _joined(value: Json, budget: Budget) -> bytes:
    """Encode a list element by element, because matches can repeat a long value."""
    if not isinstance(value, list):
        return budget.keep(encode(value))
    return b"[%b]" % b",".join([budget.keep(encode(each)) for each in value])


@write_command(
    "JSON.FORGET key [path]", flags="write", group="json", access=WRITE, event=_DELETION, key_flags="RW delete"
)
@write_command("JSON.DEL key [path]", flags="write", group="json", access=WRITE, event=_DELETION, key_flags="RW delete")
def json_del(db: Keyspace, words: list[bytes]) -> bytes:
    """Deletes the values at a path, or the key if that is the root."""
    key, path = words[1], optional_path(words)
    document = db.read(key, DOCUMENT_KIND)
    if document is None:
        return ZERO
    locations = [] if path.is_root else [location for location, _ in outermost(path.find(document.value()))]
    if path.is_root or () in locations:
        db.delete(key)
        return ONE
    draft = Draft(db, key, document)
    draft.remove(locations)
    draft.commit()
    return integer(len(locations))


@write_command("JSON.CLEAR key [path]", flags="write", group="json", access=WRITE, event="json.clear")
def json_clear(db: Keyspace, words: list[bytes]) -> bytes:
    """Empties the objects and arrays at a path, and sets its numbers to 0."""
    key, path = words[1], optional_path(words)
    document = db.read(key, DOCUMENT_KIND)
    if document is None:
        raise NoDocumentError
    matches = outermost(path.find(document.value()))
    cleared = [match for match in matches if match[1] and (is_number(match[1]) or isinstance(match[1], (dict, list)))]
    draft = Draft(db, key, document)
    for location, value in cleared:
        if is_number(value):
            draft.put(location, 0, old=value)
        else:
            draft.clear(location)
    draft.commit()
    return integer(len(cleared))
