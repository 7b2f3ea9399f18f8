"""Bugs in the rule that a write which survives a removal keeps its expiry."""

from __future__ import annotations

from respkv.datatypes.collection import Collection
from respkv.datatypes.types.unexpired import Unexpired
from respkv.keyspace.endings import Endings
from respkv.keyspace.key_changes import KeyChanges
from respkv.repair.reaping import tombstones
from respkv.versions import records
from respkv.versions.records import ABSENT, FOREVER
from tests.simulation.bug import Patch, bug


@bug("emptied key loses its expiry")
def emptied_key_loses_its_expiry() -> list[Patch]:
    def end_emptied(self, partition, collection):
        if collection.will_expire():
            collection.set_expiry(self.next_version(partition, ABSENT), FOREVER)

    return [(KeyChanges, "end_emptied", end_emptied)]


@bug("deleted string loses its expiry")
def deleted_string_loses_its_expiry() -> list[Patch]:
    tombstone = records.tombstone
    return [(records, "tombstone", lambda *, stamp, actor, expire_at_ms=None: tombstone(stamp=stamp, actor=actor))]


@bug("increment leaves its deadline behind")
def increment_leaves_its_deadline_behind() -> list[Patch]:
    add = Unexpired.add

    def add_alone(self, name, amount, result):
        if name in self.cells and self.expire_at_ms(name):
            self._part.add(name, amount, result)
        else:
            add(self, name, amount, result)

    return [(Unexpired, "add", add_alone)]


@bug("next life keeps the old expiry")
def next_life_keeps_the_old_expiry() -> list[Patch]:
    return [(Collection, "end_expiry", lambda self, version, as_of: None)]


@bug("next life undoes a later EXPIRE")
def next_life_undoes_a_later_expire() -> list[Patch]:
    end_expiry = Collection.end_expiry
    return [(Collection, "end_expiry", lambda self, version, as_of: end_expiry(self, version, as_of=version))]


@bug("floor rises over a deleted key")
def floor_rises_over_a_deleted_key() -> list[Patch]:
    return [(Endings, "may_raise_floor", lambda self, key, now_ms: self.is_in_step and key.expire_at_ms() <= now_ms)]


@bug("tombstone waits for its expiry")
def tombstone_waits_for_its_expiry() -> list[Patch]:
    return [(tombstones, "END_EXPIRY", tombstones.KEEP)]


@bug("tombstone is purged with its expiry")
def tombstone_is_purged_with_its_expiry() -> list[Patch]:
    return [(tombstones, "END_EXPIRY", tombstones.REAP)]
