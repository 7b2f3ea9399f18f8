"""What a script has written can be undone, whatever the keys held before."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from respkv.datatypes.elements import sections
from respkv.engine.table import find
from tests.support.beside_redis import Command, ask, forms
from tests.support.keyspace_alone import Leader, contents

KEYS = (b"a", b"b")
many = " ".join(f"{number} {number}" for number in range(12))
commands = forms(
    "SET key x", "SET key 5", "DEL key", "INCR key", "EXPIRE key 100", "PERSIST key", "RENAME a b", f"HSET key {many}",
    "HSET key 3 x", "HINCRBY key 3 2", "HDEL key 1 2 3 4 5 6 7 8 9 10", f"SADD key {many}", "SADD key x",
    "SREM key 3 x", "SUNIONSTORE key a b", f"ZADD key {many}", "ZADD key 7 x", "ZINCRBY key 2 3", "ZPOPMIN key 3",
    f"RPUSH key {many}", "LPUSH key x", "LPOP key 2",
    "RPOP key 30", "LINSERT key BEFORE 3 y", "LTRIM key 2 5", "XADD key * f v", "XADD key MAXLEN 1 * f v",
    "XGROUP CREATE key g 0", "SETBIT key 7 1", "SETBIT key 2 0", "SETBIT key 40000 1", "PFADD key x", "PFMERGE key",
    key=st.sampled_from(KEYS),
)  # fmt: skip
sequences = st.lists(st.one_of(commands), max_size=8)


def state(leader: Leader) -> object:
    store = leader.store
    versions = [leader.db.version(key) for key in KEYS]
    return (
        versions,
        [contents(store.get_whole(key)) for key in KEYS],
        store.key_counts.live[:],
        [set(keys) for keys in store.key_counts.volatile],
        leader.db.events,
        leader.db.pairs[:],
    )


@pytest.mark.slow
@pytest.mark.parametrize("cells_max", [4, 256])
@given(rounds=st.lists(st.tuples(sequences, sequences, st.booleans()), min_size=4, max_size=8))
@settings(max_examples=100, deadline=None)
def test_keys_are_what_they_were(cells_max: int, rounds: list[tuple[list[Command], list[Command], bool]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sections, "CELLS_MAX", cells_max)
        leader = Leader()
        for kept, undone, ends_turn in rounds:
            for words in kept:
                ask(leader, words, resp=2)
            before = state(leader)
            undo = leader.db.new_undo()
            for words in undone:
                command = find(words[0])
                assert command is not None
                for key in command.keys.of(words) if not command.subcommands else words[2:3]:
                    undo.keep(leader.store.partition(key), key)
                ask(leader, words, resp=2)
            undo.run()
            while not leader.store.garbage.is_empty():
                leader.store.garbage.free_some()
            assert state(leader) == before
            if ends_turn:
                leader.end_turn()
        leader.end_turn()
