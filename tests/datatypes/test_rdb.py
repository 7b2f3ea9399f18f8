"""Damaged values and files in Redis's format are refused, and what can be read of them is read."""

from __future__ import annotations

import lzf
import pytest

from respkv.datatypes.dumps import dumped_string, restored, why_incomplete, why_refused
from respkv.datatypes.rdb import encoding
from respkv.datatypes.rdb.files import Entry, File, Omission
from respkv.datatypes.rdb.listpacks import listpack, listpack_elements
from respkv.datatypes.types.entry_ids import FIRST_ID
from respkv.errors import ClientError, MalformedDumpError
from respkv.versions.records import STREAM


def test_a_stream_with_negative_counts_is_refused() -> None:
    """These counts led from the second entry back to the first for ever.

    Random damage of real payloads never makes such a circle.
    """
    node = listpack([0, 0, -4, -6, b"field", b"value", 0, 0, 1, 0, 1, b"field", b"value", 0])
    with pytest.raises(MalformedDumpError):
        restored(encoding.sealed(b"\x13" + encoding.length(1) + encoding.string(FIRST_ID) + encoding.string(node)))


@pytest.mark.parametrize("data", [b"", b"\x40", b"\x02x", b"\xc3"])
def test_a_string_that_is_cut_off_is_refused(data: bytes) -> None:
    """Only RESTORE was tested with short payloads, and it caught the IndexError that FUNCTION RESTORE let through."""
    with pytest.raises(MalformedDumpError):
        encoding.Reader(data).string()


END = b"\xff" + bytes(8)
A, B = b"\x00\x01a\x011", b"\x00\x01b\x012"
MODULE_ID = b"\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00"
MODULE_FIELDS = b"\x01\x05" + b"\x02\x05" + b"\x03" + bytes(4) + b"\x04" + bytes(8) + b"\x05\x02\xff\xff" + b"\x00"
OF_INDEXES, OF_DICTIONARIES = b"\xf7\x81~\xdf\xe2\x9d\xd7\xb1\xd0\x17", b"\xf7\x81\xb1\xc7m\xca\x97\xb4\xd0\x01"
"""How the records of RediSearch 2.10.5 begin. It also writes them if it has nothing to save."""


def names_in(data: bytes) -> list[bytes]:
    return [record[0] for record in File(data).records()]


@pytest.mark.parametrize(
    "data",
    [b"REDIS00", b"REDIS0009", b"REDIS0009" + A + b"\xff", b"REDIS0003" + A, b"REDIS9999" + END, b"VALKEY0x0" + END],
)
def test_a_file_without_a_proper_header_and_end_is_refused(data: bytes) -> None:
    with pytest.raises(ClientError):
        File(data)


@pytest.mark.parametrize(
    ("header", "end"), [(b"REDIS0003", b"\xff"), (b"REDIS0014", END), (b"VALKEY080", END), (b"VALKEY081", END)]
)
def test_files_of_all_versions_are_read(header: bytes, end: bytes) -> None:
    expiries = b"\xfd\x02\0\0\0" + A + B + b"\xfe\x03\xfc" + bytes(8) + A
    one, two = dumped_string(b"1"), dumped_string(b"2")
    assert list(File(header + expiries + end).records()) == [
        Entry(b"a", 2000, one, 0),
        Entry(b"b", 0, two, 0),
        Entry(b"a", 1, one, 3),
    ]


@pytest.mark.parametrize(
    ("header", "record", "names"),
    [
        (b"REDIS0011", b"\xf7" + MODULE_ID + b"\x02\x01" + MODULE_FIELDS, [b"data of the module vectorset"]),
        (b"REDIS0013", OF_DICTIONARIES + b"\x02\x01\x00" + OF_INDEXES + b"\x02\x01\x02\x00\x00", []),
        (b"REDIS0013", OF_INDEXES + b"\x02\x01\x02\x01" + MODULE_FIELDS, [b"the search indexes of Redis"]),
        (b"REDIS0013", OF_DICTIONARIES + b"\x02\x02\x02\x01" + MODULE_FIELDS, [b"the dictionaries of FT.DICTADD"]),
        (b"REDIS0011", b"\x07\x01k" + MODULE_ID + MODULE_FIELDS, [b"k"]),
        (b"REDIS0011", b"\x10\x01k\x07damaged", [b"k"]),
        (b"REDIS0006", b"\x03\x01k\x02\x01x\xfd\x01y\x031.5", [b"k"]),
        (b"REDIS0013", b"\xf3\x01meta" + MODULE_FIELDS + b"\x00\x01k\x01v", [b"k", b"metadata of k"]),
        (b"VALKEY080", b"\xf3\x03job\x02\x01\x05\x07\x07", [b"some keys of the slots 1-5 7-7"]),
        (b"REDIS0015", b"\xf2\x07\x02\x01f\x01g" + b"\x20\x01k\x07\x01v\xc0\x01" + b"\x1e\x01l\x02lp", [b"k", b"l"]),
        (b"REDIS0015", b"\x21\x01k\x05", [b"k"]),
        (b"REDIS0017", b"\x21\x01k\x05\x04bits" + b"\x24\x01l\x05", [b"k", b"l"]),
        (b"REDIS0017", b"\xf1\x00\x01k\x01v", [b"k", b"the flag NO-EVICT of k"]),
        (b"VALKEY081", b"\x17\x01k\x01\x04path\x01\x01f\x01v", [b"k"]),
    ],
)
def test_the_keys_behind_what_cannot_be_restored_are_found(header: bytes, record: bytes, names: list[bytes]) -> None:
    assert names_in(header + A + record + B + END) == [b"a", *names, b"b"]


