"""A change of users begins from those of a majority, and a node that has missed it closes the revoked logins."""

from __future__ import annotations

import pytest

from respkv.node import turns
from tests.simulation.listener import Listener
from tests.simulation.scene import Scene, both_ways
from tests.support.members import ADMIN, Members

ALL = "~* &* +@all"
LONE = 2
AROUND_LONE = both_ways(LONE, 0, 1)


def with_app(**scenario: object) -> Scene:
    scene = Scene(**(scenario or {"nodes": 3}))
    assert scene.ask(0, f"ACL SETUSER app on >old {ALL}") == [b"OK"]
    scene.wait_for_one_config()
    return scene


def isolate(scene: Scene, *, breaks: bool = False) -> None:
    scene.cut(*AROUND_LONE, breaks=breaks)
    scene.run(5.0)


def heal(scene: Scene, pairs: list[tuple[int, int]] = AROUND_LONE, *, breaks: bool = False) -> None:
    scene.mend(*pairs, breaks=breaks)
    scene.wait_for_rest()
    scene.wait_for_one_config()


def code(scene: Scene, index: int, line: str) -> str:
    """Return the first word of a reply."""
    (reply,) = scene.ask(index, line)
    return reply.decode() if isinstance(reply, bytes) else str(reply).split()[0]


def accepted(scene: Scene, user: str = "app") -> list[str]:
    """Return which of the passwords `old` and `new` each running node accepts."""
    return [
        " ".join(word for word in ("old", "new") if Listener(scene, index).call(f"AUTH {user} {word}") == [b"OK"])
        for index in [process.index for process in scene.world.processes if process.node]
    ]


def connect(scene: Scene, index: int, *, address: str, names: tuple[bytes, ...] = ()) -> Listener:
    """Return a client that has an address of its own, and perhaps a certificate with the names of users."""
    assert code(scene, index, "CONFIG SET protected-mode no") == "OK"
    client, process = Listener(scene, index), scene.process(index)
    assert client.client_id is not None
    client.client_id += 1000
    process.channels[client.client_id] = client
    process.deliver(turns.ClientOpened(client.client_id, address, "127.0.0.1:7000", tuple(names)))
    return client


def subscriber(scene: Scene, index: int, login: str = "AUTH app old") -> Listener:
    client = Listener(scene, index)
    assert client.call(login, "SUBSCRIBE news")[0] == b"OK"
    return client


# --- Commands at the same time.


@pytest.mark.slow
def test_concurrent_changes_of_one_user_all_apply() -> None:
    scene = with_app()
    clients = [scene.send(index, f"ACL SETUSER app {rule}") for index, rule in enumerate(("<old", ">new", "-set"))]
    scene.run(3.0)
    assert [client.replies for client in clients] == [[b"OK"]] * 3
    assert accepted(scene) == ["new"] * 3
    assert all("no permissions" in str(scene.ask(index, "ACL DRYRUN app SET k v")) for index in range(3))


@pytest.mark.slow
@pytest.mark.parametrize("rules", [("resetpass >a", "resetpass >b", "resetpass >c"), ("+get", "+set", "+del")])
def test_concurrent_changes_do_not_overtake_each_other_for_ever(rules: tuple[str, ...]) -> None:
    scene = with_app()
    clients = [scene.send(index, f"ACL SETUSER new {rule}") for index in (0, 1) for rule in rules]
    scene.run(15.0)
    assert [client.replies for client in clients] == [[b"OK"]] * 6


@pytest.mark.slow
@pytest.mark.parametrize(("deleting", "changing"), [(0, 1), (1, 0)])
def test_a_concurrent_change_does_not_bring_back_a_deleted_user(deleting: int, changing: int) -> None:
    scene = with_app()
    clients = [scene.send(deleting, "ACL DELUSER app"), scene.send(changing, "ACL SETUSER app -set")]
    scene.run(3.0)
    assert [client.replies for client in clients] == [[1], [b"OK"]]
    assert accepted(scene) == [""] * 3


# --- Without a majority.


@pytest.mark.slow
def test_a_node_that_is_cut_off_cannot_bring_back_a_revoked_password() -> None:
    scene = with_app()
    isolate(scene)
    assert code(scene, 0, "ACL SETUSER app <old >new") == "OK"
    before = scene.ask(LONE, "ACL LIST")
    assert code(scene, LONE, "ACL SETUSER app -flushall") == "NOQUORUM"
    assert scene.ask(LONE, "ACL LIST") == before
    heal(scene)
    assert accepted(scene) == ["new"] * 3


