"""Set members expire during network partitions, in regions, across leaders, and not before the switch to format 9."""

from __future__ import annotations

import pytest

from respkv import formats
from tests.simulation.restarts import formats_in_use, restart
from tests.simulation.scene import Scene, both_ways

GONE, LASTS, EXPIRES = -2, -1, 1
LATE = 4102444800000
SHORT, LONG, PERSIST = "SEXPIRE {} 7 MEMBERS 1 m", "SEXPIRE {} 1000 MEMBERS 1 m", "SPERSIST {} MEMBERS 1 m"
ADD, REMOVE = "SADD {} m", "SREM {} m"
ADD_SHORT, ADD_LONG = "SADDEX {} EX 7 MEMBERS 1 m", "SADDEX {} EX 1000 MEMBERS 1 m"
ROWS = {
    # Name: before the partition, one side, the other side a moment later, and the result after the short time.
    "SADDEX and SREM": (ADD, ADD_LONG, REMOVE, EXPIRES),
    "SADDEX and DEL": (ADD, ADD_LONG, "DEL {}", EXPIRES),
    "the later SADDEX": (ADD, ADD_SHORT, ADD_LONG, EXPIRES),
    "the later, shorter SADDEX": (ADD, ADD_LONG, ADD_SHORT, GONE),
    "GT": (SHORT, f"{LONG} GT", f"{SHORT} GT", EXPIRES),
    "SEXPIRE and SREM": (ADD, REMOVE, LONG, GONE),
    "a longer expiry and nothing": (SHORT, LONG, "PING", EXPIRES),
    "SEXPIRE and SADD with an expiry": (SHORT, LONG, ADD, EXPIRES),
    "SPERSIST and SADD with an expiry": (SHORT, PERSIST, ADD, LASTS),
    "SREM and SADD with an expiry": (LONG, REMOVE, ADD, GONE),
    "SEXPIRE and SADD without an expiry": (ADD, SHORT, ADD, LASTS),
}
"""The rows of the table in docs/reference/merging.md#members-that-expire."""


@pytest.mark.slow
@pytest.mark.parametrize("has_regions", [False, True], ids=["inside a region", "between regions"])
def test_the_table_of_merges_holds(*, has_regions: bool) -> None:
    if has_regions:
        scene = Scene(regions="eu us")
        sides, cut = (0, 1), scene.around("us")
    else:
        scene = Scene(nodes=4, directives={"replication-factor": "4", "read-quorum": "2", "write-quorum": "2"})
        sides, cut = (0, 2), both_ways(0, 2, 3) + both_ways(1, 2, 3)
    keys = {name: f"k{number}" for number, name in enumerate(ROWS)}

    def play(index: int, step: int) -> None:
        replies = scene.ask(index, *(row[step].format(keys[name]) for name, row in ROWS.items()))
        assert not any(isinstance(reply, Exception) for reply in replies), replies
        scene.run(0.2)

    def seen(index: int) -> dict[str, int]:
        return {name: min(scene.ask(index, f"STTL {key} MEMBERS 1 m")[0][0], EXPIRES) for name, key in keys.items()}

    scene.ask(0, *map(ADD.format, keys.values()))
    play(0, 0)
    scene.cut(*cut, breaks=True)
    scene.run(5)
    play(sides[0], 1)
    play(sides[1], 2)
    scene.run(8)
    assert seen(sides[1])["a longer expiry and nothing"] == GONE
    scene.mend(*cut, breaks=True)
    scene.wait_for_rest()
    assert [seen(index) for index in sides] == [{name: row[3] for name, row in ROWS.items()}] * 2
    scene.wait_until(lambda: not scene.differences())


@pytest.mark.slow_cases
@pytest.mark.parametrize("is_across", [False, True], ids=["one leader", "several leaders"])
def test_set_algebra_and_smove_carry_expiries(*, is_across: bool) -> None:
    scene = Scene(nodes=3)
    one, two, out = [scene.key_of(primary=index) if is_across else f"{{k}}{index}" for index in range(3)]
    for key, at_ms in ((one, LATE + 1), (two, LATE + 2)):
        scene.ask(0, f"SADDEX {key} PXAT {at_ms} MEMBERS 2 both mixed", f"SADDEX {key} PX 1 MEMBERS 1 gone")
    scene.ask(0, f"SPERSIST {two} MEMBERS 1 mixed", f"SADDEX {one} PXAT {LATE} MEMBERS 1 first")
    scene.run(0.002)
    for line, reply, expiries in [
        (f"SUNIONSTORE {out} {one} {two}", 3, [LATE + 2, LASTS, LATE]),
        (f"SINTERSTORE {out} {two} {one}", 2, [LATE + 1, LATE + 1, GONE]),
        (f"SDIFFSTORE {out} {one} {two}", 1, [GONE, GONE, LATE]),
        (f"SMOVE {one} {out} mixed", 1, [GONE, LATE + 1, LATE]),
        (f"SMOVE {two} {out} mixed", 1, [GONE, LASTS, LATE]),
        (f"SMOVE {two} {out} gone", 0, [GONE, LASTS, LATE]),
        (f"COPY {one} {out} REPLACE", 1, [LATE + 1, GONE, LATE]),
        (f"SINTERSTORE {out} {out} {two}", 1, [LATE + 1, GONE, GONE]),
        (f"ZINTERCARD 2 {one} {two}", 1, [LATE + 1, GONE, GONE]),
    ]:
        asking = f"SPEXPIRETIME {out} MEMBERS 4 both mixed first gone"
        assert scene.ask(1, line, asking) == [reply, [*expiries, GONE]], line


@pytest.mark.slow
def test_no_member_expires_until_the_last_node_is_upgraded() -> None:
    earlier = formats.MEMBER_EXPIRY.format - 1
    scene = Scene(nodes=3, first_format=earlier)
    scene.process(1).newest_format = earlier
    restart(scene, 1)
    scene.wait_for_rest()
    key, other = scene.key_of(primary=0), scene.key_of(primary=2)
    assert scene.ask(0, f"SADDEX {key} MEMBERS 2 m n", f"SMOVE {key} {other} n") == [1, 1]
    for line in (LONG, ADD_LONG):
        assert "needs format 9, but these nodes are behind" in str(scene.ask(0, line.format(key)))
    assert scene.ask(0, f"STTL {key} MEMBERS 1 m") == [[LASTS]]
    scene.process(1).newest_format = formats.MEMBER_EXPIRY.format
    restart(scene, 1)
    scene.wait_for_rest()
    assert scene.ask(0, LONG.format(key)) == [[1]]
    scene.wait_until(lambda: formats_in_use(scene) == {formats.MEMBER_EXPIRY.format})
