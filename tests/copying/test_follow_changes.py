"""The backlog of `respkv import --follow` loses no name silently. `processes/test_following.py` has the rest."""

from __future__ import annotations

import pytest

from respkv.client.connection import UnreachableError
from respkv.copying.follow import changes
from respkv.copying.follow.changes import Backlog


def test_names_keep_their_place_when_a_server_is_away() -> None:
    backlog = Backlog()
    backlog.add([b"resting", b"a", b"b", b"c", b"a"])
    since = backlog.oldest()

    def fail() -> None:
        with backlog.taken(2, skipped={b"resting"}) as names:
            assert names == [b"a", b"b"]
            backlog.add([b"d", b"b"])
            raise UnreachableError("no answer")

    with pytest.raises(UnreachableError):
        fail()
    with backlog.taken(9, until=since) as names:
        assert names[:4] == [b"a", b"b", b"resting", b"c"]


def test_too_many_bytes_of_names_become_a_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "NAME_BYTES_MAX", 5)
    backlog = Backlog()
    for _ in range(3):
        backlog.add([b"long", b"long"])
        with backlog.taken(1):
            assert not backlog.has_gap
    backlog.add([b"long", b"more"])
    assert (len(backlog), bool(backlog.take_gap()), backlog.has_gap) == (0, True, False)