@pytest.mark.slow
def test_the_shared_password_cannot_be_set_without_a_majority() -> None:
    scene = Scene(nodes=3)
    assert code(scene, 0, "ACL SETUSER default >old") == "OK"
    isolate(scene)
    assert code(scene, LONE, "AUTH old") == "OK"
    assert code(scene, LONE, "CONFIG SET requirepass new") == "NOQUORUM"
    assert accepted(scene, "default") == ["old"] * 3
    assert code(scene, 0, "CONFIG SET requirepass new") == "OK"
    assert accepted(scene, "default") == ["new", "new", "old"]


@pytest.mark.slow
def test_a_minority_can_delete_a_user() -> None:
    scene = with_app()
    isolate(scene)
    intruder = subscriber(scene, LONE)
    (reply,) = connect(scene, LONE, address="192.0.2.1:5000").call("ACL DELUSER app")
    assert str(reply).startswith("TIMEOUT the command was carried out")
    assert (accepted(scene), intruder.is_open) == (["old", "old", ""], False)
    heal(scene)
    assert accepted(scene) == [""] * 3


@pytest.mark.slow
def test_only_a_local_client_can_reset_a_user_on_a_minority() -> None:
    scene, line = with_app(), f"ACL SETUSER app reset on >new {ALL}"
    isolate(scene)
    remote = connect(scene, LONE, address="192.0.2.1:5000")
    assert str(remote.call(line)[0]).startswith("NOQUORUM")
    assert accepted(scene) == ["old"] * 3
    assert code(scene, LONE, line) == "TIMEOUT"
    assert accepted(scene) == ["old", "old", "new"]
    heal(scene)
    assert accepted(scene) == ["new"] * 3
    assert remote.call(line) == [b"OK"]


@pytest.mark.slow_cases
@pytest.mark.parametrize(("is_older", "reply", "password"), [(True, "OK", "new"), (False, "NOQUORUM", "old")])
def test_of_two_nodes_the_older_one_is_the_majority(*, is_older: bool, reply: str, password: str) -> None:
    scene = with_app(nodes=2)
    (survivor,) = [index for index in (0, 1) if (scene.node(index).me in scene.node(0).cluster.ring.voters) == is_older]
    scene.process(1 - survivor).kill()
    scene.run(5.0)
    assert code(scene, survivor, "ACL SETUSER app <old >new") == reply
    scene.process(1 - survivor).start()
    scene.wait_for_rest()
    scene.wait_for_one_config()
    assert accepted(scene) == [password] * 2


@pytest.mark.slow
def test_one_of_two_equal_regions_can_lock_an_intruder_out_and_let_an_operator_in() -> None:
    scene = with_app(regions="eu eu us us")
    scene.cut(*scene.around("us"))
    scene.run(8.0)
    lines = ["SET k v", "ACL SETUSER app <old", "ACL DELUSER app", f"ACL SETUSER rescue reset on >new {ALL}"]
    assert [code(scene, 0, line) for line in lines] == ["OK", "NOQUORUM", "TIMEOUT", "TIMEOUT"]
    assert (accepted(scene), accepted(scene, "rescue")) == (["", "", "old", "old"], ["new", "new", "", ""])
    heal(scene, scene.around("us"))
    assert (accepted(scene), accepted(scene, "rescue")) == ([""] * 4, ["new"] * 4)


# --- Open connections.


@pytest.mark.slow
def test_a_node_that_was_down_closes_a_revoked_login_before_it_serves_later_data() -> None:
    scene = with_app()
    scene.process(LONE).kill()
    isolate(scene)
    assert scene.ask(0, "ACL SETUSER app <old >new", "SET k later") == [b"OK", b"OK"]
    scene.process(LONE).start()
    intruder = Listener(scene, LONE)
    assert intruder.call("AUTH app old") == [b"OK"]
    scene.mend(*AROUND_LONE)
    for _ in range(100):
        if intruder.is_open:
            intruder.send([[b"GET", b"k"]])
        scene.run(0.05)
    assert b"later" not in intruder.replies
    assert not intruder.is_open


