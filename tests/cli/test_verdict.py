"""What the console and the metrics conclude from the views of simulated nodes."""

from itertools import product
from types import SimpleNamespace

import msgspec
import pytest
import redis
import trio
import trio.testing
from msgspec.structs import replace

from respkv.cli.console.exposition import exposition
from respkv.cli.console.sampler import Sampler
from respkv.cli.console.verdict import judge
from respkv.cli.console.views import is_covered, joined, unanswered
from respkv.cli.link_warnings import link_warnings
from respkv.cli.status_warnings import voter_notes
from respkv.client.connection import Address
from respkv.commands.cluster.reports import Status
from tests.simulation.scene import Scene, both_ways


def with_keys(**scenario):
    """Return a cluster with a key in database 0, and a linearizable database 2."""
    scene = Scene(**scenario)
    assert scene.ask(0, "CONFIG SET db2-consistency linearizable") == [b"OK"]
    scene.wait_for_rest()
    assert scene.ask(0, "SET k v") == [b"OK"]
    scene.run(3)
    return scene


def picture_of(scene, *indexes):
    return joined([msgspec.json.decode(scene.ask(index, "RESPKV STATUS")[0], type=Status) for index in indexes])


def pairs(scene, some, others):
    return [(scene.node(one).context.me, scene.node(other).context.me) for one, other in product(some, others)]


def metrics(picture, *names):
    text = exposition(picture.status.nodes, {}, picture.status.databases, picture.refusals).decode()
    return [
        line.removeprefix("respkv_") for line in text.splitlines() if line.removeprefix("respkv_").startswith(names)
    ]


@pytest.mark.slow
def test_a_region_is_only_given_up_if_it_does_not_answer():
    scene = with_keys(regions="eu us us")
    verdict = judge(picture_of(scene, 0, 2), [])
    assert (verdict.level, verdict.notes) == ("ok", [])
    scene.cut(*scene.around("us"))
    scene.run(20)
    alone = judge(picture_of(scene, 0), [])
    assert alone.headline.startswith("Region us is down. ")
    assert alone.notes[0].startswith("region us is unreachable")
    assert "respkv recover" not in alone.notes[0]
    for first, second in ((0, 2), (2, 0)):
        picture = picture_of(scene, first, second)
        verdict = judge(picture, pairs(scene, [0], (1, 2)))
        assert verdict.level == "critical"
        assert verdict.headline == "eu and us cannot reach each other. Commands are refused for database 2 in eu."
        assert not [note for note in verdict.notes if "gone for good" in note or "leave" in note]
        assert metrics(picture, "database_has") == [
            'database_has_quorum{database="0"} 1.0',
            'database_has_quorum{database="2"} 0.0',
        ]


@pytest.mark.slow
def test_the_minority_of_a_cut_does_not_give_up_the_others():
    scene = with_keys(nodes=3)
    scene.cut(*both_ways(0, 1, 2))
    scene.run(20)
    alone = picture_of(scene, 0)
    assert any("choose the ring are away" in note for note in judge(alone, []).notes)
    assert judge(alone, []).headline == "2 nodes are down. Commands are refused for databases 0, 2."
    assert sum(is_covered(node, [alone.status]) for node in alone.status.nodes) == 1
    verdict = judge(picture_of(scene, 0, 1), pairs(scene, [0], (1, 2)))
    assert verdict.headline.endswith(f"Commands are refused for databases 0, 2 on {scene.node(0).context.me[:8]}.")
    assert not [note for note in verdict.notes if "gone for good" in note or "leave" in note]


@pytest.mark.slow
def test_no_figure_stays_when_no_node_answers():
    picture = picture_of(with_keys(nodes=3), 0)
    figures = ("database_has", "database_leader", "database_keys", "database_bytes", "hints_waiting")
    assert len(metrics(picture, *figures)) == 10
    assert metrics(unanswered(picture.status), *figures) == [
        'database_has_quorum{database="0"} 0.0',
        'database_has_quorum{database="2"} 0.0',
    ]


def test_a_sample_that_fails_is_reported_once_and_the_next_one_is_taken(capsys):
    class Failing(Sampler):
        count = 0

        async def refresh(self):
            self.count += 1
            raise KeyError("unexpected")

    async def sample_for(seconds):
        with trio.move_on_after(seconds):
            await sampler.run()

    sampler = Failing(Address("127.0.0.1", 1))
    trio.run(sample_for, 5, clock=trio.testing.MockClock(autojump_threshold=0))
    assert (sampler.count, sampler.problem) == (3, "a sample has failed: KeyError('unexpected')")
    assert capsys.readouterr().err.count("Traceback") == 1


@pytest.mark.slow
def test_a_node_that_hangs_is_asked_once_for_each_sample():
    scene, asked = Scene(), []
    nodes = picture_of(scene, 0).status.nodes

    class Simulated(Sampler):
        def client_of(self, host, port, database=0):
            asked.append((host, port))
            if (host, port) == (nodes[0].host, nodes[0].port):
                raise redis.TimeoutError
            return SimpleNamespace(execute_command=lambda *words: scene.ask(1, " ".join(words))[0])

    sampler = Simulated(Address(nodes[0].host, nodes[0].port))
    sampler.picture = picture_of(scene, 0)
    assert [sampler.ask("PING") for _ in range(3)] == [b"PONG"] * 3
    assert asked.count((nodes[0].host, nodes[0].port)) == 1


@pytest.mark.slow
def test_the_alert_and_status_agree_about_late_certificates():
    status = picture_of(Scene(), 0).status
    for index, left_s in enumerate([3000, 900]):
        status.nodes[index] = replace(status.nodes[index], certificate_left_s=left_s, certificate_warning_s=1000)
    late = metrics(joined([status]), "certificate_is_late")
    assert [line.rpartition(" ")[2] for line in late] == ["0.0", "1.0"]
    (line,) = link_warnings(status)
    assert line.plain.startswith(f"[WARN] the certificate of {status.nodes[1].name} or its CA expires soon")


@pytest.mark.slow
def test_status_names_the_one_of_two_nodes_without_which_users_cannot_change():
    scene = Scene(nodes=2)
    (note,) = voter_notes(picture_of(scene, 0).status)
    needed = [scene.process(index).me[:8] in note.plain for index in range(2)].index(True)
    scene.cut(*both_ways(0, 1), breaks=True)
    scene.run(10)
    assert scene.ask(needed, "ACL SETUSER shop on") == [b"OK"]
    assert "NOQUORUM" in str(scene.ask(1 - needed, "ACL SETUSER other on")[0])


@pytest.mark.slow
def test_a_problem_is_shown_only_until_a_node_answers():
    scene = Scene(nodes=1)

    class Simulated(Sampler):
        def ask(self, *words):
            return scene.ask(0, " ".join(words))[0]

    sampler = Simulated(Address("127.0.0.1", 1))
    sampler.problem = "no node answers"
    trio.run(sampler.refresh_status)
    assert (sampler.problem, len(sampler.nodes)) == ("", 1)
