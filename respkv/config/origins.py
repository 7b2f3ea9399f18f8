"""The origin of the last change of each user and shared directive, and the order of concurrent edits. Pure.

An *edit* is a change in a node's configuration file, which the node finds when it starts. It is stamped just above the
value that the node had saved, so it loses against every command that the node has missed. Two edits of the same saved
value get the same stamp. Their *origins*, which say where and when each was made, decide between them.

Rule 1: Of two edits of the same value the earlier one wins, because the node of the later edit had missed it. All
further edits that build on the losing edit lose too.
Rule 2: The winner gets the higher stamp, because releases up to 0.6.0 compare only stamps.
Rule 3: Origins are appended to the encoded config, and are not part of its fingerprint. Earlier releases ignore and
drop them. If an origin is unknown, the stamps decide.
Rule 4: A command stamps its change at least `EDIT_STAMPS` above the former change. The stamps between are reserved for
edits.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

import msgspec
import xxhash

from respkv.config import shared_config
from respkv.config.directives import SHARED
from respkv.config.shared_config import SharedConfig
from respkv.errors import PeerProtocolError
from respkv.ids import NodeId

EDIT_STAMPS: Final = 1024
ORIGINS_MAX: Final = 500
"""How many origins are kept. The oldest are forgotten."""
EDITS_MAX: Final = 8
USER: Final = "user "
"""A *line* is named as it begins in a file: `user NAME`, or the name of a directive."""
BY_EDIT: Final = "an edit of the configuration"
CHANGED: Final = "changed in the cluster"
"""The prefix of each log message about a change."""
_ID_DIGITS: Final = 8


class Edit(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A new value for a line, which a node has found in its configuration when it started."""

    wall_ms: int
    base: int
    """The stamp of the value that the node had saved."""
    digest: int
    node: str


