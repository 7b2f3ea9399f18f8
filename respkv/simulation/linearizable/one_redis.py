"""A model of one Redis server, against which histories are checked. Pure.

It shares no code with respkv's commands, so that it cannot share their mistakes. It knows only the commands and options
that the checked workloads send, and gives the replies of RESP2.

A command can have several outcomes: a key may have expired or not, and SPOP may take any member. `outcomes` returns all
of them. Data is immutable, so that a search can remember it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from xxhash import xxh3_64_hexdigest

Words = Sequence[bytes]
OK: Final = b"OK"


class Entry(NamedTuple):
    """The value of a key. With a TTL, it expires at some time between the two given ones."""

    kind: str
    value: Any
    expires_from_s: float = math.inf
    expires_by_s: float = math.inf
    has_ttl: bool = False


Data = dict[bytes, Entry]


class Script(NamedTuple):
    """What a Lua script does: `run(call, keys, arguments)` returns its reply, which must tell whether it wrote."""

    run: Callable[[Callable[..., Any], Words, Words], object]
    undeclared: tuple[bytes, ...] = ()
    """The keys that it may use besides those that it is given."""


class Timing(NamedTuple):
    """When a command runs, and how wrong clocks can be."""

    invoked_s: float
    replied_s: float
    latest_s: float
    """The command has run by this time, which other commands may narrow down."""
    clock_error_s: float


class CommandError(Exception):
    """An error reply. Its text is the first word only."""


class Matching(NamedTuple):
    """Stands for all replies that pass a test."""

    test: Callable[[Any], bool]


def matches(expected: object, reply: object) -> bool:
    """Return whether a reply is one that the model allows."""
    if isinstance(expected, Matching):
        return expected.test(reply)
    if isinstance(expected, list):
        if not isinstance(reply, list) or len(reply) != len(expected):
            return False
        return all(map(matches, expected, reply, strict=True))
    if isinstance(expected, CommandError):
        return isinstance(reply, Exception) and error_word(reply) == str(expected)
    return expected == reply


def error_word(error: Exception) -> str:
    return str(error).partition(" ")[0]


class Run:
    """One way in which commands run on a copy of the data."""

    def __init__(self, data: Data, timing: Timing, scripts: Mapping[bytes, Script], choices: list[int]) -> None:
        self.data = dict(data)
        self.written: set[bytes] = set()
        self.replies: list[object] = []
        self.timing = timing
        self.scripts = scripts
        self.observed: object = None
        """The reply that the client got to the present command, if any."""
        self.choices = choices
        self.option_counts: list[int] = []
        self._looked_at: set[bytes] = set()

    def choose(self, count: int) -> int:
        """Return one of this many options."""
        if len(self.option_counts) == len(self.choices):
            self.choices.append(0)
        self.option_counts.append(count)
        return self.choices[len(self.option_counts) - 1]

    def call(self, *words: bytes) -> Any:
        return _COMMANDS[words[0].upper()].run(self, *words[1:])

    def find(self, key: bytes) -> Entry | None:
        """Return the entry of a key, unless it has expired. Time stands still in a transaction or script."""
        entry = self.data.get(key)
        if entry is not None and entry.expires_from_s <= self.timing.latest_s and key not in self._looked_at:
            self._looked_at.add(key)
            if entry.expires_by_s < self.timing.invoked_s or self.choose(2):
                self.put(key, None)
                return None
        return entry

    def put(self, key: bytes, entry: Entry | None) -> None:
        self.written.add(key)
        self._looked_at.add(key)
        if entry is None:
            self.data.pop(key, None)
        else:
            self.data[key] = entry

    def read(self, key: bytes, kind: str, missing: Any = ()) -> Any:
        entry = self.find(key)
        if entry is not None and entry.kind != kind:
            raise CommandError("WRONGTYPE")
        return missing if entry is None else entry.value

    def write(self, key: bytes, kind: str, value: Any) -> None:
        """Change a value that was read, and keep its TTL. An empty collection is removed."""
        entry = self.data.get(key) or Entry(kind, value)
        self.put(key, entry._replace(value=value) if value or kind == "string" else None)

    def expiring(self, entry: Entry, ttl_ms: int) -> Entry:
        timing, ttl_s = self.timing, ttl_ms / 1000
        return entry._replace(
            expires_from_s=timing.invoked_s + ttl_s - timing.clock_error_s,
            expires_by_s=timing.replied_s + ttl_s + timing.clock_error_s,
            has_ttl=True,
        )


def outcomes(
    data: Data,
    commands: Sequence[Words],
    observed: Sequence[object],
    *,
    timing: Timing,
    scripts: Mapping[bytes, Script],
) -> Iterator[Run]:
    """Yield every way in which commands can run as one step. `observed` has their replies, or None for each."""
    choices: list[int] = []
    while True:
        run = Run(data, timing, scripts, choices)
        for words, reply in zip(commands, observed, strict=True):
            run.observed = reply
            try:
                run.replies.append(run.call(*words))
            except CommandError as error:
                run.replies.append(error)
        yield run
        while choices and choices[-1] + 1 == run.option_counts[len(choices) - 1]:
            choices.pop()
        if not choices:
            return
        choices[-1] += 1


def keys_of(words: Words, scripts: Mapping[bytes, Script]) -> Words:
    """Return all keys that a command may use."""
    name = words[0].upper()
    if name in (b"EVAL", b"EVALSHA"):
        return [*words[3 : 3 + int(words[2])], *scripts[words[1]].undeclared]
    if name == b"MSETEX":
        return words[2 : 2 + 2 * int(words[1]) : 2]
    if name in _ON_FIELDS or name in _ON_MEMBERS:
        return [_field_key(words[1], field) for field in _EXPIRING_FIELDS]
    return words[_COMMANDS[name].keys]


# --- Keys and strings.


def _integer(text: bytes) -> int:
    if not text.removeprefix(b"-").isdigit() or b"%d" % int(text) != text:
        raise CommandError("ERR")
    return int(text)


def _get(run: Run, key: bytes) -> Any:
    return run.read(key, "string", None)


def _digest(run: Run, key: bytes) -> Any:
    value = _get(run, key)
    return None if value is None else xxh3_64_hexdigest(value).encode()


def _compares(run: Run, key: bytes, comparison: bytes, operand: bytes) -> bool:
    read, wants_equal = _COMPARISONS[comparison]
    return bool(read(run, key) == operand) == wants_equal


_COMPARISONS: Final = {
    b"IFEQ": (_get, True),
    b"IFNE": (_get, False),
    b"IFDEQ": (_digest, True),
    b"IFDNE": (_digest, False),
}


def _set(run: Run, key: bytes, value: bytes, *words: bytes) -> object:
    options = [word.upper() for word in words]
    for option, operand in zip(options, words[1:], strict=False):
        if option in _COMPARISONS and not _compares(run, key, option, operand):
            return _get(run, key) if b"GET" in options else None
    old = run.find(key) if {b"NX", b"XX", b"GET", b"KEEPTTL"}.intersection(options) else None
    previous = _get(run, key) if b"GET" in options else None
    if (b"NX" in options and old) or (b"XX" in options and not old):
        return previous
    entry = old._replace(kind="string", value=value) if old and b"KEEPTTL" in options else Entry("string", value)
    for option, unit_ms in ((b"PX", 1), (b"EX", 1000)):
        if option in options:
            entry = run.expiring(entry, int(options[options.index(option) + 1]) * unit_ms)
    run.put(key, entry)
    return previous if b"GET" in options else OK


def _getdel(run: Run, key: bytes) -> object:
    value = _get(run, key)
    _delete(run, key)
    return value


def _delex(run: Run, key: bytes, comparison: bytes, operand: bytes) -> object:
    entry = run.find(key)
    if entry is not None and entry.kind != "string":
        raise CommandError("ERR")
    return _delete(run, key) if _compares(run, key, comparison.upper(), operand) else 0


def _msetex(run: Run, count: bytes, *words: bytes) -> object:
    pairs, options = words[: 2 * int(count)], [word.upper() for word in words[2 * int(count) :]]
    if {b"NX", b"XX"}.intersection(options) and _exists(run, *pairs[::2]) != (int(count) if b"XX" in options else 0):
        return 0
    for key, value in zip(pairs[::2], pairs[1::2], strict=True):
        _set(run, key, value, *(option for option in options if option not in {b"NX", b"XX"}))
    return 1


def _mget(run: Run, *keys: bytes) -> object:
    return [entry.value if entry and entry.kind == "string" else None for entry in map(run.find, keys)]


def _mset(run: Run, *words: bytes) -> object:
    for key, value in zip(words[::2], words[1::2], strict=True):
        _set(run, key, value)
    return OK


def _append(run: Run, key: bytes, tail: bytes) -> object:
    value = run.read(key, "string", b"") + tail
    run.write(key, "string", value)
    return len(value)


def _increment(run: Run, key: bytes, amount: bytes = b"1", *, sign: int = 1) -> object:
    value = _integer(run.read(key, "string", b"0")) + sign * _integer(amount)
    run.write(key, "string", b"%d" % value)
    return value


def _increx(run: Run, key: bytes, *options: bytes) -> object:
    """Only the form of a rate limiter: UBOUND limit PX window ENX."""
    before = _integer(run.read(key, "string", b"0"))
    if before >= int(options[1]):
        return [before, 0]
    _increment(run, key)
    if (entry := run.find(key)) and not entry.has_ttl:
        _pexpire(run, key, options[3])
    return [before + 1, 1]


def _delete(run: Run, *keys: bytes) -> object:
    found = {key for key in keys if run.find(key)}
    for key in found:
        run.put(key, None)
    return len(found)


def _exists(run: Run, *keys: bytes) -> object:
    return sum(run.find(key) is not None for key in keys)


def _rename(run: Run, source: bytes, target: bytes) -> object:
    entry = run.find(source)
    if entry is None:
        raise CommandError("ERR")
    run.put(source, None)
    run.put(target, entry)
    return OK


def _pexpire(run: Run, key: bytes, ttl_ms: bytes) -> object:
    if entry := run.find(key):
        run.put(key, run.expiring(entry, int(ttl_ms)))
    return int(entry is not None)


def _persist(run: Run, key: bytes) -> object:
    entry = run.find(key)
    if entry is None or not entry.has_ttl:
        return 0
    run.put(key, Entry(entry.kind, entry.value))
    return 1


def _pttl(run: Run, key: bytes) -> object:
    entry = run.find(key)
    if entry is None or not entry.has_ttl:
        return -1 if entry else -2
    return Matching(lambda reply: isinstance(reply, int) and reply >= 0)


def _length(run: Run, key: bytes, *, kind: str) -> object:
    return len(run.read(key, kind))


def _remove(run: Run, key: bytes, *names: bytes, kind: str) -> object:
    old = dict(run.read(key, kind))
    kept = frozenset(item for item in old.items() if item[0] not in names)
    if len(kept) < len(old):
        run.write(key, kind, kept)
    return len(old) - len(kept)


def _assign(run: Run, key: bytes, kind: str, items: Mapping[bytes, object]) -> int:
    """Hashes, sets and sorted sets are all sets of pairs: a name and its value. Return how many names are new."""
    old = dict(run.read(key, kind))
    run.write(key, kind, frozenset({**old, **items}.items()))
    return len(items.keys() - old.keys())


# --- Hashes, sets and sorted sets.


def _hset(run: Run, key: bytes, *words: bytes) -> object:
    return _assign(run, key, "hash", dict(zip(words[::2], words[1::2], strict=True)))


def _hget(run: Run, key: bytes, name: bytes) -> Any:
    return dict(run.read(key, "hash")).get(name)


def _hincrby(run: Run, key: bytes, name: bytes, amount: bytes) -> object:
    value = _integer(_hget(run, key, name) or b"0") + _integer(amount)
    _hset(run, key, name, b"%d" % value)
    return value


def _hgetall(run: Run, key: bytes) -> object:
    items = sorted(run.read(key, "hash"))
    return Matching(
        lambda reply: isinstance(reply, list) and sorted(zip(reply[::2], reply[1::2], strict=True)) == items
    )


def _members(run: Run, key: bytes) -> list[bytes]:
    return sorted(name for name, _ in run.read(key, "set"))


def _sadd(run: Run, key: bytes, *names: bytes) -> object:
    return 0 if set(names) <= set(_members(run, key)) else _assign(run, key, "set", dict.fromkeys(names))


def _smembers(run: Run, key: bytes) -> object:
    members = _members(run, key)
    return Matching(lambda reply: isinstance(reply, list) and sorted(reply) == members)


def _spop(run: Run, key: bytes) -> object:
    members = _members(run, key)
    if not members:
        return None
    member = members[members.index(run.observed) if run.observed in members else run.choose(len(members))]
    _remove(run, key, member, kind="set")
    return member


def _smove(run: Run, source: bytes, target: bytes, name: bytes) -> object:
    if not _members(run, source):
        return 0
    _members(run, target)
    if not _remove(run, source, name, kind="set"):
        return 0
    _sadd(run, target, name)
    return 1


def _zadd(run: Run, key: bytes, *words: bytes) -> object:
    return _assign(run, key, "zset", dict(zip(words[1::2], map(float, words[::2]), strict=True)))


def _zscore(run: Run, key: bytes, name: bytes) -> Any:
    score = dict(run.read(key, "zset")).get(name)
    return None if score is None else b"%.17g" % score


def _zincrby(run: Run, key: bytes, amount: bytes, name: bytes) -> object:
    _assign(run, key, "zset", {name: float(_zscore(run, key, name) or 0) + float(amount)})
    return _zscore(run, key, name)


def _between(items: Sequence[Any], start: bytes, stop: bytes) -> list[Any]:
    return list(items[int(start) : int(stop) + 1 or None])


def _zrange(run: Run, key: bytes, start: bytes, stop: bytes, *with_scores: bytes) -> list[bytes]:
    ranked = _between(sorted((score, name) for name, score in run.read(key, "zset")), start, stop)
    return [word for score, name in ranked for word in ((name, b"%.17g" % score) if with_scores else (name,))]


def _zpopmin(run: Run, key: bytes) -> list[bytes]:
    lowest = _zrange(run, key, b"0", b"0", b"WITHSCORES")
    _remove(run, key, *lowest[:1], kind="zset")
    return lowest


def _bzpopmin(run: Run, *words: bytes) -> object:
    return next(([key, *lowest] for key in words[:-1] if (lowest := _zpopmin(run, key))), None)


# --- Lists and streams. A blocking pop takes effect when it is served, or when it times out.


def _push(run: Run, key: bytes, *values: bytes, left: bool) -> object:
    old = run.read(key, "list")
    run.write(key, "list", values[::-1] + old if left else old + values)
    return len(old) + len(values)


def _pop(run: Run, key: bytes, *, left: bool) -> Any:
    old = run.read(key, "list")
    if not old:
        return None
    run.write(key, "list", old[1:] if left else old[:-1])
    return old[0 if left else -1]


def _blocking_pop(run: Run, *words: bytes, left: bool) -> object:
    return next(([key, _pop(run, key, left=left)] for key in words[:-1] if run.read(key, "list")), None)


def _lmove(run: Run, source: bytes, target: bytes, *words: bytes) -> object:
    take, give = words[:2]
    if not run.read(source, "list"):
        return None
    run.read(target, "list")
    before = run.data[source]
    value = _pop(run, source, left=take.upper() == b"LEFT")
    _push(run, target, value, left=give.upper() == b"LEFT")
    if source == target:
        run.put(source, before._replace(value=run.data[source].value))
    return value


def _lrem(run: Run, key: bytes, count: bytes, value: bytes) -> object:
    old = run.read(key, "list")
    places = [place for place, each in enumerate(old) if each == value]
    removed = places[int(count) :] if int(count) < 0 else places[: int(count) or None]
    if removed:
        run.write(key, "list", tuple(each for place, each in enumerate(old) if place not in removed))
    return len(removed)


def _xadd(run: Run, key: bytes, wanted: bytes, *fields: bytes) -> object:
    """An ID that the server chose and no client has heard is stored as None."""
    old = run.read(key, "stream")
    chosen = run.observed if wanted == b"*" else wanted
    entry_id = chosen if isinstance(chosen, bytes) else None
    last = next((each for each, _ in reversed(old) if each), b"0-0")
    if entry_id and [*map(int, entry_id.split(b"-"))] <= [*map(int, last.split(b"-"))]:
        raise CommandError("ERR")
    run.write(key, "stream", (*old, (entry_id, fields)))
    return entry_id or _ANY_ID


def _xrange(run: Run, key: bytes, start: bytes, end: bytes) -> object:
    assert (start, end) == (b"-", b"+"), "the model only reads whole streams"
    return [[entry_id or _ANY_ID, list(fields)] for entry_id, fields in run.read(key, "stream")]


def _eval(run: Run, script: bytes, count: bytes, *words: bytes) -> object:
    run.observed = None
    return run.scripts[script].run(run.call, words[: int(count)], words[int(count) :])


# --- Hashes and sets whose elements expire. Each element is a string of its own, and a command names one of them.

_EXPIRING_FIELDS: Final = (b"f", b"g")


def _field_key(key: bytes, field: bytes) -> bytes:
    return key + b" " + field


def _hsetex(run: Run, key: bytes, *words: bytes) -> object:
    *options, _, _, field, value = words
    conditions = {b"FNX": b"NX", b"FXX": b"XX", b"MNX": b"NX", b"MXX": b"XX"}
    return int(_set(run, _field_key(key, field), value, *(conditions.get(word, word) for word in options)) == OK)


def _hgetex(run: Run, key: bytes, *words: bytes) -> object:
    value = _get(run, _field_key(key, words[-1]))
    _pexpire(run, _field_key(key, words[-1]), words[1])
    return [value]


def _hpersist(run: Run, key: bytes, *words: bytes) -> object:
    field = _field_key(key, words[-1])
    return [-2 if run.find(field) is None else _persist(run, field) or -1]


_ON_FIELDS: Final[dict[bytes, Callable[..., object]]] = {
    b"HSETEX": _hsetex,
    b"HGETEX": _hgetex,
    b"HPERSIST": _hpersist,
    b"HPEXPIRE": lambda run, key, ttl_ms, *words: [_pexpire(run, _field_key(key, words[-1]), ttl_ms) or -2],
    b"HPTTL": lambda run, key, *words: [_pttl(run, _field_key(key, words[-1]))],
    b"HGETDEL": lambda run, key, *words: [_getdel(run, _field_key(key, words[-1]))],
    b"HMGET": lambda run, key, *fields: _mget(run, *(_field_key(key, field) for field in fields)),
}
_ON_MEMBERS: Final[dict[bytes, Callable[..., object]]] = {
    b"SADDEX": lambda run, key, *words: _hsetex(run, key, *words, b"1"),
    b"SMISMEMBER": lambda run, key, *members: [_exists(run, _field_key(key, member)) for member in members],
    **{b"S" + name: _ON_FIELDS[b"H" + name] for name in (b"PERSIST", b"PEXPIRE", b"PTTL")},
}


class _Command(NamedTuple):
    run: Callable[..., object]
    keys: slice = slice(1, 2)


_ANY_ID: Final = Matching(lambda reply: isinstance(reply, bytes))
_ALL, _TWO, _BEFORE_TIMEOUT = slice(1, None), slice(1, 3), slice(1, -1)
_COMMANDS: Final = {
    b"GET": _Command(_get),
    b"SET": _Command(_set),
    b"SETNX": _Command(lambda run, key, value: int(_set(run, key, value, b"NX") == OK)),
    b"GETDEL": _Command(_getdel),
    b"DIGEST": _Command(_digest),
    b"DELEX": _Command(_delex),
    b"DELIFEQ": _Command(lambda run, key, value: _delete(run, key) if _get(run, key) == value else 0),
    b"MSETEX": _Command(_msetex),
    b"MGET": _Command(_mget, _ALL),
    b"MSET": _Command(_mset, slice(1, None, 2)),
    b"APPEND": _Command(_append),
    b"INCR": _Command(_increment),
    b"INCRBY": _Command(_increment),
    b"INCREX": _Command(_increx),
    b"DECR": _Command(partial(_increment, sign=-1)),
    b"DECRBY": _Command(partial(_increment, sign=-1)),
    b"DEL": _Command(_delete, _ALL),
    b"EXISTS": _Command(_exists, _ALL),
    b"WATCH": _Command(lambda run, *keys: (_exists(run, *keys), OK)[1], _ALL),
    b"RENAME": _Command(_rename, _TWO),
    b"PEXPIRE": _Command(_pexpire),
    b"PERSIST": _Command(_persist),
    b"PTTL": _Command(_pttl),
    b"HSET": _Command(_hset),
    b"HGET": _Command(_hget),
    b"HDEL": _Command(partial(_remove, kind="hash")),
    b"HINCRBY": _Command(_hincrby),
    b"HGETALL": _Command(_hgetall),
    b"HLEN": _Command(partial(_length, kind="hash")),
    **{name: _Command(run) for name, run in (_ON_FIELDS | _ON_MEMBERS).items()},
    b"SADD": _Command(_sadd),
    b"SREM": _Command(partial(_remove, kind="set")),
    b"SISMEMBER": _Command(lambda run, key, name: int(name in _members(run, key))),
    b"SMEMBERS": _Command(_smembers),
    b"SCARD": _Command(partial(_length, kind="set")),
    b"SPOP": _Command(_spop),
    b"SMOVE": _Command(_smove, _TWO),
    b"ZADD": _Command(_zadd),
    b"ZINCRBY": _Command(_zincrby),
    b"ZREM": _Command(partial(_remove, kind="zset")),
    b"ZSCORE": _Command(_zscore),
    b"ZCARD": _Command(partial(_length, kind="zset")),
    b"ZRANGE": _Command(_zrange),
    b"ZPOPMIN": _Command(_zpopmin),
    b"BZPOPMIN": _Command(_bzpopmin, _BEFORE_TIMEOUT),
    b"LPUSH": _Command(partial(_push, left=True)),
    b"RPUSH": _Command(partial(_push, left=False)),
    b"LPOP": _Command(partial(_pop, left=True)),
    b"RPOP": _Command(partial(_pop, left=False)),
    b"BLPOP": _Command(partial(_blocking_pop, left=True), _BEFORE_TIMEOUT),
    b"BRPOP": _Command(partial(_blocking_pop, left=False), _BEFORE_TIMEOUT),
    b"LMOVE": _Command(_lmove, _TWO),
    b"BLMOVE": _Command(_lmove, _TWO),
    b"LRANGE": _Command(lambda run, key, start, stop: _between(run.read(key, "list"), start, stop)),
    b"LLEN": _Command(partial(_length, kind="list")),
    b"LREM": _Command(_lrem),
    b"XADD": _Command(_xadd),
    b"XLEN": _Command(partial(_length, kind="stream")),
    b"XRANGE": _Command(_xrange),
    b"EVAL": _Command(_eval),
    b"EVALSHA": _Command(_eval),
}
