"""Sections and blocks that are changed without being unpacked, compared with a dictionary and a list."""

from __future__ import annotations

import random

import pytest
from msgspec.msgpack import encode

from respkv.datatypes.elements.sections import Section, bytes_in
from respkv.datatypes.types.ranking import Block, ranked


def random_cell(rng: random.Random, seed: int) -> object:
    version = rng.randrange(1, 200).to_bytes(8) + b"an actor"
    if seed % 3 == 0 and rng.random() < 0.05:
        return [[version, b"\0" * 7 + b"\xffan other"], []]
    # Some values contain what a packed name looks like.
    return version + rng.choice([b"", b"", b"v" * 300, encode(b"%d" % rng.randrange(30)) + encode(b"false")])


@pytest.mark.parametrize("seed", range(6))
def test_a_packed_section_has_the_row_and_the_summary_of_its_cells(seed: int) -> None:
    rng, expected, section = random.Random(seed), {}, Section({})
    kept_packed = kept_digest = 0
    for _ in range(300):
        section.close()
        section.packed_uses_count = 0
        section = section.copy()
        name = b"%d" % rng.randrange(30) if rng.random() < 0.95 else b"n" * 256
        old = section.get(name)
        assert old == expected.get(name)
        cell = None if old is not None and rng.random() < 0.8 else random_cell(rng, seed)
        section.change(name, old=old, cell=cell)
        if cell is None:
            del expected[name]
        else:
            expected[name] = cell
        section.count, section.packed_bytes = len(expected), bytes_in(expected)
        kept_packed += section.cells is None
        kept_digest += section.digest != 0
        assert section.pack() == encode(expected)
        assert section.summary() == Section(dict(expected)).summary()
    assert min(kept_packed, kept_digest) > 150


@pytest.mark.parametrize("name_bytes_max", [3, 400, 100_000])
def test_a_packed_block_has_the_row_of_its_members(name_bytes_max: int) -> None:
    rng, expected, block = random.Random(1), set(), Block()
    members = [ranked(float(rng.randrange(-3, 4)), rng.randbytes(rng.randrange(name_bytes_max))) for _ in range(32)]
    for _ in range(150):
        block.leave()
        block.packed, block.count = encode(sorted(expected)), len(expected)
        member = rng.choice(members)
        (block.remove if member in expected else block.add)(member)
        expected ^= {member}
        assert block.members is None or name_bytes_max > 1 << 16
        assert block.pack() == encode(sorted(expected))