class Origin(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Which node has set a line to its value, when, and by what. `stamp` and `digest` identify the value."""

    edits: tuple[Edit, ...]
    """The last edits that have led to this value, oldest first."""
    wall_ms: int
    node: str
    cause: str
    stamp: int
    digest: int


class Traced(NamedTuple):
    """A shared config with the origins of its lines, as far as they are known."""

    config: SharedConfig
    origins: Mapping[str, Origin]


class _Version(NamedTuple):
    stamp: int
    value: bytes

    @property
    def digest(self) -> int:
        return xxhash.xxh64_intdigest(self.value)


_FIELDS_COUNT: Final = len(SharedConfig.__struct_fields__)
_fields_decoder: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])
_origins_decoder: Final = msgspec.msgpack.Decoder(dict[str, Origin])


def encode(traced: Traced) -> bytes:
    """Return bytes that `shared_config.decode` accepts too. The oldest origins are left out if they do not fit."""
    config, origins = traced
    while origins:
        encoded = msgspec.msgpack.encode((*msgspec.structs.astuple(config), origins), order="deterministic")
        if len(encoded) <= shared_config.ENCODED_BYTES_MAX:
            return encoded
        origins = _newest(origins, len(origins) // 2)
    return shared_config.encode(config)


def decode(data: bytes) -> Traced:
    """Read a config from another node or from a file. Raises `PeerProtocolError` if it is invalid."""
    config = shared_config.decode(data)
    try:
        appended = _fields_decoder.decode(data)[_FIELDS_COUNT:]
        origins = _origins_decoder.decode(appended[0]) if appended else {}
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise PeerProtocolError(f"cluster value: {error}") from None
    if len(origins) > ORIGINS_MAX or not all(map(_is_valid, origins.values())):
        raise PeerProtocolError("cluster value: invalid origins")
    return Traced(config, origins)


def _is_valid(origin: Origin) -> bool:
    return (origin.cause == BY_EDIT) <= len(origin.edits) <= EDITS_MAX


def _newest(origins: Mapping[str, Origin], count: int) -> dict[str, Origin]:
    return {line: origins[line] for line in sorted(origins, key=lambda line: (-origins[line].wall_ms, line))[:count]}


def _version(config: SharedConfig, line: str) -> _Version:
    if line.startswith(USER):
        return _Version(*config.users.get(line.removeprefix(USER), (0, b"")))
    stamp, text = shared_config.directive_in(config, line)
    return _Version(stamp, text.encode("utf-8", "surrogateescape"))


def _lines(*configs: SharedConfig) -> list[str]:
    users = sorted({name for config in configs for name in config.users})
    return [*(directive.name for directive in SHARED), *(USER + name for name in users)]


def _origin(traced: Traced, line: str) -> Origin | None:
    origin, version = traced.origins.get(line), _version(traced.config, line)
    return origin if origin and (origin.stamp, origin.digest) == (version.stamp, version.digest) else None


# --- Changes of this node.


def command_stamp(config: SharedConfig, lines: Iterable[str], *, now: int) -> int:
    """Return the stamp for a command that changes some lines, given the next stamp of the clock (rule 4)."""
    return max([now, *(_version(config, line).stamp + EDIT_STAMPS for line in lines)])


def changed(before: Traced, config: SharedConfig, *, node: NodeId, cause: str, wall_ms: int) -> Traced:
    """Return `config`, which a node has made from `before`, with a new origin for each line that differs."""
    origins, node = dict(before.origins), node[:_ID_DIGITS]
    for line in _lines(config):
        if (version := _version(config, line)) == (base := _version(before.config, line)):
            continue
        edits = former.edits if (former := _origin(before, line)) else ()
        if cause == BY_EDIT:
            edits = (*edits, Edit(wall_ms=wall_ms, base=base.stamp, digest=version.digest, node=node))[-EDITS_MAX:]
        origins[line] = Origin(
            edits=edits, wall_ms=wall_ms, node=node, cause=cause, stamp=version.stamp, digest=version.digest
        )
    return Traced(config, _newest(origins, ORIGINS_MAX))


def restarted(traced: Traced, *, node: NodeId, wall_ms: int) -> Traced:
    """Set the time of a node's own edits to that of its present start.

    An edit that the node never passed on then loses against the edits that the node has missed since. If it did pass an
    edit on, the other nodes know that edit's true time.
    """

    def dated(edit: Edit) -> Edit:
        return msgspec.structs.replace(edit, wall_ms=wall_ms) if edit.node == node[:_ID_DIGITS] else edit

    origins = {
        line: msgspec.structs.replace(origin, edits=tuple(map(dated, origin.edits)))
        for line, origin in traced.origins.items()
    }
    return Traced(traced.config, origins)


def was_edited_to(traced: Traced, line: str, value: bytes, *, since_ms: int, besides: NodeId) -> bool:
    """Return whether a node other than `besides` has edited a line to this value after `since_ms`."""
    origin, digest = _origin(traced, line), _Version(0, value).digest
    return origin is not None and any(
        edit.digest == digest and edit.wall_ms > since_ms and edit.node != besides[:_ID_DIGITS] for edit in origin.edits
    )


# --- Merging.


def merge(left: Traced, right: Traced) -> Traced:
    """Like `shared_config.merge`, but the origins decide between concurrent edits."""
    config, origins = shared_config.merge(left.config, right.config), {}
    for line in sorted(left.origins.keys() | right.origins.keys()):
        known = {origin: side.config for side in (left, right) if (origin := _origin(side, line))}
        winner = _winner(*known) if len(known) == 2 else None
        if winner and winner.digest != _version(config, line).digest:
            config = _overruled(config, line, source=known[winner])
        stamp, digest = (version := _version(config, line)).stamp, version.digest
        if winner and winner.digest == digest:
            origins[line] = msgspec.structs.replace(winner, stamp=stamp)
        elif fitting := [origin for origin in known if (origin.stamp, origin.digest) == (stamp, digest)]:
            origins[line] = min(fitting)
    return Traced(config, _newest(origins, ORIGINS_MAX))


def _winner(one: Origin, other: Origin) -> Origin | None:
    """Return which of two edits wins, or None if the stamps decide."""
    if not one.cause == other.cause == BY_EDIT or abs(one.stamp - other.stamp) >= EDIT_STAMPS:
        return None
    follows, precedes = _builds_on(one, other), _builds_on(other, one)
    if follows or precedes:
        return min(one, other) if follows and precedes else one if follows else other
    others = {edit.base: edit for edit in other.edits}
    for edit in one.edits:
        if (rival := others.get(edit.base)) and rival.digest != edit.digest:
            return one if edit < rival else other
    return None


def _builds_on(later: Origin, earlier: Origin) -> bool:
    """Return whether the last edit of `earlier` is among the edits of `later`, whichever node has made it there."""
    last = earlier.edits[-1]
    return any((edit.base, edit.digest) == (last.base, last.digest) for edit in later.edits)


def _overruled(config: SharedConfig, line: str, *, source: SharedConfig) -> SharedConfig:
    """Give a line the value that it has in another config, and the next stamp (rule 2)."""
    stamp = _version(config, line).stamp + 1
    if line.startswith(USER):
        users = config.users | {line.removeprefix(USER): (stamp, _version(source, line).value)}
        return msgspec.structs.replace(config, users=users)
    return shared_config.with_directive_of(config, line, source=source, stamp=stamp)


# --- The log.


def events(before: Traced, after: Traced, *, me: NodeId, peer: NodeId) -> list[tuple[str, str]]:
    """Return the level and the text of a log line for each change. `peer` is the sender of the config, or empty.

    No line shows the rules of a user, because they contain the hashes of passwords.
    """
    found = []
    for line in _lines(before.config, after.config):
        old, new = _version(before.config, line).value, _version(after.config, line).value
        if old == new:
            continue
        if line.startswith(USER):
            text = f"{line} {'is deleted' if not new else 'has new rules' if old else 'is defined'}"
        else:
            text = f"{line} is now {_shown(new)} (was {_shown(old)})"
        former, origin = _origin(before, line), _origin(after, line)
        if origin:
            text += f", by {origin.cause} on {'this node' if origin.node == me[:_ID_DIGITS] else f'node {origin.node}'}"
        elif peer:
            text += f", as node {peer[:_ID_DIGITS]} reports"
        is_own_edit = former is not None and (former.cause, former.node) == (BY_EDIT, me[:_ID_DIGITS])
        if former and is_own_edit and origin and origin.wall_ms < former.edits[-1].wall_ms:
            found.append(("warning", f"{CHANGED}: {text}. This node had missed that change, so its own edit is undone"))
        else:
            found.append(("notice", f"{CHANGED}: {text}"))
    return found


def _shown(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape") or "unset"