@pytest.mark.slow
@pytest.mark.parametrize("breaks", [False, True])
@pytest.mark.parametrize("rules", ["<old", "off"])
def test_a_node_that_was_cut_off_closes_a_revoked_login_before_later_messages(rules: str, *, breaks: bool) -> None:
    scene = with_app()
    isolate(scene, breaks=breaks)
    revoked, other = subscriber(scene, LONE), subscriber(scene, LONE, "AUTH default any")
    assert code(scene, 0, f"ACL SETUSER app {rules}") == "OK"
    scene.run(3.0)
    scene.mend(*AROUND_LONE, breaks=breaks)
    for _ in range(100):
        scene.ask(0, "PUBLISH news later")
        scene.run(0.05)
    assert (revoked.is_open, revoked.texts()) == (False, [])
    assert (other.is_open, set(other.texts())) == (True, {b"later"})


@pytest.mark.slow
def test_a_read_gets_no_reply_that_arrives_in_the_turn_that_has_closed_its_client() -> None:
    """A revocation that a node has missed arrives just ahead of the data, and so often in the same turn."""
    scene = with_app()
    intruder, operator = Listener(scene, LONE), Listener(scene, LONE)
    assert intruder.call("AUTH app old", "SET k secret") == [b"OK", b"OK"]
    for other in (0, 1):
        scene.process(other).stop(0.02)
    intruder.send([[b"GET", b"k"]])
    scene.run(0.005)
    scene.process(LONE).stop(0.03)
    operator.send([[b"CLIENT", b"KILL", b"USER", b"app"]])
    scene.run(0.2)
    assert b"secret" not in intruder.replies
    assert not intruder.is_open


@pytest.mark.slow
def test_a_node_that_was_cut_off_closes_the_certificate_login_of_a_user_that_is_off() -> None:
    scene = with_app()
    assert scene.ask(0, f"ACL SETUSER machine on {ALL}", f"ACL SETUSER kept on >old {ALL}") == [b"OK"] * 2
    isolate(scene)
    names = [b"app", b"machine", b"kept"]
    clients = [connect(scene, LONE, address="192.0.2.1:5000", names=(name,)) for name in names]
    assert [client.call("ACL WHOAMI")[0] for client in clients] == names
    assert scene.ask(0, "ACL SETUSER app off", "ACL SETUSER machine off", "ACL SETUSER kept <old") == [b"OK"] * 3
    scene.run(3.0)
    heal(scene)
    scene.run(0.1)
    assert [client.is_open for client in clients] == [False, False, True]


@pytest.mark.slow
@pytest.mark.parametrize("rules", ["<old >new", "off"])
def test_a_revocation_that_arrives_in_time_closes_nothing(rules: str) -> None:
    scene = with_app()
    clients = [subscriber(scene, index) for index in range(3)]
    scene.run(1.0)
    assert code(scene, 0, f"ACL SETUSER app {rules}") == "OK"
    scene.run(5.0)
    assert scene.ask(1, "ACL SETUSER other on >old", "ACL SETUSER other <old") == [b"OK"] * 2
    scene.ask(0, "PUBLISH news later")
    scene.run(1.0)
    assert [client.texts() for client in clients] == [[b"later"]] * 3


# --- Edited files.


@pytest.mark.slow
@pytest.mark.parametrize("commanded", [0, 2])
def test_the_rest_of_a_rolling_edit_does_not_undo_a_command(tmp_path, commanded: int) -> None:
    common = f"{ADMIN}; edit-quorum majority"
    members = Members(tmp_path, f"{common}; max-siblings 50; user app on >old ~a:* +@all")
    edited = f"{common}; max-siblings 200; user app on >old ~a:* ~b:* +@all"
    members.start(0, edited)
    members.order(commanded, "CONFIG SET max-siblings 77", "ACL SETUSER app -@write")
    for index in (1, 2, 0):
        members.start(index, edited)
        assert members.value("max-siblings") == "77"
        assert all("no permissions" in str(members.ask(each, "ACL DRYRUN app SET a:1 v")) for each in range(3))
    members.roll(f"{common}; max-siblings 300; user app on >old ~a:* +@all")
    assert (members.value("max-siblings"), members.ask(0, "ACL DRYRUN app SET a:1 v")) == ("300", [b"OK"])


@pytest.mark.slow
def test_a_revocation_travels_ahead_of_the_data_of_a_node_that_has_not_made_it() -> None:
    """Node 1 still counts the third one as live, but hears nothing from it that would show its outdated users."""
    scene = with_app()
    revoked = subscriber(scene, LONE)
    scene.cut(*both_ways(LONE, 0))
    scene.run(5.0)
    scene.cut((LONE, 1))
    assert scene.ask(0, "ACL DELUSER app") == [1]
    scene.ask(1, "PUBLISH news later")
    scene.run(0.1)
    assert (revoked.is_open, revoked.texts()) == (False, [])
