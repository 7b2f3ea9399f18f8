"""Documents on several leaders whose deltas are late, doubled or lost. The commands have tests of their own."""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from typing import Any

import pytest

from respkv.datatypes.collection import open_record
from respkv.datatypes.json import orphans
from respkv.datatypes.json.cells import CONTENTS, DOCUMENT, ROOT
from respkv.datatypes.json.documents import Document
from respkv.datatypes.json.texts import encode
from respkv.datatypes.kinds.documents import DOCUMENT_KIND
from respkv.storage import open_collections
from tests.support.leaders import Message, Peer, exchange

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
    collection = open_record(peer.whole()[1])
    if CONTENTS not in collection.parts:
        return []
    return orphans.dead_names(
        collection.parts[CONTENTS].cells, collection.context, root=collection.parts[DOCUMENT].cells[ROOT]
    )


class History:
    """Random changes of one key. No value has a 0, so a blank that is shown stands out."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.peers = [Peer(number) for number in (1, 2, 3)]
        self.on_the_way: list[tuple[Peer, Message]] = []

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

    def command(self, peer: Peer) -> None:
        document, before = peer.db.read(b"k", DOCUMENT_KIND), shown(peer)
        old = None if document is None else document.value()
        box, undo = [copy.deepcopy(old)], peer.db.new_undo()
        undo.keep(peer.store.partition(b"k"), b"k")
        if self.rng.random() < 0.03:
            peer("DEL", "k")
            assert shown(peer) is None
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
        monkeypatch.setattr(open_collections, "_is_small", lambda collection: False)
    if way == "in sections":
        request.getfixturevalue("small_sections")
    for seed in range(40):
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
