"""Tests of the row that tells a start the newest stamp of the tables."""

from contextlib import closing

import pytest

from respkv.storage.disk.tables import Tables
from respkv.storage.disk.tables_salvage import salvage
from respkv.storage.freeze import HINTS_PARTITION, SECTIONS_PARTITION
from respkv.versions.records import string


def row(stamp, number=3):
    return number, b"k%d" % stamp, string(b"v", stamp=stamp, actor=b"an actor")


def opened(path):
    tables = Tables(path)
    tables.read_newest()
    return tables


def known(path):
    """Make tables that know their newest stamp, which is 7."""
    with closing(opened(path)) as tables:
        assert tables.write([row(7)])
        tables.newest.learn(7)
        assert tables.write_watermark(b"first")
        tables.write_out()


def stamp_in(path):
    with closing(opened(path)) as tables:
        return tables.newest.stamp


def test_each_batch_takes_its_newest_stamp_along(tmp_path):
    known(tmp_path)
    with closing(opened(tmp_path)) as tables:
        assert tables.newest.stamp == 7
        no_records = [(HINTS_PARTITION, b"hint", b"\xff"), (SECTIONS_PARTITION + 3, b"section", b"\xff" * 40)]
        assert tables.write([row(9), row(20, number=2 * SECTIONS_PARTITION), (3, b"k7", None), *no_records])
        assert tables.write([row(11)])
        tables.write_out()
    assert stamp_in(tmp_path) == 20


def test_the_stamp_is_unknown_until_a_freeze_has_followed_the_reading_of_all_rows(tmp_path):
    with closing(opened(tmp_path)) as tables:
        assert tables.write_watermark(b"first")
        tables.newest.learn(0)
        assert tables.write([row(7)])
        tables.write_out()
    assert stamp_in(tmp_path) is None


def test_the_stamp_is_unknown_after_a_freeze_of_an_earlier_release(tmp_path):
    known(tmp_path)
    with closing(Tables(tmp_path)) as tables:
        assert tables.write([row(9)])
        assert tables.write_watermark(b"second")
        tables.write_out()
    assert stamp_in(tmp_path) is None


@pytest.mark.slow
def test_the_stamp_is_unknown_in_tables_that_were_salvaged(tmp_path):
    known(tmp_path / "old")
    with closing(Tables(tmp_path / "old")) as source, closing(Tables(tmp_path / "new")) as target:
        salvage(source, target)
        assert target.watermark() == b"first"
    assert stamp_in(tmp_path / "new") is None
