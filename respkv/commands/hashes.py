"""Commands on hashes."""

from __future__ import annotations

from respkv.commands.shared.elements import elements_of, random_name, random_names, remove_named
from respkv.commands.shared.gathering import check_named, check_whole
from respkv.commands.shared.scan_options import SCAN_OPTIONS, scan_names, scan_reply
from respkv.datatypes.elements.names import budget_of_repeated
from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH, EITHER, WRITE
from respkv.errors import ArgumentCountError, ClientError
from respkv.keyspace.field_values import get_all, get_value, get_values, put_value
from respkv.keyspace.keyspace import Keyspace
from respkv.resp.numbers import INTEGER_MAX, INTEGER_MIN, add_floats, format_float, parse_float, parse_integer
from respkv.resp.writer import OK, ONE, ZERO, array, bulk, bulk_mapping, bulks, integer, mapping
from respkv.versions.records import HASH


@write_command(
    "HSET key (field value) ...", flags="write denyoom fast", group="hash", since="2.0.0", access=WRITE, event="hset"
)
def hset(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes pairs of field and value to a hash, and counts the fields that are new."""
    if len(words) % 2:
        raise ArgumentCountError(words[0])
    if len(words) == 4:
        return ONE if put_value(db, words[1], name=words[2], value=words[3]) else ZERO
    check_named(db, words[1], HASH, len(words) // 2 - 1)
    fields = db.write(words[1], HASH_KIND)
    added = [fields.put(words[place], words[place + 1]) for place in range(2, len(words), 2)]
    return integer(sum(added))


@write_command(
    "HMSET key (field value) ...", flags="write denyoom fast", group="hash", since="2.0.0", access=WRITE, event="hset"
)
def hmset(db: Keyspace, words: list[bytes]) -> bytes:
    """Writes pairs of field and value like HSET, but replies OK instead of a count."""
    hset(db, words)
    return OK


@write_command(
    "HSETNX key field value",
    flags="write denyoom fast",
    group="hash",
    since="2.0.0",
    access=WRITE,
    event="hset",
    key_flags="RW insert",
)
def hsetnx(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds a field to a hash and replies 1. If the field is there already, it stays and the reply is 0."""
    if words[2] in elements_of(db, words[1], HASH_KIND).cells:
        return ZERO
    db.write(words[1], HASH_KIND).put(words[2], words[3])
    return ONE


@key_command("HGET key field", flags="readonly fast", group="hash", since="2.0.0")
def hget(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads one field of a hash. The reply is nil if the field or the key is missing."""
    return bulk(get_value(db, words[1], words[2]), db.resp)


@key_command("HMGET key field ...", flags="readonly fast", group="hash", since="2.0.0")
def hmget(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads the named fields of a hash in the order given, with nil for each missing one."""
    return bulks(get_values(db, words[1], words[2:]), db.resp)


@key_command("HGETALL key", flags="readonly", group="hash", shows_order=True, since="2.0.0", instead="HSCAN")
def hgetall(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a whole hash as a map. For a large one, HSCAN does that in pages."""
    check_whole(db, words, words[1], kind=HASH)
    return bulk_mapping(get_all(db, words[1]), db.resp)


@key_command(
    "HKEYS key", flags="readonly", group="hash", needs_leader=True, since="2.0.0", instead="HSCAN with NOVALUES"
)
def hkeys(db: Keyspace, words: list[bytes]) -> bytes:
    """Lists the names of a hash's fields, without their values."""
    check_whole(db, words, words[1], kind=HASH)
    return bulks(list(elements_of(db, words[1], HASH_KIND).cells))


@key_command("HVALS key", flags="readonly", group="hash", needs_leader=True, since="2.0.0", instead="HSCAN")
def hvals(db: Keyspace, words: list[bytes]) -> bytes:
    """Lists what a hash's fields hold, without their names."""
    check_whole(db, words, words[1], kind=HASH)
    fields = elements_of(db, words[1], HASH_KIND)
    return bulks([fields.get(name) for name in fields.cells])


@key_command("HLEN key", flags="readonly fast", group="hash", since="2.0.0", access=EITHER)
def hlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how many fields a hash has, which is 0 for a missing key."""
    return integer(len(elements_of(db, words[1], HASH_KIND).cells))


@key_command("HEXISTS key field", flags="readonly fast", group="hash", since="2.0.0", access=EITHER)
def hexists(db: Keyspace, words: list[bytes]) -> bytes:
    """Replies 1 if a hash has this field, and otherwise 0."""
    return ONE if words[2] in elements_of(db, words[1], HASH_KIND).cells else ZERO


@key_command("HSTRLEN key field", flags="readonly fast", group="hash", since="3.2.0", access=EITHER)
def hstrlen(db: Keyspace, words: list[bytes]) -> bytes:
    """Tells how many bytes one field of a hash holds, which is 0 for a missing field."""
    return integer(len(elements_of(db, words[1], HASH_KIND).get(words[2]) or b""))


@write_command(
    "HDEL key field ...",
    flags="write fast",
    group="hash",
    since="2.0.0",
    access=WRITE,
    event="hdel",
    key_flags="RW delete",
)
def hdel(db: Keyspace, words: list[bytes]) -> bytes:
    """Takes the named fields out of a hash, and counts those that it had. An empty hash ceases to exist."""
    return remove_named(db, words, HASH_KIND)


@write_command(
    "HINCRBY key field increment:integer",
    flags="write denyoom fast",
    group="hash",
    since="2.0.0",
    access=BOTH,
    event="hincrby",
)
def hincrby(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds a whole amount to a counter in a hash and replies with the result. A missing field counts as 0."""
    increment = parse_integer(words[3])
    value = elements_of(db, words[1], HASH_KIND).get(words[2])
    number = increment + (0 if value is None else parse_integer(value, "hash value is not an integer"))
    if not INTEGER_MIN <= number <= INTEGER_MAX:
        raise ClientError("increment or decrement would overflow")
    _add(db, words, amount=b"%d" % increment, result=b"%d" % number)
    return integer(number)


def _add(db: Keyspace, words: list[bytes], *, amount: bytes, result: bytes) -> None:
    fields = db.write(words[1], HASH_KIND)
    if db.rules.merges_writes:
        fields.add(words[2], amount, result)
    else:
        fields.rewrite(words[2], result)


@write_command(
    "HINCRBYFLOAT key field increment:double",
    flags="write denyoom fast",
    group="hash",
    since="2.6.0",
    access=BOTH,
    event="hincrbyfloat",
)
def hincrbyfloat(db: Keyspace, words: list[bytes]) -> bytes:
    """Adds a decimal amount, which may be negative, to the number in a field. The sum comes back as text."""
    increment = parse_float(words[3])
    if isinstance(increment, float):  # Only an infinite one is.
        raise ClientError("value is NaN or Infinity")
    value = elements_of(db, words[1], HASH_KIND).get(words[2])
    try:
        before = parse_float(b"0" if value is None else value)
    except ClientError:
        raise ClientError("hash value is not a float") from None
    total = format_float(add_floats(before, increment))
    _add(db, words, amount=words[3], result=total)
    return bulk(total)


@key_command(
    "HRANDFIELD key [count:integer [WITHVALUES]]",
    flags="readonly",
    group="hash",
    needs_leader=True,
    since="6.2.0",
    instead="HRANDFIELD with a smaller count",
)
def hrandfield(db: Keyspace, words: list[bytes]) -> bytes:
    """Samples the fields of a hash. With a negative count, a field can come several times."""
    if len(words) == 2:
        return random_name(db, words[1], HASH_KIND)
    fields, names = random_names(db, words, HASH_KIND, option=b"WITHVALUES")
    if len(words) == 3:
        return bulks(names)
    values = (
        budget_of_repeated().look_up(names, fields.get)
        if words[2].startswith(b"-")
        else [fields.get(name) for name in names]
    )
    pairs = [(bulk(name), bulk(value)) for name, value in zip(names, values, strict=True)]
    return array([array(pair) for pair in pairs]) if db.resp == 3 else mapping(pairs, 2)


@key_command(
    f"HSCAN key cursor:integer {SCAN_OPTIONS} [NOVALUES]",
    flags="readonly",
    group="hash",
    needs_leader=True,
    since="2.8.0",
)
def hscan(db: Keyspace, words: list[bytes]) -> bytes:
    """Reads a hash page by page, as pairs of field and value. The cursor is 0 after the last page."""
    fields, cursor, names, wants_names = scan_names(db, words, HASH_KIND)
    if wants_names:
        return scan_reply(cursor, names)
    return scan_reply(cursor, [word for name in names for word in (name, fields.get(name) or b"")])
