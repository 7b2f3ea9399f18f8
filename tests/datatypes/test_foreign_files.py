"""Hashes with templates, and what KeyDB, Dragonfly and Valkey add to the format of Redis."""

from __future__ import annotations

import pytest

from respkv.copying.follow.equality import are_payloads_equal
from respkv.datatypes.dumps import DAMAGED, long_elements, rereading_for, restored, whole_payload, why_refused
from respkv.datatypes.rdb import dialects
from respkv.datatypes.rdb.encoding import sealed, string
from respkv.datatypes.rdb.files import Entry, File, LongEntry, Omission
from respkv.datatypes.rdb.listpacks import listpack
from respkv.errors import ClientError, MalformedDumpError
from tests.support.foreign_files import (
    DRAGONFLY,
    KEYDB,
    LATER_IN_DRAGONFLY,
    LATER_MS,
    fact,
    file_of,
    keydb_expiry,
    padded,
    record,
    strings,
    template,
)

LAST = record(0, b"last", string(b"1"))
ADA = {b"age": b"36", b"name": b"Ada"}
NAMES = (b"\x00" + string(listpack(list(ADA))), b"\x01\x02" + strings(*ADA))
PACKED, PLAIN = string(listpack([300, 36, b"Ada"])), b"\xc0\x24" + string(b"Ada")
TEMPLATES = b"REDIS0015" + template(1, b"other") + template(300, *ADA)
WITH_NAMES = [(number, names + values) for names in NAMES for number, values in ((29, PACKED), (31, PLAIN))]


def records_before_last(header, *records, **options):
    *found, last = File(file_of(header, *records, LAST), **options).records()
    assert last.key == b"last"
    return found


@pytest.mark.parametrize(("number", "value"), [(30, PACKED), (32, b"\x41\x2c" + PLAIN), *WITH_NAMES])
@pytest.mark.parametrize("whole_bytes_max", [0, 1000])
def test_a_hash_with_a_template_is_read_from_a_file(number, value, whole_bytes_max):
    (entry,) = records_before_last(TEMPLATES, record(number, b"k", value), whole_bytes_max=whole_bytes_max)
    assert restored(entry.payload).elements == ADA


@pytest.mark.parametrize(("number", "value"), WITH_NAMES)
def test_the_dump_of_a_hash_with_a_template_equals_that_of_its_copy(number, value):
    payload = sealed(bytes((number,)) + value, 15)
    for age in (b"36", b"37"):
        copy = sealed(b"\x04\x02" + strings(b"name", b"Ada", b"age", age))
        assert are_payloads_equal(payload, copy, now_ms=0) == (age == b"36")


@pytest.mark.parametrize(
    "body",
    [
        b"\x1d" + NAMES[0] + string(listpack([300, 36])),
        b"\x1d" + NAMES[0] + string(listpack([300, 36, b"Ada", 1])),
        b"\x1f\x01\x02" + strings(b"age", b"age") + PLAIN,
        b"\x1f\x01\x00",
        b"\x1f\x01\x81" + b"\xff" * 8,
        b"\x1f\x02\x02" + strings(*ADA) + PLAIN,
        b"\x1e" + PACKED,
        b"\x20\x01" + PLAIN,
    ],
)
def test_a_dump_whose_names_do_not_fit_its_values_is_refused(body):
    with pytest.raises(MalformedDumpError):
        restored(sealed(body, 15))


@pytest.mark.parametrize("packed", [listpack([2, 36, b"Ada"]), listpack([b"x", 36]), listpack([]), b"damaged"])
def test_a_hash_whose_template_is_unknown_is_damaged_and_the_next_key_is_found(packed):
    (entry,) = records_before_last(TEMPLATES, record(30, b"k", string(packed)))
    with pytest.raises(MalformedDumpError):
        restored(entry.payload)
    assert why_refused(entry.payload) == DAMAGED


@pytest.mark.parametrize(
    ("number", "value", "elements"),
    [
        (2, b"\x02" + strings(b"1", b"2"), [(b"1",), (b"2", b"", b"%d" % LATER_MS)]),
        (11, string(b"\2\0\0\0\2\0\0\0\1\0\2\0"), [(b"1",), (b"2", b"", b"%d" % LATER_MS)]),
        (4, b"\x02" + strings(b"1", b"a", b"2", b"b"), [(b"1", b"a"), (b"2", b"b", b"%d" % LATER_MS)]),
    ],
)
def test_an_element_of_keydb_keeps_its_expiry(number, value, elements):
    expiries = keydb_expiry(b"2") + keydb_expiry(b"removed")
    (entry,) = records_before_last(KEYDB, fact(b"mvcc-tstamp", b"1"), record(number, b"k", value), expiries)
    kind, whole = restored(whole_payload(entry.value))
    assert list(kind.pieces.divide(whole)) == elements
    assert number == 11 or list(long_elements(entry.value)) == elements


def test_the_expiries_of_keydb_have_a_limit(monkeypatch):
    monkeypatch.setattr(dialects, "UNPACKED_BYTES_MAX", 200)
    with pytest.raises(ClientError, match="so many expiring members"):
        records_before_last(KEYDB, record(2, b"k", b"\x01\x01a"), keydb_expiry(b"a"), keydb_expiry(b"b"))


