"""A coordinator merges and logs a record in the same turn, even if it has to load the key first.

A freeze between the two would lose the record: it drops the log, and writes what is merged to the tables.
"""

from __future__ import annotations

from respkv.storage import store_loading, store_unloading
from tests.coordinator.lab import Lab, cold_lab, version, wire_key


def told(lab: Lab, line: str) -> list[str]:
    """Return what happens in one turn."""
    lab.out.clear()
    lab.run(line)
    return lab.out


def load(lab: Lab, text: str, line: str) -> list[str]:
    """Return what happens once the tables have been read."""
    lab.out.clear()
    lab.load_queue.loaded(1, [version(text)])
    lab.run(line)
    return lab.out


def drop_from_memory(lab: Lab, key: str) -> None:
    """Freeze a key to the tables, and unload it."""
    lab.store.residency.bound(1)
    list(lab.store.freeze([]).batches())
    lab.store.written_out()
    store_unloading.unload(lab.store, 0, keep=lab.load_queue.keys, partitions_max=16)
    assert store_loading.cold(lab.store, [wire_key(key)])


def test_a_fallback_counts_once_its_copy_is_merged_and_logged() -> None:
    lab = cold_lab("abcd")
    lab.run("c1 set k1 v")
    assert told(lab, "b ack 1 ; c closes") == ["log hints c k1=v@101", "load 1 k1"]
    assert load(lab, "-", "state") == ["c1 +OK", "reads=0 writes=1 waiting=0 hints=c:k1", "log hints c k1=v@101"]


def test_a_late_hint_is_logged_with_its_record() -> None:
    lab = cold_lab("abcd", w="1")
    lab.run("c1 set k1 v")
    lab.run("b ack 1 ; d ack 1")
    assert told(lab, "wait 1000") == ["log hints c k1=v@101", "load 1 k1"]
    assert load(lab, "-", "held k1") == ["held k1=v@101", "log hints c k1=v@101"]


def test_a_blocking_repair_counts_once_it_is_merged_and_logged() -> None:
    lab = Lab("abc", sloppy="no")
    lab.run("hold k v@5")
    lab.run("c1 get k")
    drop_from_memory(lab, "k")
    assert told(lab, "b records 1 w@6") == ["load 1 k"]
    assert load(lab, "v@5", "held k") == ["c1 $1 w", "held k=w@6", "log writes k=w@6"]


def test_an_async_repair_is_logged_when_it_is_merged() -> None:
    lab = Lab("abc")
    lab.run("read-repair async")
    lab.run("hold k v@5")
    lab.run("c1 get k")
    drop_from_memory(lab, "k")
    assert told(lab, "b records 1 w@6") == ["c1 $1 w", "load 1 k"]
    # The key was written meanwhile.
    assert load(lab, "x@9", "held k") == ["held k=x@9", "log writes k=w@6"]


def test_a_write_that_is_sent_again_is_merged_logged_and_sent_in_one_turn() -> None:
    lab = Lab("abc")
    lab.run("c1 set k v")
    drop_from_memory(lab, "k")
    assert told(lab, "b newer 1 0") == ["load 1 k"]
    assert load(lab, "v@101", "held k") == ["held k=v@112", "log writes k=v@112", "-> bc #2 write k=v@112"]
    assert told(lab, "b ack 2") == ["c1 +OK"]


def test_a_read_is_asked_again_after_a_new_ring_although_the_disk_is_slow() -> None:
    lab = Lab("abcd")
    lab.run("hold k v@5")
    # The answer of c is still to come when the second read is late.
    lab.run("c1 get k")
    lab.run("wait 50")
    assert told(lab, "b records 1 v@5") == ["c1 $1 v"]
    lab.run("c2 get k")
    drop_from_memory(lab, "k")
    assert told(lab, "view n=2") == ["load 1 k"]
    lab.run("wait 1000")
    assert load(lab, "v@5", "wait 0") == ["-> b #3 read k"]
    assert told(lab, "b records 3 v@5") == ["c2 $1 v"]
