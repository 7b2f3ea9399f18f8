"""After a network cut, a group still has to get entries with lower IDs than its position.

So do the groups in copies of the stream.
"""

from __future__ import annotations

from typing import Any

import pytest

from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene, both_ways


@pytest.mark.slow
@pytest.mark.parametrize("is_noted", [False, True])
def test_copies_of_a_stream_deliver_its_late_entries(*, is_noted: bool) -> None:
    scene = Scene(nodes=5)
    key = next(
        f"{{{tag}}}"
        for tag in range(99)
        if {each.index < 2 for each in scene.world.primaries(b"%d" % tag)} == {False, True}
    )
    assert scene.ask(0, f"XGROUP CREATE {key} g 0 MKSTREAM") == [b"OK"]
    scene.wait_for_rest()
    cut = both_ways(0, 2, 3, 4) + both_ways(1, 2, 3, 4)
    scene.cut(*cut)
    scene.run(6.0)
    assert scene.ask(0, *(f"XADD {key} {number}-0 f v" for number in (1, 2, 3))) == [b"1-0", b"2-0", b"3-0"]
    scene.ask(4, f"XADD {key} 5-0 f v", f"XREADGROUP GROUP g c STREAMS {key} >", f"XADD {key} 6-0 f v")
    scene.mend(*cut)
    scene.wait_for_rest()
    if is_noted:
        scene.ask(4, f"XREADGROUP GROUP g c COUNT 1 NOACK STREAMS {key} >")
    else:
        scene.ask(4, f"XDEL {key} 1-0")
    payload, *copied = scene.ask(4, f"DUMP {key}", f"COPY {key} {key}near", f"COPY {key} far")
    assert isinstance(payload, bytes)
    assert [*copied, *Reader(scene.world, scene.process(4)).ask([b"RESTORE", b"restored", b"0", payload])] == [
        1,
        1,
        b"OK",
    ]
    for name in ("restored", f"{key}near", "far", key):
        replies: Any = scene.ask(
            4, f"XPENDING {name} g", f"XREADGROUP GROUP g c STREAMS {name} >", f"XINFO CONSUMERS {name} g"
        )
        assert replies[0] == [1, b"5-0", b"5-0", [[b"c", b"1"]]], name
        assert [entry_id for entry_id, _ in replies[1][0][1]] == [b"2-0", b"3-0", b"6-0"], name
        assert len(replies[2]) == 1, name


@pytest.mark.slow
@pytest.mark.parametrize("claim", ["XAUTOCLAIM s g other 0 0", "XCLAIM s g other 0 1-1"])
def test_a_claim_keeps_a_pending_entry_of_which_its_leader_has_only_the_delivery(claim):
    scene = Scene(nodes=3, directives={"read-quorum": "1", "write-quorum": "1", "max-hints-size": "1"})
    leader, second, last = scene.replicas("s", scene.process(0).region)
    scene.ask(leader, "XGROUP CREATE s g 0 MKSTREAM")
    scene.wait_for_rest()
    scene.cut((leader, last), breaks=True)
    scene.ask(leader, "XADD s 1-1 f v")
    scene.mend((leader, last), breaks=True)
    # By then the leader has given up sending the entry.
    scene.run(1.0)
    scene.ask(leader, "XREADGROUP GROUP g worker STREAMS s >")
    scene.run(0.01)
    for index in (leader, second):
        scene.process(index).kill()
    scene.run(5.0)
    assert scene.ask(last, "XLEN s", "XPENDING s g", claim)[:2] == [0, [1, b"1-1", b"1-1", [[b"worker", b"1"]]]]
    for index in (leader, second):
        scene.process(index).start()
    scene.wait_until(lambda: not scene.world.unrest() and not scene.differences())
    assert scene.ask(leader, "XPENDING s g")[0][:3] == [1, b"1-1", b"1-1"]
