"""The RPCs of a backup, between simulated nodes."""

from __future__ import annotations

import msgspec
import pytest

from respkv.moments import taking
from respkv.moments.taking import Moment, Shares
from tests.simulation.scene import Scene


def begin(scene):
    return msgspec.json.decode(scene.ask(0, "RESPKV MOMENT BEGIN")[0], type=Moment)


def test_a_peer_that_tells_no_clock_is_left_out(monkeypatch):
    scene, on_base = Scene(), Shares._on_base

    def answer_wrongly(shares, request, *arguments):
        return request.answer(b"\x90") if shares is scene.node(2).shares else on_base(shares, request, *arguments)

    monkeypatch.setattr(Shares, "_on_base", answer_wrongly)
    assert list(begin(scene).absent) == [scene.process(2).me]


@pytest.mark.slow
def test_a_node_forgets_the_backup_of_a_client_that_has_vanished():
    scene = Scene(nodes=1)
    moment = begin(scene)
    scene.run(taking.LEASE_S - 1.0)
    ask = f"RESPKV MOMENT READ {moment.backup} {moment.nodes[0]}:0:8"
    assert [len(part) for part in scene.ask(0, ask)[0]] == [8]
    assert (scene.node(0).recorder.users_count, scene.process(0).disk.holds) == (0, [])
    scene.run(taking.LEASE_S + 1.0)
    assert "it has no share of this backup" in str(scene.ask(0, ask)[0])
