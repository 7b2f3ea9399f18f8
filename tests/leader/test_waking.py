"""A client that waits at the leader gets what the other side of a cut has pushed, as soon as the leader has it."""

import pytest

from respkv.simulation.checks.copies import held_record
from tests.simulation.scene import Scene, both_ways

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("count", [1, 700], ids=["small", "large"])
@pytest.mark.parametrize("max_hints_size", ["1", "1gb"], ids=["compared", "hinted"])
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_repair_at_the_leader_ends_a_wait(count, max_hints_size, seed):
    scene = Scene(nodes=4, seed=seed, directives={"max-hints-size": max_hints_size})
    key = scene.key_of(primary=0, without=3)
    # The leader keeps one peer, or it would close its client.
    partition = both_ways(0, 1, 2) + both_ways(3, 1, 2)
    reader = scene.send(0, f"BLPOP {key} 0")
    scene.run(0.5)
    scene.cut(*partition, breaks=True)
    scene.run(4.0)
    assert scene.ask(1, f"RPUSH {key} " + " ".join(f"m{number}" for number in range(count))) == [count]
    scene.mend(*partition, breaks=True)
    scene.wait_until(lambda: held_record(scene.process(0), key.encode()), step_s=0.01)
    # The first attempt can time out, while the links open again. The wait is renewed only later than this.
    scene.run(2.5)
    assert reader.replies == [[key.encode(), b"m0"]]
