"""Long values of an RDB file are read in steps, with the result of reading them whole."""

from __future__ import annotations

import random
import tracemalloc
from collections import deque

import lzf  # type: ignore[import-not-found]
import pytest

from respkv.datatypes.dumps import long_elements, restored
from respkv.datatypes.rdb import encoding, files, streams
from respkv.datatypes.rdb.encoding import FileReader, length, sealed
from respkv.datatypes.types.consumer_groups import Group
from respkv.datatypes.types.entry_ids import pack_id
from respkv.errors import MalformedDumpError
from tests.support.long_values import NAMES, body_of


def file_of(body, **options):
    return files.File(b"".join(files.packed_file([files.packed_body(b"k", 0, body)])), whole_bytes_max=0, **options)


def assert_read_alike(body):
    kind, value = restored(sealed(body))
    (entry,) = file_of(body).records()
    found = list(long_elements(entry.value))
    if kind.pieces is None:
        assert sorted(found) == sorted(kind.cells_of(value))
    else:
        assert found == list(kind.pieces.divide(value))
    assert entry.value.payload() == sealed(body)


@pytest.mark.parametrize("name", NAMES)
def test_the_steps_have_the_elements_of_the_whole_value(name, monkeypatch):
    monkeypatch.setattr(encoding, "STEP_BYTES", 1000)
    assert_read_alike(body_of(name, size_bytes=10_000, element_bytes=40))


def test_the_late_entries_of_a_stream_stay_late():
    kind, stream = restored(sealed(body_of("stream", size_bytes=400, element_bytes=20)))
    group = Group(stream, b"workers")
    group.acknowledge(pack_id(3, 0))
    group.put_late(pack_id(3, 0))
    body = kind.dump(stream, stream.context)
    assert streams._LATE.name in body
    assert_read_alike(body)


@pytest.mark.parametrize("seed", range(10))
def test_a_compressed_string_is_read_in_chunks(seed, monkeypatch):
    monkeypatch.setattr(encoding, "STEP_BYTES", 3000)
    rng = random.Random(seed)
    words = [rng.randbytes(rng.randrange(1, 40)) * rng.choice([1, 1, 2, 50]) for _ in range(100)]
    text = b"".join(rng.choices(words, k=300))
    packed = lzf.compress(text)

    def chunks_of(size):
        return FileReader(b"\xc3" + length(len(packed)) + length(size) + packed, 0, lambda: None).chunks()

    size, chunks = chunks_of(len(text))
    found = list(chunks)
    assert (size, b"".join(found)) == (len(text), text)
    assert max(map(len, found)) < 12_000
    with pytest.raises(MalformedDumpError):
        list(chunks_of(len(text) + 1)[1])


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_reading_a_long_value_takes_little_memory(name):
    releases = []
    file = file_of(body_of(name, size_bytes=8 << 20, element_bytes=1000), release=lambda: releases.append(None))
    releases.clear()
    tracemalloc.start()
    try:
        (entry,) = file.records()
        deque(long_elements(entry.value), maxlen=0)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2 << 20
    assert len(releases) >= 3
