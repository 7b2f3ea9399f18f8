"""Merging the definitions of indexes."""

import random
from functools import partial, reduce
from itertools import permutations

import msgspec
import pytest

from respkv.config import shared_config
from respkv.config.index_definitions import NO_INDEXES, Entry, are_valid, changed, merge, newest_stamp
from respkv.config.settings import Settings


@pytest.mark.parametrize("seed", range(30))
def test_all_nodes_end_with_the_last_change_of_each_index(seed):
    """Old configs arrive at any time. Stamps do not rise from one node to the next, as with clocks that differ."""
    rng = random.Random(seed)
    nodes, sent, last = [NO_INDEXES] * 3, [NO_INDEXES], {}
    for _ in range(60):
        me = rng.randrange(3)
        if rng.random() < 0.3:
            stamp = (newest_stamp(nodes[me]) // 3 + rng.randint(1, 5)) * 3 + me
            entry = Entry(rng.randrange(2), rng.choice([b"a", b"b"]), stamp, rng.choice([(), (b"%d" % stamp,)]))
            nodes[me] = changed(nodes[me], [entry], is_known_to_all=len(set(nodes)) == 1)
            last[entry[:2]] = max(entry, last.get(entry[:2], entry))
        else:
            nodes[me] = merge(nodes[me], rng.choice([*nodes, *nodes, rng.choice(sent)]), flush_stamps={})
        assert are_valid(nodes[me])
        sent.append(nodes[me])
    for node in nodes:
        for other in rng.sample(sent, len(sent)):
            node = merge(node, other, flush_stamps={})  # noqa: PLW2901
        assert node.defined() == sorted(entry for entry in last.values() if entry.words)


def test_dropped_indexes_are_forgotten_once_all_know_of_them():
    definitions = NO_INDEXES
    for number in range(1, 100):
        for stamp, words in ((2 * number, (b"SCHEMA",)), (2 * number + 1, ())):
            definitions = changed(definitions, [Entry(0, b"%d" % number, stamp, words)], is_known_to_all=True)
    assert definitions.entries == (Entry(0, b"99", 199, ()),)


def test_a_flush_removes_the_older_indexes_of_its_database():
    entries = [Entry(0, b"old", 4, (b"x",)), Entry(0, b"new", 5, (b"x",)), Entry(1, b"other", 1, (b"x",))]
    definitions = changed(NO_INDEXES, entries, is_known_to_all=False)
    assert merge(definitions, NO_INDEXES, flush_stamps={0: 5}).defined() == entries[1:]


def test_a_config_without_indexes_has_the_bytes_of_earlier_formats():
    config = shared_config.founding_config(Settings(), {})
    indexed = shared_config.with_indexes(
        config, changed(NO_INDEXES, [Entry(0, b"i", 9, (b"x",))], is_known_to_all=True)
    )
    assert len(msgspec.msgpack.decode(shared_config.encode(config))) == len(config.__struct_fields__) - 2
    assert shared_config.decode(shared_config.encode(indexed)) == indexed != config


def test_additions_merge_in_any_order_and_end_with_their_index():
    index = Entry(0, b"i", 1, (b"x",))
    base = changed(NO_INDEXES, [index], is_known_to_all=False)

    def after(stamp, words):
        return changed(base, [Entry(0, b"i", stamp, words)], is_known_to_all=True)

    def merged(configs):
        result = reduce(partial(merge, flush_stamps={}), configs)
        assert are_valid(result)
        return result

    altered = [base, after(2, index.adding((b"a",))), after(4, index.adding((b"b",)))]
    for configs in permutations(altered):
        assert merged(configs).additions() == {(0, b"i"): [(b"a",), (b"b",)]}
    for words in ((), (b"y",)):
        for configs in permutations([*altered, after(3, words)]):
            assert merged(configs).entries == (Entry(0, b"i", 3, words),)
    assert merge(altered[2], NO_INDEXES, flush_stamps={0: 3}).entries == ()