@pytest.mark.parametrize(
    ("record", "reason"), [(b"\x63\x01k", "the type 99"), (b"\x00\x01k\x3f", "damaged"), (b"\xff", "damaged")]
)
def test_the_rest_of_a_file_is_named_if_the_end_of_a_record_is_unknown(record: bytes, reason: str) -> None:
    data = b"REDIS0009" + A + record + B + END
    first, rest = File(data).records()
    assert isinstance(rest, Omission)
    assert (first[0], rest.name) == (b"a", b"everything from byte 14 of %d on" % len(data))
    assert reason in rest.reason


def test_both_forms_of_a_set_whose_members_expire_are_read_from_a_file() -> None:
    first = (5000).to_bytes(8, "little")
    packed = b"\x22\x01k" + first + encoding.string(listpack([b"x", 5000, b"y", 0]))
    table = b"\x23\x01l" + first + b"\x02" + b"\x01\x01x" + b"\x00\x01y"
    values = [restored(each.payload).elements for each in File(b"REDIS0017" + packed + table + END).records()]
    assert [(sorted(value), value.expiries) for value in values] == [([b"x", b"y"], {b"x": 5000})] * 2


def test_a_value_of_a_later_version_is_read() -> None:
    body = b"\x00\x01a" + (81).to_bytes(2, "little")
    assert restored(body + encoding.checksum(body).to_bytes(8, "little")).elements == [b"a"]


def test_a_zipmap_is_read() -> None:
    zipmap = b"\x02" + b"\x01a\x01\x02xzz" + b"\x01b\xfe\x2c\x01\0\0\x00" + b"y" * 300 + b"\xff"
    assert restored(encoding.sealed(b"\x09" + encoding.string(zipmap))).elements == {b"a": b"x", b"b": b"y" * 300}


@pytest.mark.parametrize(("size", "behind"), [(2**14 - 1, b"\x7f\xff"), (2**21 - 1, b"\x7f\xff\xff")])
def test_both_forms_of_a_size_at_the_border_are_read_and_the_short_one_is_written(size: int, behind: bytes) -> None:
    elements = [b"x" * (size - 5), b"last"]
    short = listpack(elements)
    assert b"x" + behind + b"\x84last" in short
    long = (len(short) + 1).to_bytes(4, "little") + short[4:].replace(b"x\x7f", b"x\x00\xff")
    assert list(listpack_elements(short)) == list(listpack_elements(long)) == elements


def compressed(text: bytes, *, size: int = 0) -> bytes:
    packed = lzf.compress(text)
    return b"\xc3" + encoding.length(len(packed)) + encoding.length(size or len(text)) + packed


@pytest.mark.parametrize(
    ("start", "nodes_count"), [(b"\x12\x01\x02", 1), (b"\x12\x02\x02", 2)], ids=["one node", "two nodes"]
)
def test_compression_cannot_make_any_number_of_elements(
    monkeypatch: pytest.MonkeyPatch, start: bytes, nodes_count: int
) -> None:
    payload = encoding.sealed(start + b"\x02".join([compressed(listpack([1] * (3000 // nodes_count)))] * nodes_count))
    assert restored(payload).elements == [b"1"] * 3000
    monkeypatch.setattr(encoding, "UNPACKED_ELEMENTS_MAX", 2000)
    with pytest.raises(ClientError, match="too much memory"):
        restored(payload)
    assert restored(encoding.sealed(b"\x12\x01\x02" + encoding.string(listpack([1] * 3000)))).elements == [b"1"] * 3000


def test_the_densest_compression_is_read_and_no_memory_is_reserved_for_a_denser_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    text = bytes(1 << 20)
    assert restored(encoding.sealed(b"\x00" + compressed(text))).elements == [text]
    monkeypatch.delattr(lzf, "decompress")
    with pytest.raises(MalformedDumpError):
        restored(encoding.sealed(b"\x00" + compressed(text, size=500 << 20)))


def test_damaged_payloads_can_be_explained() -> None:
    assert "type 7" in why_refused(encoding.sealed(b"\x07\xff"))
    without_producers = encoding.sealed(b"\x1a" + bytes(10) + b"\xff")
    assert restored(without_producers).kind.code == STREAM
    assert "IDMP" in why_incomplete(without_producers)


@pytest.mark.parametrize("size", [0, 1, 63, 64, 16383, 16384])
def test_a_string_is_read_up_to_the_last_byte_of_the_data_and_no_further(size):
    text = bytes(range(256)) * 64
    packed = b"\0" + encoding.string(text[:size])
    for make in (encoding.Reader, lambda data, position: encoding.FileReader(data, position, list)):
        reader, skipper = make(packed, 1), make(packed + b"next", 1)
        skipper.skip_string()
        assert (reader.string(), reader.position, skipper.position) == (text[:size], len(packed), len(packed))
        for end in {2, len(packed) - 1} - {len(packed)}:
            for read in (encoding.Reader.string, encoding.Reader.skip_string):
                with pytest.raises(MalformedDumpError):
                    read(make(packed[:end], 1))
