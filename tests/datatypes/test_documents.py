"""Documents on several leaders whose deltas are late, doubled or lost. The commands have tests of their own."""

from __future__ import annotations

import copy
import random
import sys
from collections.abc import Callable
from typing import Any

import pytest

from respkv.cli.copy_commands import TERMINAL
from respkv.copying.redis_source import Item, KeyReader
from respkv.copying.redis_target import Writer
from respkv.copying.tally import Tally
from respkv.datatypes import collection, packed
from respkv.datatypes.collection import open_record
from respkv.datatypes.dumps import restored
from respkv.datatypes.folding import FoldBasis, fold, totals_count
from respkv.datatypes.json import orphans, texts
from respkv.datatypes.json.cells import BODY, CONTENTS, DOCUMENT, LINK, ROOT, TOTALS, body_value, link_value, mask_name
from respkv.datatypes.json.documents import Document
from respkv.datatypes.json.texts import TEXT_BYTES_MAX, encode
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.datatypes.rdb.encoding import sealed
from respkv.datatypes.validity import is_well_formed
from respkv.errors import MalformedDumpError
from respkv.keyspace.patches import apply, patch_between
from respkv.resp.writer import bulk
from respkv.storage import open_collections
from respkv.versions.records import stamped
from tests.simulation.scene import Scene
from tests.support.leaders import Message, Peer, exchange
from tests.support.simulated_node import SimulatedNode

Change = Callable[[Document], object]


def change(peer: Peer, make: Change) -> None:
    peer.db.begin(None, resp=2)
    make(peer.db.write(b"k", DOCUMENT_KIND))
    peer.db.end()


def shown(peer: Peer) -> bytes | None:
    """Return the text of the document, after comparing the tree that has followed all changes with a new one."""
    document = peer.db.read(b"k", DOCUMENT_KIND)
    fresh = DOCUMENT_KIND.for_reading(open_record(peer.store.get_whole(b"k")), 0)
    if document is None or fresh is None:
        assert document is fresh
        return None
    assert document.text() == encode(document.value()) == encode(fresh.value())
    assert len(document.text()) <= document.size_max == fresh.size_max
    return document.text()


def dead_names(peer: Peer) -> list[bytes]:
    opened = open_record(peer.whole()[1])
    return orphans.dead_names(opened.parts[CONTENTS].cells, opened.context, root=opened.parts[DOCUMENT].cells[ROOT])


def apply_patch(leader: Peer, script: Peer) -> None:
    old, new = (open_record(peer.store.get_whole(b"k")) for peer in (leader, script))
    patch = patch_between(b"k", old, new, was_cleared=False, now_ms=script.turn.wall_ms)
    assert patch.is_well_formed()
    leader.db.begin(None, resp=2)
    apply(leader.db, patch)


