"""What must hold for every type in the table, and for two toy types that only this file knows.

A new type needs a row in `SAMPLES`. The toys show that it needs nothing else beside its class and its commands.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator
from functools import reduce
from typing import Any, NamedTuple

import msgspec
import pytest

from respkv import formats
from respkv.backup import backups
from respkv.cli import restoring
from respkv.copying import large_keys, redis_source
from respkv.copying.redis_source import KeyReader, Large
from respkv.copying.tally import Tally
from respkv.datatypes.collection import Collection, merge, open_record
from respkv.datatypes.elements import sections
from respkv.datatypes.elements.causal_context import CausalContext
from respkv.datatypes.elements.cells import Cell, entries_of
from respkv.datatypes.elements.numbers import DECIMALS
from respkv.datatypes.elements.parts import Part, Parts
from respkv.datatypes.elements.sections import Cells
from respkv.datatypes.folding import FoldBasis, fold, totals_count
from respkv.datatypes.kinds.base import HiddenKind, Kind, PartKind, Pieces
from respkv.datatypes.kinds.table import KINDS, Kinds
from respkv.datatypes.rdb import files
from respkv.datatypes.rdb.encoding import Reader, length, string
from respkv.datatypes.rdb.values import paired
from respkv.datatypes.validity import is_well_formed
from respkv.engine.declare import key_command, write_command
from respkv.engine.spec import BOTH
from respkv.engine.table import COMMANDS, TABLE
from respkv.errors import MalformedDumpError
from respkv.keyspace.keyspace import Keyspace
from respkv.keyspace.patches import Patch, apply, patch_between
from respkv.leader.notifications import NO_EVENT
from respkv.resp.writer import OK, array, bulk, bulks, integer
from respkv.simulation import clients
from respkv.simulation.features import Feature
from respkv.simulation.long_scripts import CALLS
from respkv.versions.records import VERSION_BYTES, stamped
from tests.simulation.scene import Scene
from tests.support.leaders import Peer, exchange
from tests.support.simulated_node import SimulatedNode

pytestmark = pytest.mark.sources

TOYS = formats.Feature(formats.NEWEST, "a toy", "")


def module_payload(module_id: int, words: list[bytes]) -> bytes:
    """Return some strings as a module of Redis saves them."""
    return b"\x07" + length(module_id) + b"".join(length(5) + string(word) for word in words) + length(0)


def read_module(reader: Reader) -> list[bytes]:
    reader.length()
    return [reader.string() for _ in iter(reader.length, 0)]


# --- a toy with numbers, which is patched by cell and travels in pieces


def dump_votes(counts: dict[bytes, bytes]) -> bytes:
    return module_payload(0xBE_8B_5E_B0_00_00_00_00, [word for pair in counts.items() for word in pair])


def read_votes(reader: Reader) -> dict[bytes, bytes]:
    counts = paired(read_module(reader))
    if not all(count.isdigit() for count in counts.values()):
        raise MalformedDumpError
    return counts


class VotePieces(Pieces[dict[bytes, bytes]]):
    def divide(self, value: dict[bytes, bytes]) -> Iterable[tuple[bytes, ...]]:
        return value.items()

    def dump(self, elements: Iterable[tuple[bytes, ...]]) -> bytes | None:
        counts = {element[0]: element[1] for element in elements}
        return dump_votes(counts) if counts else None


class VoteKind(Kind[Part, dict[bytes, bytes]]):
    """A cell for each candidate, with a count."""

    def __init__(self) -> None:
        super().__init__(
            code=ord("V"),
            name="Votes",
            is_ordered=False,
            numbers=DECIMALS,
            feature=TOYS,
            is_patched_whole=False,
            readers={"votesAAAA": read_votes},
            pieces=VotePieces(measure=b"VOTE.LEN", scan=b"VOTE.SCAN", write=b"VOTE.ADD", words_count=2),
        )

    def new_part(self, cells: Cells) -> Part:
        return Part(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return all(value[VERSION_BYTES:].isdigit() for cell in cells.values() for value in entries_of(cell)[0])

    def encoding(self, part: Part) -> bytes:
        return b"raw"

    def dump(self, part: Part, seen: CausalContext) -> bytes:
        return dump_votes(part.values())

    def restore(self, value: dict[bytes, bytes], part: Part) -> None:
        for name, count in value.items():
            part.put(name, count)

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        self.part_in(target).copy_from(self.part_in(source))


VOTE_KIND = VoteKind()


def vote_add(db: Keyspace, words: list[bytes]) -> bytes:
    votes = db.write(words[1], VOTE_KIND)
    count = len(votes)
    for name, amount in zip(words[2::2], words[3::2], strict=True):
        votes.add(name, amount, b"%d" % (int(votes.get(name) or 0) + int(amount)))
    return integer(len(votes) - count)


def vote_len(db: Keyspace, words: list[bytes]) -> bytes:
    return integer(len(db.read(words[1], VOTE_KIND) or ()))


def vote_scan(db: Keyspace, words: list[bytes]) -> bytes:
    votes = db.read(words[1], VOTE_KIND) or VOTE_KIND.empty
    return array([bulk(b"0"), bulks([word for pair in votes.values().items() for word in pair])])


# --- a toy with a hidden part, whose cells name versions

LINES = ord("L")


class LineKind(HiddenKind):
    """A cell for each line of a note. Its name is the id of the note, the version of its write, and a counter."""

    def new_part(self, cells: Cells) -> Part:
        return Part(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return all(len(name) == 2 * VERSION_BYTES + 2 for name in cells)

    def follows(self, kind: PartKind) -> bool:
        return kind is NOTE_KIND

    def link(self, parts: dict[int, Part]) -> None:
        pass

    def early_cells(self, part: Part, seen: CausalContext) -> dict[bytes, Cell]:
        return {name: cell for name, cell in part.cells.items() if not seen.has_seen(name[:VERSION_BYTES])}


class Note(Part):
    """What commands get. The only visible cell holds the id of the note: the version that has created it."""

    def __init__(self, head: Part, parts: Parts) -> None:
        super().__init__(head.cells)
        self._head, self._parts = head, parts

    def lines(self) -> list[bytes]:
        note_id, lines = self._head.get(b""), self._parts.parts.get(LINES)
        return [line for name, line in (lines.values() if lines else {}).items() if name[:VERSION_BYTES] == note_id]

    def append(self, lines: list[bytes]) -> None:
        if not self._head.cells:
            self._head.put(b"", self._head.version)
        part = self._parts.changing(LINES)
        for number, line in enumerate(lines):
            part.put(b"%b%b%b" % (self._head.get(b""), part.version, number.to_bytes(2, "big")), line)


class NoteKind(Kind[Note, list[bytes]]):
    def __init__(self) -> None:
        super().__init__(
            code=ord("N"),
            name="note",
            is_ordered=False,
            numbers=None,
            feature=TOYS,
            is_patched_whole=True,
            readers={"noteAAAAA": read_module},
            pieces=None,
        )

    def new_part(self, cells: Cells) -> Part:
        return Part(cells)

    def are_valid(self, cells: dict[bytes, Cell]) -> bool:
        return list(cells) == [b""]

    def for_reading(self, parts: Parts, now_ms: int) -> Note | None:
        return Note(parts.parts[self.code], parts)

    def for_writing(self, part: Part, parts: Parts) -> Note:
        return Note(part, parts)

    def encoding(self, part: Note) -> bytes:
        return b"raw"

    def dump(self, part: Note, seen: CausalContext) -> bytes:
        return module_payload(0x9E_8B_5E_00_00_00_00_00, part.lines())

    def restore(self, value: list[bytes], part: Note) -> None:
        part.append(value)

    def copy(self, source: Parts, target: Parts, now_ms: int) -> None:
        Note(target.parts[self.code], target).append(Note(source.parts[self.code], source).lines())


NOTE_KIND = NoteKind()


def note_add(db: Keyspace, words: list[bytes]) -> bytes:
    db.write(words[1], NOTE_KIND).append(words[2:])
    return OK


def note_get(db: Keyspace, words: list[bytes]) -> bytes:
    note = db.read(words[1], NOTE_KIND)
    return bulks([] if note is None else note.lines())


@pytest.fixture(scope="module", autouse=True)
def toys() -> Iterator[None]:
    """Add the toys to the tables of types and of commands, for the tests of this file."""
    kinds, commands, table = list(KINDS.all.values()), dict(COMMANDS), dict(TABLE)
    KINDS.fill([*kinds, VOTE_KIND, NOTE_KIND, LineKind(code=LINES, is_ordered=True, numbers=None)])
    for syntax, run in (("VOTE.ADD key word ...", vote_add), ("NOTE.ADD key line ...", note_add)):
        write_command(syntax, flags="write", group="generic", access=BOTH, event=NO_EVENT)(run)
    for syntax, run in (("VOTE.LEN key", vote_len), ("VOTE.SCAN key word ...", vote_scan), ("NOTE.GET key", note_get)):
        key_command(syntax, flags="readonly", group="generic")(run)
    yield
    KINDS.fill(kinds)
    for name in COMMANDS.keys() - commands.keys():
        del COMMANDS[name]
    for word in TABLE.keys() - table.keys():
        del TABLE[word]


# --- the tests


class Sample(NamedTuple):
    """How to use a type. `{k}` stands for the key, and `{n}` for a number."""

    add: str
    """Adds an element for each number. The numbers rise."""
    read: str
    encoding: str
    """Of a few elements."""
    increment: str = ""
    """Adds the number to the element `x`."""
    wrong: tuple[bytes, bytes] | None = None
    """A name and a value that no cell of this type can have."""
    counts: bool = False
    """Whether it counts its additions with totals, although no command adds an amount."""


SAMPLES = {
    "list": Sample("RPUSH {k} e{n}", "LRANGE {k} 0 -1", "listpack"),
    "set": Sample("SADD {k} e{n}", "SMEMBERS {k}", "listpack", wrong=(b"e", b"a value")),
    "zset": Sample("ZADD {k} {n} e{n}", "ZRANGE {k} 0 -1 WITHSCORES", "listpack", "ZINCRBY {k} {n} x", (b"e", b"1")),
    "hash": Sample("HSET {k} e{n} {n}", "HGETALL {k}", "listpack", "HINCRBY {k} x {n}"),
    "stream": Sample("XADD {k} {n}-1 f v", "XRANGE {k} - +", "stream", wrong=(b"e", b"")),
    "string": Sample("SETBIT {k} {n} 1", "GET {k}", "raw", "INCRBY {k} {n}", (b"e", b"")),
    "MBbloom--": Sample("BF.ADD {k} e{n}", "DUMP {k}", "raw", wrong=(b"e", b""), counts=True),
    "ReJSON-RL": Sample('JSON.MERGE {k} $ {{"e{n}":{n}}}', "JSON.GET {k}", "raw", wrong=(b"", b"no link")),
    "Votes": Sample("VOTE.ADD {k} e{n} {n}", "VOTE.SCAN {k} 0", "raw", "VOTE.ADD {k} x {n}", (b"e", b"text")),
    "note": Sample("NOTE.ADD {k} e{n}", "NOTE.GET {k}", "raw", wrong=(b"e", b"")),
}
EACH = pytest.mark.parametrize("name", SAMPLES)
EACH_WITH_NUMBERS = pytest.mark.parametrize("name", [name for name in SAMPLES if SAMPLES[name].increment])


def kind_named(name: str) -> Kind[Any, Any]:
    return KINDS.visible[KINDS.named(name.encode())]


def lines(line: str, *numbers: int, key: str = "k") -> list[str]:
    return [line.format(k=key, n=number) for number in numbers]


def shown(peer: Peer, name: str, key: str = "k") -> list[bytes]:
    """Return the lines of the reply that shows a key, in an order that does not depend on its history."""
    return sorted(peer(*SAMPLES[name].read.format(k=key).split()).split(b"\r\n"))


def after(name: str, commands: list[str]) -> list[bytes]:
    """Return what a single leader shows after some commands."""
    peer = Peer(9)
    peer.do(*commands)
    return shown(peer, name)


def test_each_type_has_a_sample() -> None:
    assert {kind.name: kind.numbers is not None for kind in KINDS.visible.values()} == {
        name: bool(sample.increment) or sample.counts for name, sample in SAMPLES.items()
    }


@pytest.mark.slow
@EACH
def test_concurrent_writes_merge_in_any_order(name: str) -> None:
    add, peers = SAMPLES[name].add, [Peer(1), Peer(2), Peer(3)]
    peers[0].do(*lines(add, 1))
    first = peers[0].sent[0][1]
    exchange(*peers)
    for peer, number in zip([*peers, peers[0]], (2, 3, 4, 5), strict=True):
        peer.do(*lines(add, number))
    deltas = [first, *(record for peer in peers for _, record in peer.sent)]
    copies = [Peer(4) for _ in range(120)]
    for copy, order in zip(copies, itertools.permutations(deltas), strict=True):
        copy.receive(*[(b"k", delta) for delta in (*order, order[0])])
    expected = after(name, lines(add, 1, 2, 3, 4, 5))
    assert all(shown(copy, name) == expected for copy in copies)
    assert {open_record(copy.whole()[1]).identity() for copy in copies} == {
        open_record(reduce(merge, deltas)).identity()
    }


@EACH
def test_a_deletion_between_deltas_that_have_overtaken_each_other(name: str) -> None:
    writer, deleter = Peer(1), Peer(2)
    deleter.do(*lines(SAMPLES[name].add, 1))
    for number in (2, 3):
        writer.do(*lines(SAMPLES[name].add, number))
    deleter.receive(writer.sent[1])
    deleter.do("DEL k")
    exchange(writer, deleter)
    # The deletion has seen the third element. But a line or a member is early without its note or document.
    kept = (2, 3) if name in {"note", "ReJSON-RL"} else (2,)
    # The second write of a bitmap or a small filter has replaced its first one.
    expected = after(name, [] if name in {"string", "MBbloom--"} else lines(SAMPLES[name].add, *kept))
    assert shown(writer, name) == shown(deleter, name) == expected


@EACH
def test_replicas_refuse_what_no_leader_writes(name: str) -> None:
    kind, sample, peer = kind_named(name), SAMPLES[name], Peer(1)
    peer.do(*lines(sample.add, 1))
    version = stamped(peer.clock.next(), b"stranger")

    def part_of(collection: Collection) -> Part:
        return collection.part(kind.code, version)

    if sample.wrong is not None:
        collection = open_record(peer.whole()[1])
        part_of(collection).put(*sample.wrong)
        assert not is_well_formed(collection.pack())
        assert not Patch(b"k", kind.code, written=dict([sample.wrong])).is_well_formed()
    collection = open_record(peer.whole()[1])
    element = next(iter(collection.parts[kind.code].cells))
    Part.add(part_of(collection), element, b"no number", b"1")
    assert not is_well_formed(collection.pack())
    assert not Patch(b"k", kind.code, increments={element: b"no number"}).is_well_formed()


@EACH_WITH_NUMBERS
def test_increments_add_up_and_a_deletion_removes_those_that_it_has_seen(name: str) -> None:
    increment, one, two = SAMPLES[name].increment, Peer(1), Peer(2)
    one.do(*lines(increment, 5))
    two.do(*lines(increment, 30))
    exchange(one, two)
    assert shown(one, name) == shown(two, name) == after(name, lines(increment, 35))
    two.do("DEL k")
    one.do(*lines(increment, 2))
    exchange(one, two)
    assert two.receipts_count() == 1
    assert shown(one, name) == shown(two, name) == after(name, lines(increment, 2))


@EACH_WITH_NUMBERS
def test_the_totals_of_dead_leaders_are_folded(name: str) -> None:
    peers = [Peer(number) for number in range(1, 5)]
    for peer in peers:
        peer.do(*lines(SAMPLES[name].increment, 3))
        exchange(*peers)
    collection, code, stamp = open_record(peers[0].whole()[1]), kind_named(name).code, peers[0].clock.next()
    place = code, next(iter(collection.parts[code].cells))
    delta = fold(collection, [place], FoldBasis(stamp, frozenset(), stamp, [collection.context]), after=0)
    assert delta is not None
    assert is_well_formed(delta.pack())
    peers[0].receive((b"k", delta.pack()))
    assert totals_count(open_record(peers[0].whole()[1]), place) == 2
    assert shown(peers[0], name) == after(name, lines(SAMPLES[name].increment, 12))


@EACH
def test_commands_on_keys_of_any_type(name: str) -> None:
    sample, peer = SAMPLES[name], Peer(1)
    peer.do(*lines(sample.add, 1, 2, 3), "HSET copied f v", "SET restored v")
    assert peer.do("TYPE k", "OBJECT ENCODING k") == [b"+" + name.encode(), sample.encoding.encode()]
    assert peer("RESTORE", "restored", 0, peer("DUMP", "k").split(b"\r\n", 1)[1][:-2], "REPLACE") == OK
    peer.do("COPY k copied REPLACE", "RENAME k renamed")
    replica = Peer(2)
    exchange(peer, replica)
    for key in ("restored", "copied", "renamed"):
        assert shown(replica, name, key) == after(name, lines(sample.add, 1, 2, 3)), key
    assert replica("LLEN" if name != "list" else "SCARD", "copied").startswith(b"-WRONGTYPE")


@EACH
def test_a_key_that_has_expired_begins_anew(name: str) -> None:
    add, peer = SAMPLES[name].add, Peer(1)
    peer.do(*lines(add, 1), "PEXPIRE k 10")
    peer.at(peer.turn.wall_ms + 10)
    assert peer.do("EXISTS k", *lines(add, 2), "TTL k")[::2] == [b"0", b"-1"]
    fresh = Peer(2)
    fresh.do(*lines(add, 2))
    assert shown(peer, name) == shown(fresh, name)
    assert open_record(peer.whole()[1]).count() == open_record(fresh.whole()[1]).count()


@pytest.mark.slow_cases
@EACH
@pytest.mark.parametrize("script", ["add", "add, expire", "expire", "delete, add", "delete"])
def test_a_patch_repeats_what_a_script_has_done_to_a_copy(name: str, script: str) -> None:
    sample, leader, copy, replica = SAMPLES[name], Peer(1), Peer(2), Peer(3)
    leader.do(*lines(sample.add, 1, 2), "EXPIRE k 900")
    copy.receive(leader.whole())
    steps = {"add": lines(sample.add, 3), "expire": ["EXPIRE k 50"], "delete": ["DEL k"]}
    copy.do(*[line for step in script.split(", ") for line in steps[step]])
    old, new = open_record(leader.whole()[1]), open_record(copy.whole()[1])
    patch = patch_between(b"k", old, new, was_cleared=False, now_ms=copy.turn.wall_ms)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(patch), type=Patch).is_well_formed()
    assert patch.changes_elements() == ("add" in script)
    apply(leader.db, patch)
    leader.do()
    exchange(leader, replica)
    assert (shown(replica, name), replica.do("TTL k")) == (shown(copy, name), copy.do("TTL k"))


@EACH_WITH_NUMBERS
def test_an_increment_stays_one_in_a_patch(name: str) -> None:
    increment, leader, copy, other = SAMPLES[name].increment, Peer(1), Peer(2), Peer(3)
    leader.do(*lines(increment, 1))
    exchange(leader, copy, other)
    copy.do(*lines(increment, 20, 300))
    other.do(*lines(increment, 4000))
    old, new = open_record(leader.whole()[1]), open_record(copy.whole()[1])
    patch = patch_between(b"k", old, new, was_cleared=False, now_ms=copy.turn.wall_ms)
    assert patch.is_well_formed()
    apply(leader.db, patch)
    leader.do()
    exchange(leader, other)
    assert shown(other, name) == after(name, lines(increment, 4321))


@pytest.mark.parametrize("name", ["Votes", "note"])
def test_no_key_of_a_new_type_is_created_before_the_format_has_it(name: str) -> None:
    peer, earlier = Peer(1), Peer(2)
    earlier.db.features = formats.FixedFeatures(formats.NEWEST - 1)
    peer.do(*lines(SAMPLES[name].add, 1))
    payload = peer("DUMP", "k").split(b"\r\n", 1)[1][:-2]
    for words in (lines(SAMPLES[name].add, 1)[0].split(), ["RESTORE", "k", "0", payload]):
        assert b"a toy needs format" in earlier(*words)
    assert earlier.db.take() == []


def test_a_type_whose_hidden_cells_no_patch_would_carry_is_refused() -> None:
    class StrayKind(LineKind):
        def follows(self, kind: PartKind) -> bool:
            return kind is VOTE_KIND

    with pytest.raises(AssertionError, match="patched whole"):
        Kinds([VOTE_KIND, StrayKind(code=LINES, is_ordered=True, numbers=None)])


def shown_by(scene: Scene, index: int, name: str, prefix: str = "") -> list[str]:
    """Return what `shown` does, for the key that is named after a type."""
    (reply,) = scene.ask(index, SAMPLES[name].read.format(k=prefix + name))
    return sorted(re.split(r"[][, ]+", repr(reply)))


@pytest.mark.slow_cases
@pytest.mark.parametrize("way", ["whole", "in pieces", "as cells"])
def test_a_backup_has_all_types(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if way == "in pieces":
        monkeypatch.setattr(redis_source, "BATCH_BYTES_MAX", 1)
    if way == "as cells":
        monkeypatch.setattr(VOTE_KIND, "pieces", None)
    if way != "whole":
        monkeypatch.setattr(large_keys, "WORK_MAX", 1)
    scene, tally = Scene(nodes=1), Tally("saved")
    for name, sample in SAMPLES.items():
        scene.ask(0, *lines(sample.add, 1, 2, 3, key=name))
    before = {name: shown_by(scene, 0, name) for name in SAMPLES}
    node = SimulatedNode(scene, 0)
    items = [item for batch in KeyReader(node, tally, expiry=b"PEXPIRETIME").read(None, None) for item in batch]
    in_parts = {name.encode() for name in SAMPLES if way == "in pieces" and kind_named(name).pieces is not None}
    assert {item.key for item in items if isinstance(item, Large)} == in_parts
    file = files.File(b"".join(files.packed_file([backups._packed(items, tally)])))
    assert scene.ask(0, "FLUSHALL", "DBSIZE") == [b"OK", 0]
    monkeypatch.setattr(node, "in_database", lambda number: node)
    list(restoring._restore(file, node, {0: 0}, tally))
    assert (tally.count, list(tally.failures())) == (2 * len(SAMPLES), [])
    assert {name: shown_by(scene, 0, name) for name in SAMPLES} == before


@pytest.mark.slow
@pytest.mark.usefixtures("small_sections")
def test_large_keys_of_all_types_pass_a_long_script_a_repair_and_a_restart() -> None:
    scene = Scene(features=frozenset({Feature.LONG_SCRIPTS}))
    reader, numbers = clients.Reader(scene.world, scene.process(0)), range(1, 3 * sections.CELLS_MAX)
    scene.process(2).kill(power_lost=False)
    scene.run(5.0)
    script = b"for _ = 1, %d do redis.call('PING') end return redis.call(unpack(ARGV))" % max(CALLS)
    for name, sample in SAMPLES.items():
        scene.ask(0, *lines(sample.add, *numbers, key=name), *lines(sample.add, *numbers, 99, key=f"plain:{name}"))
        reader.ask([b"EVAL", script, b"1", name.encode(), *lines(sample.add, 99, key=name)[0].encode().split()])
    assert sum(len(scene.process(index).threads) for index in (0, 1)) >= len(SAMPLES)
    scene.process(2).start()
    scene.wait_for_rest()
    for index in (0, 1):
        scene.process(index).kill(power_lost=False)
        scene.process(index).start()
        scene.wait_for_rest()
    assert scene.differences() == []
    for name in SAMPLES:
        assert shown_by(scene, 2, name) == shown_by(scene, 2, name, "plain:")
        assert sorted(scene.ask(1, f"SCAN 0 TYPE {name.upper()} COUNT 1000")[0][1]) == sorted(
            [name.encode(), b"plain:" + name.encode()]
        )
