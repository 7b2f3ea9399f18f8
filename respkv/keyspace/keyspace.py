"""The keys that this node leads, as commands read and change them. Pure.

A command is a plain function of a `Keyspace` and the words of the request. It finds everything in memory, and nothing
else happens while it runs. `executor` calls it, and sends what `key_changes` has collected to the replicas.

Rule 1: A command raises its errors before it changes anything.
Rule 2: A key that has expired does not exist. Its elements are removed before the next write, never by reading.
Rule 3: A collection without elements does not exist either, and has lost its expiry.
Rule 4: Nor does a hash whose fields have all expired. A write adds to it nevertheless (see `datatypes.fields`).
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import cast

from respkv.coordinator.request_stats import CoordinatorStatistics
from respkv.datatypes.collection import Collection, open_record
from respkv.datatypes.elements.parts import Part
from respkv.datatypes.fields import Fields, deadlines_of
from respkv.datatypes.packed import delta_of_expiry, expiring, incremented, value_in
from respkv.datatypes.packed_totals import incremented_among_others
from respkv.datatypes.types.consumer_groups import keep_late_entries
from respkv.datatypes.types.deadlines import DEADLINES
from respkv.datatypes.types.lists import List
from respkv.datatypes.types.sorted_sets import SortedSet
from respkv.datatypes.types.unions import PIECE_BYTES, StringView, copy_union, is_union, set_bit, set_registers, view_of
from respkv.errors import ClientError, WrongTypeError
from respkv.keyspace.actor import LocalActor
from respkv.keyspace.endings import earliest_version
from respkv.keyspace.key_changes import KeyChanges
from respkv.keyspace.limits import Limits
from respkv.keyspace.room import Room
from respkv.keyspace.rules import Rules
from respkv.keyspace.sample import Sample
from respkv.leader.script_cache import Scripts
from respkv.resp.numbers import INTEGER_MIN, parse_integer
from respkv.resp.writer import null
from respkv.storage.key_counts import ENTRY_OVERHEAD_BYTES
from respkv.storage.store import Store
from respkv.transport.turn import Turn
from respkv.versions import records
from respkv.versions.clock import LOGIC_BITS, HybridClock
from respkv.versions.records import (
    ABSENT,
    COLLECTION,
    EXPIRING_HEADER_BYTES,
    FOREVER,
    FORM_AT,
    HASH,
    HEADER_BYTES,
    LIST,
    SIBLINGS,
    SORTED_SET,
    STRING,
    TYPE_AT,
    VALUE,
    VALUE_EXPIRING,
)

Run = Callable[["Keyspace", list[bytes]], bytes]
"""Runs a command, which it gets as words, and returns the reply."""


class Keyspace(KeyChanges):
    """The keys.

    The owner sets `scripts`. The caller of a command calls `begin` before it, and `end` after it.
    """

    def __init__(
        self,
        *,
        store: Store,
        clock: HybridClock,
        turn: Turn,
        local_actor: LocalActor,
        statistics: CoordinatorStatistics,
        rng: random.Random,
        rules: Rules,
        limits: Limits,
    ) -> None:
        super().__init__(store=store, clock=clock, turn=turn, local_actor=local_actor, rules=rules)
        self._statistics, self.rng, self.limits = statistics, rng, limits
        self.scripts: Scripts
        self.asked: list[bytes] | None = None
        """The keys that the other replicas were asked about. They are in memory. None if no replica has to be asked."""
        self.usable: set[bytes] | None = None
        """`asked` as a set, because scripts may have thousands. The first script of a command makes it."""
        self.has_fragments = False
        """Whether this node is only a fallback for these keys, so that it may lack elements of collections."""
        self.prefix = b""
        """The prefix of the database, inside a script or a transaction. Other commands can tell it by their keys."""
        self.resp, self.has_replaced = 2, False
        self.seen: bytes | None = None
        """What the client has read of a key that keeps siblings. Its SET replaces only that."""
        self.reserved: dict[bytes, dict[bytes, tuple[float, bytes | None]]] = {}
        """Keys that only some commands may use (see `blocked`). For each token: until when, and the moved element."""
        self.busy: dict[bytes, bool] = {}
        """Reserved keys on which commands get -BUSY, because a script, or a function (true), has used them for long."""
        self.isolated: set[bytes] = set()
        """Reserved keys that a long script has copied. The writes of other regions wait for them, too."""
        self.offered = b""
        """The token with which the present command, a long script, has reserved its keys (see `blocked`, rule 7)."""
        self.is_followed = False
        """Whether commands wait, or keys are reserved, so that `blocked` has to follow each command."""
        self.missing: set[bytes] | None = None
        """On copies (see `engine.plans.scratch`): the keys that a command has looked for in vain."""
        self.room: Room | None = None
        """Set while a database has a limit, or its uses are counted."""
        self.sample: Sample | None = None
        """Set while the uses of a database are counted."""
        self.no_touch = False
        """Whether the client of the present script or SORT has sent CLIENT NO-TOUCH."""

    @property
    def nil(self) -> bytes:
        return null(self.resp)

    @property
    def has_one_order(self) -> bool:
        """Whether no two leaders write at once. Then an increment writes its result, and no total for each leader."""
        return self.rehearsal is not None or self.rules.has_one_order

    @property
    def has_leader_in_each_region(self) -> bool:
        """Whether the keys have further leaders, whose writes may be on their way."""
        return self.rules.has_regions() and not self.has_one_order

    def begin(
        self, asked: list[bytes] | None, *, resp: int, seen: bytes | None = None, missing: set[bytes] | None = None
    ) -> None:
        """Begin a command. Those inside a script or a transaction share its state, and only set `resp`."""
        self.asked = asked
        self.usable = None
        self.resp = resp
        self.seen = seen
        self.has_replaced = False
        self.missing = missing

    def call(self, run: Run, words: list[bytes], names: list[bytes]) -> bytes:
        """Run a command, and let the observer watch, if there is one. `names` are the command's keys."""
        return run(self, words) if self.observer is None else self.observer.watch(run, self, words, names)

    def note_uses(self, name: str, group: str, keys: list[bytes]) -> None:
        """Count a command as a use of keys that the node of its client does not know."""
        if self.sample is not None:
            self.sample.note_command(name, group, keys, is_blind=False, no_touch=self.no_touch)

    # --- keys of any type

    def _visible(self, key: bytes) -> bytes:
        """Return the record of a key, or ABSENT if clients do not see it."""
        record = self._store.get(key)
        if record and (record[FORM_AT] == VALUE or records.is_visible(record, self._turn.wall_ms)):
            return record
        if self.missing is not None:
            self.missing.add(key)
        return ABSENT

    def exists(self, key: bytes) -> bool:
        return bool(self._visible(key))

    def kind(self, key: bytes) -> int:
        """Return the type of a key, or 0 if it does not exist."""
        record = self._visible(key)
        return records.kind_of(record) if record else 0

    def expire_at_ms(self, key: bytes) -> int | None:
        """Return when a key expires, or None if it never does."""
        record = self._visible(key)
        return records.expiry_of(record, self._turn.wall_ms) if record else None

    def set_expiry(self, key: bytes, at_ms: int) -> bool:
        """Change when a key expires. FOREVER removes the expiry. Returns whether the key exists."""
        partition, record = self._locate(key)
        if not records.is_visible(record, self._turn.wall_ms):
            return False
        self._keep(partition, key)
        if not records.is_collection(record):
            changed = records.without_expired_value(record, self._turn.wall_ms)
            self._write(key, records.with_expiry(changed, stamp=self._clock.next(), expire_at_ms=at_ms))
        elif self._packed(key, record) is not None and (
            made := expiring(record, self._version(partition, record), at_ms)
        ):
            self._store.replace(partition, key, made)
            if self.pairs and self.pairs[-1] is record and self.observer is None:
                self.pairs[-1] = made  # An INCR has just written the whole record.
            else:
                self.pairs += (key, delta_of_expiry(record, made))
        else:
            collection = self._store.open(partition, key)
            collection.set_expiry(self._version(partition, record), at_ms)
            self._changed.append((partition, key, collection))
        return True

    def delete(self, key: bytes) -> bool:
        """Delete a key. Returns whether it existed."""
        record = self._visible(key)
        if not record:
            return False
        if records.is_collection(record):
            self._clear(key, record)
        else:
            self._put(key, records.tombstone(stamp=self._clock.next(), actor=self._local_actor.actor))
        return True

    def evict(self, key: bytes) -> None:
        """Delete the value of a key to make room, but no write that this node has not seen."""
        record = self._store.get(key)
        if records.is_collection(record):
            self._clear(key, record, keeps_expiry=self.has_leader_in_each_region)
        elif records.is_plain(record) and not self.keeps_siblings(key):
            self._clock.absorb(records.newest_stamp_of(record))
            self._write(key, records.evicted(record, stamp=self._clock.next(), now_ms=self._turn.wall_ms))
        else:
            self._put(key, records.tombstone(stamp=self._clock.next(), actor=self._local_actor.actor))
        if self.observer is not None:
            self.events.append(("evicted", key))

    def has_expired(self, key: bytes) -> bool:
        """Return whether a key still holds a value, and its own expiry has passed."""
        is_hidden = records.holds_value(self._store.get(key)) and not self._visible(key)
        return is_hidden and not self.has_only_expired_fields(key)

    def delete_expired(self, key: bytes) -> bool:
        """Delete a collection that has expired, or in a linearizable database any value. Returns whether it did."""
        record = self._store.get(key)
        if not self.has_expired(key) or not (records.is_collection(record) or self.rehearsal is not None):
            return False
        if self.has_leader_in_each_region:
            partition = self.partition(key)
            collection = self._store.open(partition, key)
            if not self.endings.delete(collection, self._version(partition, record)):
                return False
            self._changed.append((partition, key, collection))
        elif records.is_collection(record):
            self._clear(key, record)
        else:
            self._write(key, records.tombstone(stamp=self._clock.next(), actor=self._local_actor.actor))
        return True

    def _clear(self, key: bytes, record: bytes, *, keeps_expiry: bool = False) -> None:
        """With `keeps_expiry`, what another leader adds meanwhile still expires."""
        partition = self.partition(key)
        self._keep(partition, key)
        collection = self._store.open(partition, key)
        expiry = collection.expiry
        self.resets.clear(collection, self._version(partition, record))
        if keeps_expiry:
            collection.expiry = expiry
            self._store.update(partition, key, collection)
            self.collections[key] = collection
        else:
            self._changed.append((partition, key, collection))

    def version(self, key: bytes) -> bytes:
        """Return a value that changes with each write to a key, and with FLUSHALL.

        It begins with the stamp of the last one.
        """
        if key in self._outdated and records.is_collection(self._store.get(key)):
            self._store.update(self.partition(key), key, self.collections[key])
        return max(records.identity(self._store.get(key)), self._store.floors[self.partition(key)])

    def replica(self, key: bytes) -> int:
        """Return the place of this node among the replicas of a key. The first one usually leads."""
        return self.rules.place_in(self.partition(key))

    def size(self, key: bytes) -> int:
        """Return about how many bytes a key takes."""
        store = self._store
        size = store.elements.measured_size(key) if store.elements.is_divided(key) else len(store.get_whole(key))
        return len(key) + size + ENTRY_OVERHEAD_BYTES

    def copy(self, source: bytes, destination: bytes) -> None:
        """Replace a key by a copy of another one, which exists."""
        self.put(destination, self.collection(source))

    def collection(self, key: bytes) -> Collection:
        return self._store.open(self.partition(key), key)

    def put(self, key: bytes, value: Collection) -> None:
        """Replace a key by this value with its expiry. The elements get new versions."""
        kind, at_ms = value.kind(), value.expire_at_ms()
        if kind == STRING and is_union(value.parts[kind].cells) and self.unites(key):
            copy_union(self.overwrite(key, kind, at_ms), value.parts[kind])
            return
        if kind == STRING:
            self.set_string(key, value.string() or b"", None if at_ms == FOREVER else at_ms)
            return
        if kind == HASH and value.has_deadlines():
            self.overwrite_fields(key, at_ms).copy_from(Fields(value, self.now_ms))
            return
        copy = self.overwrite(key, kind, at_ms)
        copy.copy_from(value.parts[kind])
        keep_late_entries(value.parts[kind], value.context, copy=copy)

    # --- for scripts, and for commands with keys of several partitions

    def whole(self, key: bytes) -> bytes:
        """Return the complete record of a key."""
        return self._store.get_whole(key)

    def load(self, key: bytes, record: bytes) -> None:
        """Add the complete record of a key to a keyspace that holds copies."""
        self._store.merge(self.partition(key), key, record)

    def has_loaded(self, keys: list[bytes]) -> bool:
        """Return whether all these keys are in memory."""
        return not self._store.cold(keys)

    def use(self, keys: list[bytes]) -> list[bytes]:
        """Add keys to `asked`, and return those that are new. The command has to start again if there are any."""
        asked = self.asked
        assert asked is not None
        if self.usable is None:
            self.usable = set(asked)
        usable = self.usable
        further = [key for key in dict.fromkeys(keys) if key not in usable]
        asked += further
        usable.update(further)
        return further

    def reserve(self, key: bytes, token: bytes, *, seconds: float, moving: bytes | None = None) -> None:
        """Let other commands on a key wait until this token is released, except those that move other elements."""
        self.reserved.setdefault(key, {})[token] = self._turn.now + seconds, moving
        self.is_followed = True

    def remove_seen(self, key: bytes, seen: bytes) -> None:
        """Delete what another node has seen of a key, but nothing that was written since."""
        record = self._store.get(key)
        if key not in self._outdated and records.identity(record) == records.identity(seen):
            self.delete(key)
        elif records.is_collection(record):
            partition = self.partition(key)
            self._keep(partition, key)
            collection = self._store.open(partition, key)
            self.resets.remove_seen(collection, open_record(seen, is_divisible=False), self._version(partition, record))
            self._changed.append((partition, key, collection))

    # --- strings

    def string(self, key: bytes) -> bytes | None:
        """Return the value of a string, or None if the key does not exist. Raises WrongTypeError."""
        partition, record = self._locate(key)
        return self._string_in(key, partition, record)

    def _string_in(self, key: bytes, partition: int, record: bytes) -> bytes | None:
        if not record:
            return None
        if record[FORM_AT] == VALUE:
            return record[HEADER_BYTES:]
        if record[FORM_AT] != COLLECTION:
            return records.value_of(record, self._turn.wall_ms)
        if not records.is_visible(record, self._turn.wall_ms):
            return None
        if record[TYPE_AT] != STRING:
            raise WrongTypeError
        elements = self._store.packed(partition, record)
        return self._store.open(partition, key).string() if elements is None else value_in(elements)

    def string_read(self, key: bytes) -> bytes | None:
        """Return the value of a string or None, and count a hit or a miss."""
        value = self.string(key)
        self._count(is_hit=value is not None)
        return value

    def view(self, key: bytes) -> StringView | None:
        """Return a string to read parts of it, or None if the key does not exist. Raises WrongTypeError."""
        partition, record = self._locate(key)
        if not records.is_visible(record, self._turn.wall_ms):
            return None
        form = record[FORM_AT]
        if form == SIBLINGS:
            return StringView(records.value_of(record, self._turn.wall_ms) or b"")
        if form != COLLECTION:
            return StringView(record, HEADER_BYTES if form == VALUE else EXPIRING_HEADER_BYTES)
        if record[TYPE_AT] != STRING:
            raise WrongTypeError
        part = self._store.open(partition, key).parts.get(STRING)
        return view_of(part) if part is not None and part.cells else None

    def view_read(self, key: bytes) -> StringView | None:
        """Return `view`, and count a hit or a miss."""
        view = self.view(key)
        self._count(is_hit=view is not None)
        return view

    def _count(self, *, is_hit: bool) -> None:
        self._statistics.hits_total += is_hit
        self._statistics.misses_total += not is_hit

    def set_string(self, key: bytes, value: bytes, expire_at_ms: int | None = None) -> None:
        """Write a string over whatever the key holds."""
        self._put(
            key,
            records.string(value, stamp=self._clock.next(), actor=self._local_actor.actor, expire_at_ms=expire_at_ms),
        )

    def add_to_string(self, key: bytes, amount: bytes, total: bytes) -> None:
        """Add to the number in a string, which is `total` afterwards. Increments on both sides of a cut add up."""
        if self.keeps_siblings(key) or self.has_one_order:
            self.set_string(key, total, self.expire_at_ms(key))
            return
        part = self.write_string(key)
        if is_union(part.cells):
            # SETBIT has made this number, so there is no single value to which a total could add.
            self.set_string(key, total, self.expire_at_ms(key))
        else:
            part.add(b"", amount, total)

    def write_string(self, key: bytes) -> Part:
        """Return the cells of a string to change them. The caller has checked the type."""
        part = self._write_again(key, STRING)
        if part is not None:
            return part
        partition, record = self._locate(key)
        is_new = not records.is_visible(record, self._turn.wall_ms)
        return self._write_part(partition, key, record, kind=STRING, is_new=is_new)

    def add_integer(self, key: bytes, amount: int) -> int:
        """Add an integer to the number in a string, and return the total."""
        partition, record = self._locate(key)
        elements = self._packed(key, record)
        is_counter = records.is_collection_of(record, STRING) and records.is_visible(record, self._turn.wall_ms)
        value = value_in(elements) if elements is not None and is_counter else self._string_in(key, partition, record)
        total = amount + (0 if value is None else parse_integer(value))
        if total.bit_length() > 63 and total != INTEGER_MIN:
            raise ClientError("increment or decrement would overflow")
        if elements is not None and (value is not None or not record):
            floor, version = self._store.lowest_version(partition), self._version(partition, record)
            made = incremented(record, elements, version, amount=amount, result=total, floor=floor)
            if made is not None:
                self._store.replace(partition, key, made, is_alike=records.is_collection(record))
                self.pairs += (key, made)
                return total
            if is_counter and (
                both := incremented_among_others(record, elements, version, amount=amount, result=total)
            ):
                self._store.replace(partition, key, both[0], is_alike=True)
                self.pairs += (key, both[1])
                return total
        self.add_to_string(key, b"%d" % amount, b"%d" % total)
        return total

    def _packed(self, key: bytes, record: bytes) -> bytes | None:
        """Return the elements of a key to change them in packed form, if possible.

        One that changes often in a turn is opened instead.
        """
        if self.has_one_order:
            return None
        if key in self.collections or (len(self.pairs) > 5 and self.pairs[-6] == key) or self.keeps_siblings(key):
            return None
        return self._store.packed(self.partition(key), record) if records.is_collection(record) else b""

    def keeps_siblings(self, key: bytes) -> bool:
        """Return whether concurrent writes of a string are all kept (`conflict-resolution`)."""
        policy = self._local_actor.policy
        return policy.is_used and policy.keeps_siblings(key)

    def _put(self, key: bytes, record: bytes) -> None:
        """Write a plain record over what the client has read, or over what this node holds."""
        if self.keeps_siblings(key):
            record = self._local_actor.replaced(key, record, self.seen)
            self.has_replaced = True
        self._write(key, record)

    def resolve(self, key: bytes, value: bytes, seen: bytes) -> None:
        """Replace those siblings of a string that a context covers."""
        if self.rehearsal is not None:
            raise ClientError("the keys of a linearizable database have no siblings")
        self.has_replaced = True
        record = records.string(value, stamp=self._clock.next(), actor=self._local_actor.actor)
        self._write(key, self._local_actor.replaced(key, record, seen))

    # --- bitmaps and HyperLogLogs

    def unites(self, key: bytes) -> bool:
        """Return whether a key may get the cells of `datatypes.types.unions`. If not, it is written as a plain string."""
        if self.has_one_order or self.keeps_siblings(key):
            return False
        record = self._locate(key)[1]
        return not (record and record[FORM_AT] == SIBLINGS) and self.rules.want_unions()

    def set_bit(self, key: bytes, offset: int, bit: int) -> None:
        """Change one bit of a key that `unites`, and that holds a string or nothing."""
        record = self._locate(key)[1]
        # A replica that misses a later PERSIST drops a plain value when it expires, and no merge brings that back.
        may_be_dropped = len(record) > 0 and record[FORM_AT] == VALUE_EXPIRING
        part = self.write_string(key)
        count = len(part.touched.before)
        set_bit(part, offset, bit, keeps_base=not may_be_dropped)
        self.unions.unsent_bytes += (len(part.touched.before) - count) * PIECE_BYTES

    def set_registers(self, key: bytes, value: bytes) -> None:
        """Write a packed HyperLogLog that includes the present one. The expiry stays."""
        if self.unites(key):
            set_registers(self.write_string(key), value)
            self.unions.unsent_bytes += len(value)
        else:
            self.set_string(key, value, self.expire_at_ms(key))

    # --- collections

    def _has(self, record: bytes, kind: int) -> bool:
        """Return whether clients see the record of a collection.

        Raises WrongTypeError if they see one of another type.
        """
        if not record or not records.is_visible(record, self._turn.wall_ms):
            return False
        if not records.is_collection_of(record, kind):
            raise WrongTypeError
        return True

    def read(self, key: bytes, kind: int) -> Part | None:
        """Return the elements of a collection, or None if the key does not exist. Raises WrongTypeError."""
        partition, record = self._locate(key)
        is_there = self._has(record, kind)
        self._count(is_hit=is_there)
        if not is_there:
            return None
        collection = self._store.open(partition, key)
        if kind == HASH and DEADLINES in collection.parts and collection.has_deadlines():
            fields = Fields(collection, self.now_ms)
            return fields if len(fields) else None
        return collection.parts[kind]

    def read_list(self, key: bytes) -> List | None:
        return cast("List | None", self.read(key, LIST))

    def read_sorted_set(self, key: bytes) -> SortedSet | None:
        return cast("SortedSet | None", self.read(key, SORTED_SET))

    def write(self, key: bytes, kind: int) -> Part:
        """Return the elements of a collection to change them.

        It is created if the key does not exist. Raises WrongTypeError.
        """
        part = self.write_existing(key, kind)
        if part is not None:
            return part
        partition, record = self._locate(key)
        if kind == HASH and records.has_timer(record):
            return self.write_fields(key)
        return self._write_part(partition, key, record, kind=kind, is_new=True)

    def write_existing(self, key: bytes, kind: int) -> Part | None:
        """Return the elements of a collection to change them, or None if the key does not exist.

        Raises WrongTypeError.
        """
        part = self._write_again(key, kind)
        if part is not None:
            return part
        partition, record = self._locate(key)
        if not self._has(record, kind):
            return None
        if kind == HASH and records.has_timer(record):
            return self.write_fields(key)
        return self._write_part(partition, key, record, kind=kind, is_new=False)

    def write_list(self, key: bytes) -> List:
        return cast("List", self.write(key, LIST))

    def write_sorted_set(self, key: bytes) -> SortedSet:
        return cast("SortedSet", self.write(key, SORTED_SET))

    def write_existing_list(self, key: bytes) -> List | None:
        return cast("List | None", self.write_existing(key, LIST))

    def write_existing_sorted_set(self, key: bytes) -> SortedSet | None:
        return cast("SortedSet | None", self.write_existing(key, SORTED_SET))

    def overwrite(self, key: bytes, kind: int, expire_at_ms: int = FOREVER) -> Part:
        """Return an empty collection in place of whatever the key holds."""
        partition, record = self._locate(key)
        part = self._write_part(partition, key, record, kind=kind, is_new=True)
        if expire_at_ms != FOREVER:
            self._changed[-1][2].set_expiry(self._version(partition, ABSENT), expire_at_ms)
        return part

    def overwrite_sorted_set(self, key: bytes) -> SortedSet:
        return cast("SortedSet", self.overwrite(key, SORTED_SET))

    # --- hashes whose fields expire

    def write_fields(self, key: bytes, *, hides_expired: bool = True) -> Fields:
        """Return a hash to change its fields and their expiry. Otherwise it is like `write`."""
        partition, record = self._locate(key)
        is_emptied = records.has_only_expired_fields(record, self.now_ms)
        is_new = not (is_emptied or self._has(record, HASH))
        part = self._write_part(partition, key, record, kind=HASH, is_new=is_new)
        collection = self._changed[-1][2]
        if is_emptied and records.expiry_of(record) is not None:
            collection.set_expiry(part.version, FOREVER)
        fields = Fields(collection, self.now_ms if hides_expired else 0)
        fields.on_expired = partial(self._note_expired_fields, key, 1)
        return fields

    def overwrite_fields(self, key: bytes, expire_at_ms: int) -> Fields:
        self.overwrite(key, HASH, expire_at_ms)
        return Fields(self._changed[-1][2], self.now_ms)

    def has_only_expired_fields(self, key: bytes) -> bool:
        return records.has_only_expired_fields(self._locate(key)[1], self.now_ms)

    def has_expired_fields(self, key: bytes) -> bool:
        """Return whether there is work for `delete_expired_fields`."""
        return records.fields_due_ms(self._locate(key)[1]) <= self.now_ms and not self.has_expired(key)

    def next_field_expiry_ms(self, key: bytes) -> int:
        """Return when clients will next see a field of a key disappear, or FOREVER."""
        record = self._visible(key)
        deadlines = deadlines_of(self.collection(key)) if records.has_timer(record) else None
        return FOREVER if deadlines is None else deadlines.next_expiry_ms(self.now_ms)

    def delete_expired_fields(self, key: bytes, *, until_ms: int) -> bool:
        """Delete some of the fields that have expired by a time, as a command of its own. Returns whether it did.

        Nobody has asked for this. So with a leader in each region it must neither look like a recent write, nor
        remove an expiry that another one has given to the next life of the key (see `endings`).
        """
        partition, record = self._locate(key)
        has_one_leader = not self.has_leader_in_each_region
        until_ms = until_ms if has_one_leader else min(until_ms, self.endings.fields_until_ms())
        due_ms = records.fields_due_ms(record)
        if due_ms > until_ms:
            return False
        self._keep(partition, key)
        collection, version = self._store.open(partition, key), self._version(partition, record)
        if not has_one_leader:
            version = min(version, earliest_version(collection, due_ms << LOGIC_BITS, version))
        count = len(collection.part(HASH, version))
        if has_one_leader and collection.is_divided() and records.has_only_expired_fields(record, until_ms):
            self.resets.clear(collection, version)
        else:
            count = Fields(collection, until_ms).remove_expired()
            self.resets.end_command(collection)
        if has_one_leader and not collection.kind() and collection.expire_at_ms() != FOREVER:
            collection.set_expiry(version, FOREVER)
        self._store.update(partition, key, collection)
        self.collections[key] = collection
        if count:
            self._note_expired_fields(key, count)
            if self.observer is not None and not collection.kind():
                self.events.append(("del", key))
        return True

    def _note_expired_fields(self, key: bytes, count: int) -> None:
        self._statistics.expired_fields_total += count
        if self.observer is not None:
            self.events.append(("hexpired", key))