class History:
    """Random changes of one key. No value has a 0, so a blank that is shown stands out."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.peers = [Peer(number) for number in (1, 2, 3)]
        self.on_the_way: list[tuple[Peer, Message]] = []
        self.scripts_count = 0

    def value(self, depth: int = 2) -> Any:
        rng, kind = self.rng, self.rng.randrange(7 if depth else 3)
        if kind < 3:
            return rng.choice([rng.randint(1, 9), rng.randint(1, 9) / 10, "s" * rng.randrange(30), None, True])
        if kind < 5:
            return {key: self.value(depth - 1) for key in rng.sample("abcd", rng.randrange(4))}
        return [self.value(depth - 1) for _ in range(rng.randrange(5))]

    def draw(self, box: list[Any]) -> Change:
        """Change the plain value in a box, and return the same change for a document."""
        rng, value = self.rng, self.value()
        at: tuple[Any, ...] = ()
        plain = box[0]
        if not isinstance(plain, (dict, list)) or rng.random() < 0.04:
            whole = box[0] = value if rng.random() < 0.2 else {"a": value, "b": [self.value(), 1, 2], "c": 3}
            return lambda document: document.set((), whole)
        while True:
            steps = list(plain) if isinstance(plain, dict) else list(range(len(plain)))
            inner = [step for step in steps if isinstance(plain[step], (dict, list))]
            if not inner or rng.random() < 0.4:
                break
            at += (rng.choice(inner),)
            plain = plain[at[-1]]
        what = rng.choice(["new"] * 4 + ["set", "set", "delete", "delete", "add", "add", "add", "clear"])
        if what == "new" and isinstance(plain, list):
            index, values = rng.choice([len(plain), rng.randint(0, len(plain))]), [value, 7][: rng.randint(1, 2)]
            plain[index:index] = values
            return lambda document: document.insert(at, index, values)
        if what == "clear" or (not steps and isinstance(plain, list)):
            plain.clear()
            return lambda document: document.clear(at)
        step: Any = rng.choice("abcdef") if what == "new" or not steps else rng.choice(steps)
        if what == "delete" and steps:
            deleted = rng.sample(steps, rng.randint(1, min(2, len(steps))))
            for each in sorted(deleted, reverse=True):
                del plain[each]
            return lambda document: document.delete([(*at, each) for each in deleted])
        if what == "add" and steps and type(plain[step]) in {int, float}:
            amount = rng.choice([1, 5, 0.1, 0.5])
            plain[step] += amount
            return lambda document: document.add((*at, step), amount)
        plain[step] = value
        return lambda document: document.set((*at, step), value)

    def long_script(self, peer: Peer, box: list[Any]) -> None:
        """Change a copy several times, and let the leader repeat that."""
        self.scripts_count += 1
        script = Peer(10 + self.scripts_count)
        script.receive(peer.whole())
        for _ in range(self.rng.randint(1, 6)):
            change(script, self.draw(box))
            script.do()
        apply_patch(peer, script)

    def command(self, peer: Peer) -> None:
        document, before = peer.db.read(b"k", DOCUMENT_KIND), shown(peer)
        old = None if document is None else document.value()
        box, undo = [copy.deepcopy(old)], peer.db.new_undo()
        undo.keep(peer.store.partition(b"k"), b"k")
        if self.rng.random() < 0.03:
            peer("DEL", "k")
            assert shown(peer) is None
        elif self.rng.random() < 0.15:
            self.long_script(peer, box)
            assert shown(peer) == encode(box[0])
        else:
            change(peer, self.draw(box))
            assert shown(peer) == encode(box[0])
        assert encode(old) == (before or b"null"), "a value that was handed out has changed"
        if self.rng.random() < 0.1:
            undo.run()
            assert shown(peer) == before
        peer.do()
        self.on_the_way += [(other, message) for other in self.peers if other is not peer for message in peer.sent]
        peer.sent.clear()

    def deliver(self, peer: Peer, message: Message) -> None:
        peer.receive(message)
        text = shown(peer) or b""
        assert not any(blank in text for blank in (b":0,", b":0}", b"[0,", b",0,", b",0]", b"[0]"))

    def play(self) -> None:
        rng, network = self.rng, self.rng.choice([0.3, 0.6, 0.8])
        for _ in range(rng.choice([30, 120])):
            if self.on_the_way and rng.random() < network:
                index, fate = rng.randrange(len(self.on_the_way)), rng.random()
                peer, message = self.on_the_way.pop(index) if fate > 0.1 else self.on_the_way[index]
                if fate < 0.9:
                    self.deliver(peer, message if fate < 0.85 else rng.choice(self.peers).whole())
            else:
                self.command(rng.choice(self.peers))
        rng.shuffle(self.on_the_way)
        for peer, message in self.on_the_way:
            self.deliver(peer, message)
        for one, other in [(0, 1), (1, 2), (2, 0), (0, 1)]:
            self.deliver(self.peers[other], self.peers[one].whole())


@pytest.mark.slow
@pytest.mark.parametrize("way", ["packed", "open", "in sections"])
def test_random_histories(way: str, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> None:
    if way != "packed":
        monkeypatch.setattr(open_collections, "_is_small", lambda _: False)
    if way == "in sections":
        request.getfixturevalue("small_sections")
    for seed in range(25):
        history = History(1000 * len(way) + seed)
        history.play()
        first, *others = history.peers
        assert {shown(peer) for peer in others} == {shown(first)}, seed
        if (shown(first) or b"").startswith(b"{"):
            expected = copy.deepcopy(first.db.read(b"k", DOCUMENT_KIND).value()) | {"last": 1}
            change(first, lambda document: document.set(("last",), 1))
            first.do()
            exchange(*history.peers)
            assert [(shown(peer), dead_names(peer)) for peer in history.peers] == 3 * [(encode(expected), [])], seed


# --- what a cut does

START = {"o": {"x": 1}, "n": 10, "l": [1, 2], "s": "a", "t": True}
GONE: Any = object()


def play(steps: str, *, in_scripts: bool = False) -> Any:
    """Return the document on which three leaders agree after some steps. `1 < 0` delivers the deltas of 0 to 1.

    `1 < 0 last` delivers only the last one. Each step is later than the one before.
    """
    peers = [Peer(number) for number in range(3)]
    peers[0].do(f"JSON.SET k $ {encode(START).decode()}")
    exchange(*peers)
    for step in steps.split("; "):
        number, verb, *words = step.split()
        for peer in peers:
            peer.at(peer.turn.wall_ms + 1)
        if verb == "<":
            peers[int(number)].receive(*peers[int(words[0])].sent[-1 if words[1:] else 0 :])
        elif in_scripts:
            leader, script = peers[int(number)], Peer(10 + int(number))
            script.at(leader.turn.wall_ms)
            script.receive(leader.whole())
            script.do(" ".join([verb, "k", *words]))
            apply_patch(leader, script)
            leader.do()
        else:
            peers[int(number)].do(" ".join([verb, "k", *words]))
    exchange(*peers)
    (text,) = {shown(peer) for peer in peers}
    return text and text.decode()


def check(steps: str, changed: dict[str, Any]) -> None:
    expected = encode({key: value for key, value in (START | changed).items() if value is not GONE}).decode()
    assert play(steps) == expected
    assert play(steps, in_scripts=True) == expected


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("steps", "changed"),
    [
        ("1 JSON.SET $.z 2; 0 JSON.SET $.y 3; 1 JSON.SET $.z 4", {"z": 4, "y": 3}),
        ('1 JSON.SET $.o {"a":1}; 0 JSON.SET $.o {"b":2}', {"o": {"b": 2}}),
        ("0 JSON.NUMINCRBY $.n 1; 1 JSON.NUMINCRBY $.n 5; 0 JSON.NUMINCRBY $.n 1", {"n": 17}),
        ("0 JSON.NUMINCRBY $.n 0.5; 1 JSON.NUMINCRBY $.n 0.5", {"n": 11.0}),
        ("0 JSON.NUMINCRBY $.n 1e308; 1 JSON.NUMINCRBY $.n 1e308", {"n": sys.float_info.max}),
        ("0 JSON.ARRAPPEND $.l 3 4; 1 JSON.ARRAPPEND $.l 5; 0 JSON.ARRAPPEND $.l 6", {"l": [1, 2, 3, 4, 5, 6]}),
        ("0 JSON.ARRINSERT $.l 1 3; 1 JSON.ARRINSERT $.l 1 4; 2 JSON.ARRINSERT $.l 0 5", {"l": [5, 1, 3, 4, 2]}),
        ("0 JSON.ARRPOP $.l; 1 JSON.ARRAPPEND $.l 3; 2 JSON.ARRTRIM $.l 1 1", {"l": [3]}),
        ("0 JSON.SET $.o {}; 1 JSON.SET $.o.y 2", {"o": {}}),
        ("0 JSON.DEL $.o; 1 JSON.SET $.o.y 2", {"o": GONE}),
        ("0 JSON.SET $.n 0; 1 JSON.NUMINCRBY $.n 5", {"n": 0}),
        ("1 JSON.SET $.o.x 2; 0 JSON.DEL $.o.x", {"o": {"x": 2}}),
        ("1 JSON.SET $.o.y 2; 0 JSON.CLEAR $.o", {"o": {"y": 2}}),
        ('0 JSON.STRAPPEND $.s "b"; 1 JSON.STRAPPEND $.s "c"', {"s": "ac"}),
        ("0 JSON.TOGGLE $.t; 1 JSON.TOGGLE $.t", {"t": False}),
        ("0 JSON.NUMMULTBY $.n 2; 1 JSON.NUMMULTBY $.n 3", {"n": 30}),
        (
            '0 JSON.MERGE $ {"o":{"y":2},"s":null}; 1 JSON.MERGE $ {"o":{"z":3}}',
            {"o": {"x": 1, "y": 2, "z": 3}, "s": GONE},
        ),
    ],
)
def test_concurrent_changes_of_members(steps: str, changed: dict[str, Any]) -> None:
    check(steps, changed)


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ('1 JSON.SET $ {"a":1}; 0 JSON.SET $ {"b":2}', '{"b":2}'),
        ("0 DEL; 1 JSON.SET $.y 2", None),
        ('1 JSON.SET $ {"a":1}; 0 DEL', '{"a":1}'),
        ("0 DEL; 1 JSON.SET $.y 2; 0 < 1; 0 JSON.SET $ []", "[]"),
        ("1 JSON.SET $.y 2; 0 SET text; 0 DEL", None),
    ],
)
def test_concurrent_changes_of_the_key(steps: str, expected: str | None) -> None:
    assert play(steps) == play(steps, in_scripts=True) == expected


# --- the five rules


def test_cells_that_have_overtaken_their_container_are_not_collected() -> None:
    steps = '0 JSON.SET $.o {}; 1 < 0; 1 JSON.SET $.o.p {}; 1 JSON.SET $.o.p.q 1; 2 < 1; 2 JSON.SET $.s "b"'
    check(steps, {"o": {"p": {"q": 1}}, "s": "b"})


def test_deleting_a_document_spares_the_changes_of_one_that_has_not_arrived() -> None:
    for ending in ("2 DEL", "2 JSON.SET $ 1; 2 DEL"):
        steps = f"0 JSON.SET $ {{}}; 1 < 0; 1 JSON.SET $.p {{}}; 1 JSON.SET $.p.q 1; 2 < 1; {ending}"
        assert play(steps) == '{"p":{"q":1}}'


def test_a_value_that_has_lost_returns_whole_if_the_winner_is_deleted() -> None:
    steps = '0 JSON.SET $.n [1]; 1 JSON.SET $.n 2; 0 < 1; 0 JSON.SET $.s "b"; 1 JSON.DEL $.n'
    check(steps, {"n": [1], "s": "b"})


def test_a_trim_does_not_undo_a_deletion() -> None:
    check('0 JSON.SET $.o {"a":1,"b":2}; 1 < 0; 0 JSON.DEL $.o; 1 JSON.DEL $.o.a', {"o": GONE})


def test_a_member_that_was_trimmed_and_deleted_stays_deleted_under_another_trim() -> None:
    check("0 JSON.SET $.n 2; 0 JSON.DEL $.s; 0 JSON.DEL $.n; 1 JSON.DEL $.t", {"n": GONE, "s": GONE, "t": GONE})


def test_a_trim_that_has_overtaken_a_link_shows_no_blank() -> None:
    writer, replica = Peer(1), Peer(2)
    writer.do('JSON.SET k $ {"a":1,"b":2,"c":"longer"}')
    exchange(writer, replica)
    writer.do("JSON.SET k $.a 5")
    writer.do("JSON.DEL k $.b")
    replica.receive(writer.sent[-1])
    assert shown(replica) == b'{"c":"longer"}'


# --- costs


def test_deleted_values_leave_the_record() -> None:
    peer, large = Peer(1), {"first": "secret", "second": "x" * 5000, "third": "y" * 5000}
    peer.do('JSON.SET k $ {"a":"secret","b":{"c":[1]}}', 'JSON.ARRAPPEND k $.b.c {"d":"secret"}')
    peer.do("JSON.DEL k $.a", "JSON.SET k $.b 1")
    assert b"secret" not in peer.whole()[1]
    peer.do(f"JSON.SET k $ {encode(large).decode()}", "JSON.DEL k $.first")
    assert b"secret" in peer.whole()[1]
    assert b"secret" not in peer("DUMP", "k")
    peer.do("JSON.DEL k $.second", "JSON.SET k $.third 1")
    assert len(peer.whole()[1]) < 500


@pytest.mark.slow
@pytest.mark.parametrize("count", [6000, 10_000], ids=["less than a section", "more"])
def test_a_change_of_a_large_document_costs_what_it_changes(count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, other, value = Peer(1), Peer(2), {f"m{number}": {"text": "x" * 90, "n": 1} for number in range(count)}
    leader.do(f"JSON.SET k $ {encode(value).decode()}")
    exchange(leader, other)
    for peer in (leader, other):
        peer.do("JSON.NUMINCRBY k $.m0.n 1")
    long_texts: list[int] = []

    def watch(module: Any, name: str) -> None:
        function = getattr(module, name)

        def watched(argument: Any) -> Any:
            result = function(argument)
            long_texts.extend(len(each) for each in (argument, result) if isinstance(each, bytes) and len(each) > 1024)
            return result

        monkeypatch.setattr(module, name, watched)

    for module, name in ((texts, "_decode"), (texts, "_encode"), (collection, "_encode"), (packed, "_encode")):
        watch(module, name)
    for number in range(1, 300):
        for peer, line in ((leader, f'JSON.SET k $.m{number}.text "new"'), (other, f"JSON.DEL k $.m{count - number}")):
            peer.do(line)
            assert len(peer.sent[-1][1]) < 1024
        exchange(leader, other)
    assert long_texts == []
    assert shown(leader) == shown(other)


@pytest.mark.parametrize("members_count", [1, 300], ids=["small", "in sections"])
def test_a_decoded_document_counts_as_memory_until_it_is_dropped(members_count: int) -> None:
    peer = Peer(1)
    peer.do(f'JSON.SET k $ {{"long":"{"x" * 50_000}"}}', *[f"JSON.SET k $.m{n} 1" for n in range(members_count)])
    elements = peer.store.elements

    def is_decoded(*, maxmemory: int = 0) -> bool:
        elements.limit_large(maxmemory)
        collection = elements.view().get(b"k")
        decoded_bytes = collection.parts[CONTENTS].cache_bytes() if collection else 0
        assert elements.bytes == elements.size(b"k") + decoded_bytes
        return decoded_bytes > 50_000

    assert is_decoded(maxmemory=10_000_000)
    assert not is_decoded(maxmemory=100_000)
    assert peer.do("JSON.GET k $.m0") == [b"[1]"]
    assert is_decoded()
    for _ in range(3):
        assert elements.pack_unused(1_000_000, peer.store.add_packed)
    assert not is_decoded()


@pytest.mark.slow
def test_a_document_that_keeps_changing_does_not_grow() -> None:
    """Concurrent changes leave cells below values that are gone, and nothing but later writes collects them."""
    peers, sizes = [Peer(1), Peer(2)], []
    peers[0].do('JSON.SET k $ {"queue":[{"n":1},{"n":1}],"o":{"n":1}}')
    exchange(*peers)
    for number in range(100, 400):
        peers[0].do(f'JSON.ARRAPPEND k $.queue {{"n":{number}}}', "JSON.ARRPOP k $.queue 0", 'JSON.SET k $.o {"n":1}')
        peers[1].do("JSON.NUMINCRBY k $..n 1", f"JSON.SET k $.o.m{number} [1]", f"JSON.SET k $.queue[*].n [{number}]")
        exchange(*peers)
        sizes.append(len(peers[0].whole()[1]))
    assert max(sizes[200:]) <= max(sizes[:100])


def test_a_fold_changes_no_number() -> None:
    peers = [Peer(number) for number in range(1, 6)]
    peers[0].do("JSON.SET k $ [1]")
    for peer, amount in zip(peers, ("1", "0.1", "0.2", "0.7", "1"), strict=True):
        exchange(*peers)
        peer.do(f"JSON.NUMINCRBY k $[0] {amount}")
    exchange(*peers)
    opened, stamp = open_record(peers[0].whole()[1]), peers[0].clock.next() + 10
    (place,) = [(CONTENTS, name) for name, cell in opened.parts[CONTENTS].cells.items() if isinstance(cell, list)]
    # Only the result of a total says that the number is a double, so one of those has to stay.
    assert fold(opened, [place], FoldBasis(stamp, frozenset(), stamp, [opened.context]), after=0) is None
    living = frozenset([peers[-1].db.local_actor.actor])
    delta = fold(opened, [place], FoldBasis(stamp, living, stamp, [opened.context]), after=0)
    assert delta is not None
    assert is_well_formed(delta.pack())
    peers[0].receive((b"k", delta.pack()))
    assert totals_count(open_record(peers[0].whole()[1]), place) == 3
    assert shown(peers[0]) == shown(peers[1]) == b"[4.0]"
    peers[0].do("DEL k")
    assert open_record(peers[0].whole()[1]).count() == 0, "no receipts"


TEXT = stamped(1, b"stranger") + bytes(4)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        (b"short", b""),
        (TEXT, b""),
        (TEXT + BODY, body_value(b'{"a":', {})),
        (TEXT + BODY, body_value(b"1", {})),
        (TEXT + BODY, body_value(b"[]", {b"no mask": b"\x01"})),
        (TEXT + b"\x10" + BODY, body_value(b"[]", {})),
        (TEXT + LINK + b"ka", link_value(TEXT, rank=b"", scalar=b"")),
        (TEXT + LINK + b"ka", link_value(TEXT[:-1] + b"\x01", rank=b"", scalar=b"nothing")),
        (mask_name(TEXT, 0), bytes(129)),
        (TEXT + TOTALS, b"1"),
    ],
)
def test_replicas_refuse_hidden_cells_that_no_leader_writes(name: bytes, value: bytes) -> None:
    peer = Peer(1)
    peer.do("JSON.SET k $ []")
    opened = open_record(peer.whole()[1])
    opened.part(CONTENTS, stamped(peer.clock.next(), b"stranger")).put(name, value)
    assert not is_well_formed(opened.pack())


def test_payloads_are_those_of_redis() -> None:
    peer = Peer(1)
    peer.do('JSON.SET k $ {"a":[1]}', "JSON.ARRAPPEND k $.a 2")
    body = b'\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x0b{"a":[1,2]}\x00'
    assert peer("DUMP", "k") == bulk(sealed(body))
    for damaged in (body.replace(b"]}", b"]]"), body.replace(b"\x03\x05", b"\x05\x05"), body[:-1]):
        assert peer("RESTORE", "other", 0, sealed(damaged)) == MalformedDumpError().reply()
    text_for_cbor = sealed(body.replace(b"\x03\x05", b"\x04\x05"))
    assert peer("RESTORE", "other", 0, text_for_cbor).startswith(b"-ERR Bad data format: the JSON document has")


@pytest.mark.slow
def test_a_document_that_merging_has_made_too_long_passes_a_backup() -> None:
    one, two, half = Peer(1), Peer(2), "x" * (TEXT_BYTES_MAX * 2 // 3)
    one.do("JSON.SET k $ {}")
    exchange(one, two)
    one.do(f'JSON.SET k $.a "{half}"')
    two.do(f'JSON.SET k $.b "{half}"')
    exchange(one, two)
    node, tally = SimulatedNode(Scene(nodes=1), 0), Tally("restored")
    Writer(node, tally, TERMINAL, is_expiry_absolute=True).write(
        [Item(b"k", 0, one("DUMP", "k").split(b"\r\n", 1)[1][:-2])]
    )
    ((item,),) = KeyReader(node, tally, expiry=b"PEXPIRETIME").read(None, None)
    assert isinstance(item, Item)
    assert (list(tally.failures()), restored(item.payload).elements) == ([], shown(two))
    assert node.ask([b"MEMORY", b"USAGE", b"k"])[0] > TEXT_BYTES_MAX