@pytest.mark.parametrize(
    ("records", "kinds", "named"),
    [
        (record(5, b"k", b"\x01\x01a" + bytes(8)) + keydb_expiry(b"a"), [LongEntry, Omission], b"members of k"),
        (keydb_expiry(b"a"), [Omission, Omission], b"keydb-subexpire-when at byte"),
        (LAST + fact(b"keydb-later", b"1"), [Entry, Omission], b"keydb-later at byte"),
        (b"\xfc" + bytes(8) + fact(b"owner", b"1"), [Omission], b"owner at byte"),
        (record(64, b"job", string(b"return 1") + bytes(16) + b"\x01\x01k\x00"), [Entry], b"job"),
    ],
)
def test_what_a_key_of_keydb_loses_is_named(records, kinds, named):
    found = records_before_last(KEYDB, records)
    assert list(map(type, found)) == kinds
    assert named in found[-1][0]


@pytest.mark.parametrize("second", [b"", fact(b"keydb-subexpire-when", b"soon")])
def test_an_expiry_of_keydb_without_a_time_is_damage(second):
    key = record(2, b"k", b"\x01\x01a") + fact(b"keydb-subexpire-key", b"a")
    (rest,) = File(file_of(KEYDB, key, second, LAST)).records()
    assert "damaged" in rest.reason


def test_facts_about_the_server_are_not_reported():
    header = b"REDIS0011" + fact(b"unknown", b"1")
    assert records_before_last(header, fact(b"slot-info", b"1,1,0"), fact(b"lua", b"return 1")) == []


@pytest.mark.parametrize("header", [DRAGONFLY, b"REDIS0009"])
def test_the_types_of_dragonfly_are_not_taken_for_templates(header):
    records = [
        record(30, b"document", string(b'{"a": 1}')),
        record(31, b"hash", b"\x02" + strings(b"a", b"1", LATER_IN_DRAGONFLY, b"b", b"2") + b"\xc0\xff"),
        record(32, b"set", b"\x02" + strings(b"a", LATER_IN_DRAGONFLY, b"b", b"-1")),
    ]
    payloads = [each.payload for each in records_before_last(header, *records)]
    document, *collections = map(restored, payloads)
    assert (document.elements, rereading_for(payloads[0])) == (b'{"a":1}', None)
    expected = [[(b"a", b"1", b"%d" % LATER_MS), (b"b", b"2")], [(b"a", b"", b"%d" % LATER_MS), (b"b",)]]
    assert [list(kind.pieces.divide(value)) for kind, value in collections] == expected
    long = records_before_last(header, *records[1:], whole_bytes_max=0)
    assert [list(long_elements(each.value)) for each in long] == expected


LIKE_AN_END = b"\xff" + bytes(8)
TRICKY = record(0, b"end", string(LIKE_AN_END + b"a" * 41)), record(0, b"", string(b"")), LAST


def keys_in(data):
    """Return None if `respkv restore` refuses the file before it writes."""
    try:
        file = File(data)
    except ClientError:
        return None
    return None if file.unknown_type is not None else [getattr(each, "key", each) for each in file.records()]


@pytest.mark.parametrize("header", [DRAGONFLY, b"REDIS0009"], ids=["named", "early"])
@pytest.mark.parametrize("leftovers", [b"\0", b"\xff", b"0123abcd", LAST, LIKE_AN_END], ids=repr)
def test_the_padding_of_dragonfly_is_ignored_whatever_it_holds(header, leftovers):
    whole = file_of(header, *TRICKY)
    data = padded(whole, leftovers)
    assert keys_in(data) == keys_in(data[:-9] + LIKE_AN_END) == [b"end", b"", b"last"]
    for size in range(len(whole) - 10, len(whole) + 10):
        # The end byte and the checksum lie before, across and after the end of a block.
        long = file_of(header, record(0, b"long", string(bytes(4096 - 8 - size))), *TRICKY)
        assert keys_in(padded(long, leftovers)) == [b"long", b"end", b"", b"last"]


@pytest.mark.slow
def test_a_file_of_dragonfly_that_is_cut_short_is_refused():
    whole = file_of(DRAGONFLY, *TRICKY)
    assert [size for size in range(len(whole)) if keys_in(whole[:size]) is not None] == []
    assert [size for size in range(len(whole) - 8) if keys_in(padded(whole[:size])) is not None] == []
    assert all(keys_in(padded(whole)[:size]) for size in range(len(whole), len(whole) + 50))


@pytest.mark.parametrize("header", [DRAGONFLY, b"REDIS0009"], ids=["named", "early"])
def test_a_damaged_file_of_dragonfly_is_refused(header):
    for damage in (bytes(4095), b"\xff", LIKE_AN_END + bytes(4096), b"\x00\x82", b"\xc9"):
        assert keys_in(padded(file_of(header, LAST, damage, LAST), LIKE_AN_END)) is None, damage
    assert keys_in(padded(file_of(header, LAST)[:-1] + b"\x01")) is None
