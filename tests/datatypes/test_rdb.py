"""Damaged values and files in Redis's format are refused with an error for the client."""

from __future__ import annotations

import pytest

from respkv.datatypes import rdb, rdb_files
from respkv.datatypes.dumps import restored
from respkv.datatypes.entry_ids import FIRST_ID
from respkv.datatypes.rdb_packed import listpack
from respkv.errors import ClientError, MalformedDumpError


def test_a_stream_with_negative_counts_is_refused() -> None:
    """These counts led from the second entry back to the first for ever. Random damage of real payloads never makes such a circle."""
    node = listpack([0, 0, -4, -6, b"field", b"value", 0, 0, 1, 0, 1, b"field", b"value", 0])
    with pytest.raises(MalformedDumpError):
        restored(rdb.sealed(b"\x13" + rdb.length(1) + rdb.string(FIRST_ID) + rdb.string(node)))


@pytest.mark.parametrize("data", [b"", b"\x40", b"\x02x", b"\xc3"])
def test_a_string_that_is_cut_off_is_refused(data: bytes) -> None:
    """Only RESTORE was tested with short payloads, and it caught the IndexError that FUNCTION RESTORE let through."""
    with pytest.raises(MalformedDumpError):
        rdb.Reader(data).string()


@pytest.mark.parametrize("data", [b"REDIS00", rdb_files.HEADER + b"\x00\x01k\x09\xff" + bytes(8)])
def test_a_file_that_ends_too_early_is_refused(data: bytes) -> None:
    """Other damaged files in tests have a whole header and a checksum, which finds the damage first."""
    with pytest.raises(ClientError):
        list(rdb_files.File(data).entries())
