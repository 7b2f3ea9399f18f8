"""The value that all nodes share: the shared directives, the stamp of the last FLUSHALL, the users, and changes in progress.

Rule 1: Values are totally ordered, and merging takes the greater one. Nodes that have seen the same values hold the same value.
Rule 2: The flush floor, the marks for rebuilding, the libraries and the users are merged, whichever value wins.
Rule 3: Until all nodes have confirmed a new quorum, the stricter of the old and the new one is in force.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
import xxhash

from respkv.config.checks import combination_problems
from respkv.config.directive import InvalidArgumentError
from respkv.config.directives import BY_NAME, REPLICAS_MAX, SHARED
from respkv.config.quorums import Quorums, resolve_quorum
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError, OverloadedError, PeerProtocolError
from respkv.ids import ACTOR_BYTES, NodeId

ENCODED_BYTES_MAX = 1 << 19
NODE_ID_DIGITS = SHA1_DIGITS = 40
RULES_MAX = 8
"""How many changes of the quorum may wait to be confirmed by all nodes."""

QUORUMS = ("read-quorum", "write-quorum", "primary-read-quorum", "primary-write-quorum")
RULE = (*QUORUMS, "sloppy-quorum")
"""The directives that decide how many nodes must answer. `replication-factor` is not one of them, because N changes with the ring."""

_STAMP_MAX = 2**64 - 1
_DEFAULTS = {directive.name: Settings().show(directive.name) for directive in SHARED}


class ClusterValue(msgspec.Struct, frozen=True, array_like=True):
    """One version of the shared value."""

    stamp: int
    """The hybrid clock of the node that made it; 0 for the value in the configuration file."""
    actor: bytes
    settings: dict[str, str]
    """By name, as CONFIG GET shows them. Names that this release does not know are kept for nodes that know them."""
    flush_floor: int = 0
    """Records with a smaller stamp do not exist."""
    transition: tuple[dict[str, str], ...] = ()
    """Earlier quorums that some nodes may still use, oldest first."""
    rebuilds: dict[str, tuple[int, int]] = {}
    """For each node that was marked for rebuilding: the stamp of the last mark, and of the last mark that it has acted on."""
    libraries: dict[str, tuple[int, bytes]] = {}
    """For each library of functions: the stamp of its last change, and the SHA1 of its text, or nothing if it was deleted."""
    users: dict[str, tuple[int, bytes]] = {}
    """For each user: the stamp of the last change, and the rules (see `engine.users`), or nothing if the user was deleted."""


_Versions = dict[str, tuple[int, bytes]]
_encoder = msgspec.msgpack.Encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(ClusterValue)


def founding_value(settings: Settings, users: Mapping[str, bytes]) -> ClusterValue:
    """Return the value of a new cluster. It is older than any value that CONFIG SET makes. `users` are the rules of each user.

    Raises `ConfigurationError` if it is so long that `decode` would refuse it.
    """
    shared = {directive.name: settings.show(directive.name) for directive in SHARED}
    value = ClusterValue(0, bytes(ACTOR_BYTES), shared, users={name: (0, rules) for name, rules in users.items()})
    if (size := len(encode(value))) > ENCODED_BYTES_MAX:
        raise ConfigurationError(f"the users and the directives that all nodes share take {size} bytes, and may take {ENCODED_BYTES_MAX}")
    return value


def value_before_joining() -> ClusterValue:
    """Return the value of a node that belongs to no cluster. Every other value replaces it."""
    return ClusterValue(0, bytes(ACTOR_BYTES), {})


def encode(value: ClusterValue) -> bytes:
    """Return the value as bytes. Equal values give equal bytes."""
    return _encoder.encode(value)


def decode(data: bytes) -> ClusterValue:
    """Read a value from another node or from a file. Raises `PeerProtocolError` if it is invalid."""
    if len(data) > ENCODED_BYTES_MAX:
        raise PeerProtocolError(f"cluster value of {len(data)} bytes")
    try:
        value = _decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise PeerProtocolError(f"cluster value: {error}") from None
    reason = _problem(value)
    if reason:
        raise PeerProtocolError(f"cluster value: {reason}")
    return value


def fingerprint(value: ClusterValue) -> int:
    """Return 64 bits for the header of each frame. Nodes with different fingerprints exchange their values.

    The stamp is not enough: after concurrent changes two values can have the same stamp and different flush floors.
    """
    return xxhash.xxh64_intdigest(encode(value))


def merge(left: ClusterValue, right: ClusterValue) -> ClusterValue:
    """Return the greater value, with the higher flush floor, the later marks, and the later version of each library and user."""
    greater = max(left, right, key=_rank)
    floor = max(left.flush_floor, right.flush_floor)
    rebuilds = dict(left.rebuilds)
    for node, stamps in right.rebuilds.items():
        held = rebuilds.get(node, (0, 0))
        rebuilds[node] = max(stamps[0], held[0]), max(stamps[1], held[1])
    libraries, users = _latest(left.libraries, right.libraries), _latest(left.users, right.users)
    merged = msgspec.structs.replace(greater, flush_floor=floor, rebuilds=rebuilds, libraries=libraries, users=users)
    return greater if merged == greater else merged


def _latest(left: _Versions, right: _Versions) -> _Versions:
    return left | {name: max(version, left.get(name, version)) for name, version in right.items()}


def with_mark(value: ClusterValue, node: NodeId, stamp: int) -> ClusterValue:
    return merge(value, msgspec.structs.replace(value, rebuilds={node: (stamp, 0)}))


def without_mark(value: ClusterValue, node: NodeId, stamp: int) -> ClusterValue:
    """Record that a node was rebuilt, which removes its marks up to this stamp."""
    return merge(value, msgspec.structs.replace(value, rebuilds={node: (0, stamp)}))


def with_libraries(value: ClusterValue, changed: Mapping[str, bytes], stamp: int) -> ClusterValue:
    """Change or delete libraries. Raises `OverloadedError` if there are too many."""
    changes = {name: (stamp, sha1) for name, sha1 in changed.items()}
    return _bounded(merge(value, msgspec.structs.replace(value, libraries=changes)))


def with_users(value: ClusterValue, changed: Mapping[str, bytes], stamp: int) -> ClusterValue:
    """Change the rules of users, or delete users. Raises `OverloadedError` if there are too many."""
    changes = {name: (stamp, rules) for name, rules in changed.items()}
    return _bounded(merge(value, msgspec.structs.replace(value, users=changes)))


def with_other_users(value: ClusterValue, users: Mapping[str, bytes]) -> ClusterValue:
    """Replace all users by those of the configuration. Raises `ConfigurationError` if there are too many."""
    stamp = max([stamp for stamp, _ in value.users.values()], default=0) + 1
    try:
        return with_users(value, {**dict.fromkeys(value.users, b""), **users}, stamp)
    except OverloadedError as error:
        raise ConfigurationError(f"restore-users: {error}") from None


def _bounded(value: ClusterValue) -> ClusterValue:
    if len(encode(value)) > ENCODED_BYTES_MAX // 2:
        raise OverloadedError("there are too many libraries or users, including those that were deleted")
    return value


def libraries_in(value: ClusterValue) -> dict[str, bytes]:
    """Return the SHA1 of the text of each library that exists."""
    return {name: sha1 for name, (_, sha1) in sorted(value.libraries.items()) if sha1}


def users_in(value: ClusterValue) -> dict[str, bytes]:
    """Return the rules of each user that exists."""
    return {name: rules for name, (_, rules) in value.users.items() if rules}


def mark_of(value: ClusterValue, node: NodeId) -> int:
    marked, rebuilt = value.rebuilds.get(node, (0, 0))
    return marked if marked > rebuilt else 0


def marked_nodes(value: ClusterValue) -> frozenset[NodeId]:
    """Return the nodes that must be rebuilt. Others ignore their data and do not wait for them."""
    return frozenset(node for node in value.rebuilds if mark_of(value, node))


def successor(value: ClusterValue, changed: Mapping[str, str], *, stamp: int, actor: bytes) -> ClusterValue:
    """Return the value after CONFIG SET. Raises `OverloadedError` if earlier changes must be finished first.

    A change of the quorum begins a transition, which `settled` ends.
    """
    assert stamp > value.stamp
    settings = {**value.settings, **changed}
    transition = value.transition
    rule_before = _rule(value.settings)
    if _rule(settings) != rule_before and rule_before not in transition:
        if len(transition) >= RULES_MAX:
            raise OverloadedError(f"{RULES_MAX} earlier changes of the quorum are not yet confirmed by all live nodes")
        transition = (*transition, rule_before)
    return msgspec.structs.replace(value, stamp=stamp, actor=actor, settings=settings, transition=transition)


def settled(value: ClusterValue, *, stamp: int, actor: bytes) -> ClusterValue:
    """Return the value after all live nodes have confirmed the new quorum."""
    assert stamp > value.stamp
    return msgspec.structs.replace(value, stamp=stamp, actor=actor, transition=())


def flushed(value: ClusterValue, floor: int, *, stamp: int, actor: bytes) -> ClusterValue:
    """Return the value after FLUSHALL, which deletes all records with a stamp below `floor`."""
    assert stamp > value.stamp
    return msgspec.structs.replace(value, stamp=stamp, actor=actor, flush_floor=max(floor, value.flush_floor))


def shared_settings(value: ClusterValue) -> dict[str, str]:
    """Return all shared directives that this release knows, for `Settings.update`."""
    return {name: value.settings.get(name, default) for name, default in _DEFAULTS.items()}


def differences(before: ClusterValue, after: ClusterValue) -> list[tuple[str, str, str]]:
    """Return the directives that differ between two values: name, text before, text after."""
    old, new = shared_settings(before), shared_settings(after)
    return [(name, old[name], text) for name, text in new.items() if old[name] != text]


def quorums_among(value: ClusterValue, n: int) -> Quorums:
    """Return the quorums among `n` replicas; during a transition the largest of each number."""
    if not n:
        # The node belongs to no cluster, so nothing can succeed.
        return Quorums(0, 1, 1, 0, 0)
    quorums = _resolve(value.settings, n)
    for rule in value.transition:
        quorums = quorums.larger(_resolve(rule, n))
    return quorums.cut()


def effective_sloppy(value: ClusterValue) -> bool:
    """Return whether stand-ins count. During a transition they must be allowed by both the old and the new quorum."""
    return all(_get(rule, "sloppy-quorum") == "yes" for rule in (value.settings, *value.transition))


def _rank(value: ClusterValue) -> tuple[int, bytes, bytes]:
    # Nodes with different configuration files have founding values of the same stamp. The bytes decide between those.
    # Flush floor, marks, libraries and users are left out, because merging changes them.
    return value.stamp, value.actor, _encoder.encode((value.settings, value.transition))


def _rule(settings: Mapping[str, str]) -> dict[str, str]:
    return {name: _get(settings, name) for name in RULE}


def _get(settings: Mapping[str, str], name: str) -> str:
    return settings.get(name, _DEFAULTS[name])


def _resolve(settings: Mapping[str, str], n: int) -> Quorums:
    return Quorums(n, *(resolve_quorum(_get(settings, name), n) for name in QUORUMS))


def _problem(value: ClusterValue) -> str:
    if not 0 <= value.stamp <= _STAMP_MAX or not 0 <= value.flush_floor <= _STAMP_MAX:
        return "stamp out of range"
    if len(value.actor) != ACTOR_BYTES:
        return "actor of the wrong length"
    if len(value.transition) > RULES_MAX:
        return "too many rules in transition"
    if any(len(node) != NODE_ID_DIGITS or not all(0 <= stamp <= _STAMP_MAX for stamp in stamps) for node, stamps in value.rebuilds.items()):
        return "invalid mark for rebuilding"
    if not all(0 <= stamp <= _STAMP_MAX and len(sha1) in {0, SHA1_DIGITS} for stamp, sha1 in value.libraries.values()):
        return "invalid library"
    if not all(0 <= stamp <= _STAMP_MAX for stamp, _ in value.users.values()):
        return "invalid user"
    # A former quorum does not tell for how many replicas it was meant.
    former = [{"replication-factor": str(REPLICAS_MAX), **rule} for rule in value.transition]
    return next(filter(None, map(_settings_problem, (value.settings, *former))), "")


def _settings_problem(settings: Mapping[str, str]) -> str:
    trial = Settings()
    for name, text in settings.items():
        directive = BY_NAME.get(name)
        if directive is None:
            continue
        if name != directive.name or not directive.is_shared:
            return f"{name} does not belong to the cluster"
        try:
            trial.update({name: text})
        except InvalidArgumentError as error:
            return f"{name}: {error}"
        if trial.show(name) != text:
            return f"{name}: not in the form that nodes write"
    return next(combination_problems(trial), "")
