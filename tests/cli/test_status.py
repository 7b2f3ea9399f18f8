from __future__ import annotations

import msgspec
import pytest
import redis

from respkv.cli.output import print_parts
from respkv.cli.status import code_notes, exit_code, headline, table
from respkv.cli.status_warnings import release_notes, warnings
from respkv.cluster.advice import IF_FOUNDER_GONE, IF_GONE
from respkv.cluster.published import HOLD
from respkv.commands.cluster.reports import Cluster, Memory, Node, Status
from tests.support.command_line import respkv

REPLY = b"""{"cluster": {"n":3,"r":2,"w":2,"sloppy":"yes","epoch":1,"agreed":"2/2","short_ratio":0.75}, "nodes":[
{"id":"a1","name":"n1","host":"127.0.0.1","port":7001,"cluster_port":17001,"state":"up","owns_ratio":0.5,"keys":12345,"bytes":1300000000,
 "hints_held_for":0,"phi":0.31,"uptime_s":131,"zone":"","rebuilding":false},
{"id":"b2","name":"n2","host":"127.0.0.1","port":7002,"cluster_port":17002,"state":"down","owns_ratio":0.25,"keys":null,"bytes":null,
 "hints_held_for":12400,"phi":14.1,"uptime_s":null,"zone":"","rebuilding":false}]}"""


def status_of(*states: str, zone: str = "", rebuilding: bool = False) -> Status:
    nodes = [
        Node(
            id=str(index),
            name=f"n{index}",
            host="::1",
            port=7001 + index,
            cluster_port=17001 + index,
            state=state,
            zone=zone,
            rebuilding=rebuilding,
        )
        for index, state in enumerate(states)
    ]
    return Status(Cluster(n=3, r=2, w=2, sloppy="no", epoch=1, agreed="1/1"), nodes)


def test_the_table(capsys: pytest.CaptureFixture[str]) -> None:
    status = msgspec.json.decode(REPLY, type=Status)
    print_parts(headline(status), table(status), *warnings(status))
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()] == [
        "Cluster respkv (N=3 R=2 W=2 sloppy=yes) 1 up, 1 down ring of epoch 1 agreed by 2/2 format 2",
        "State Node Address Owns Load Keys Hints phi Uptime Release",
        "up n1 127.0.0.1:7001 50.0% 1.21 GiB 12.3k 0 0.3 2m11s ?",
        "down n2 127.0.0.1:7002 25.0% ? ? 12.4k 14.1 - ?",
        "[WARN] 1 node down: writes with W=2 are refused, because only 1 of the nodes can count for it (12.4k hints)",
    ]


def test_uncompiled_code_gets_one_line_that_is_no_warning() -> None:
    def notes(*codes: str | None) -> list[str]:
        status = status_of(*["up"] * len(codes))
        nodes = [msgspec.structs.replace(node, code=code) for node, code in zip(status.nodes, codes, strict=True)]
        assert warnings(Status(status.cluster, nodes)) == warnings(status)
        return [line.plain for line in code_notes(Status(status.cluster, nodes))]

    start = "[INFO] uncompiled code, which is up to 2.5 times slower, runs on"
    assert notes("compiled", None) == []
    assert notes("compiled", "interpreted", None) == [
        f"{start} n1: run `respkv compile` in their installation, and restart them"
    ]
    assert notes("disabled", "disabled") == [f"{start} all nodes: unset RESPKV_COMPILED, and restart them"]


def test_a_warning_says_how_long_the_disks_last_while_dead_keys_are_kept() -> None:
    status, replace = status_of("up", "up", "down"), msgspec.structs.replace
    first, second, down = status.nodes
    live = [replace(first, dead_keys=2_400_000, disk_left_s=90_000), replace(second, dead_keys=9, disk_left_s=7200)]
    cluster = replace(status.cluster, dead_keys_kept_because="a region is away")
    assert warnings(Status(cluster, [*live, down]))[-1].plain == (
        "[WARN] up to 2.40M deleted or expired keys on each node wait for those that are down, and are all kept "
        "because a region is away. At this rate the disk of n1 lasts about 2h00m"
    )
    assert not any(
        "disk" in line.plain for line in warnings(Status(cluster, [*live, replace(down, must_rebuild=True)]))
    )


@pytest.mark.parametrize(
    ("n", "sloppy", "said"),
    [
        (3, "yes", "are handed to fallback nodes"),
        (4, "yes", "reach fewer replicas, which keep hints"),
        (3, "no", "reach fewer replicas or are refused"),
    ],
)
def test_a_warning_explains_what_happens_to_writes(n: int, sloppy: str, said: str) -> None:
    status = status_of("up", "up", "up", "down")
    cluster = msgspec.structs.replace(status.cluster, n=n, sloppy=sloppy, short_ratio=1.0)
    (line,) = warnings(msgspec.structs.replace(status, cluster=cluster))
    assert line.plain == f"[WARN] 1 node down: writes for 100.0% of the ring {said} (0 hints)"


def test_a_warning_says_that_writes_are_refused_while_the_live_nodes_rebuild() -> None:
    status = status_of("up", "up", "down", rebuilding=True)
    cluster = msgspec.structs.replace(status.cluster, sloppy="yes", short_ratio=1.0)
    assert "writes with W=2 are refused, because only 0 of" in warnings(Status(cluster, status.nodes))[0].plain


def test_the_exit_code_is_0_if_all_nodes_are_up() -> None:
    assert exit_code(status_of("up", "up")) == 0
    assert exit_code(status_of("up", "suspect")) == 1
    assert exit_code(status_of("down", "up")) == 1


def test_zones_and_rebuilding_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    status = status_of("up", zone="rack1", rebuilding=True)
    print_parts(table(status), *warnings(status))
    shown = capsys.readouterr().out
    assert "Zone" in shown
    assert "rack1" in shown
    assert "rebuilding" in shown
    assert "[::1]:7001" in shown
    assert "quorums until then: n0" in shown


def test_nodes_that_refuse_writes_are_named_with_the_reason() -> None:
    full = b'"rebuilding":false,"refuses_writes":"the disk is nearly full (min-free-disk)"'
    status = msgspec.json.decode(REPLY.replace(b'"rebuilding":false', full, 1), type=Status)
    told = (
        "[WARN] no writes are stored by n1: the disk is nearly full (min-free-disk); "
        "there is nobody to stand in: clients are refused"
    )
    assert warnings(status)[-1].plain == told
    others = [*status.nodes, msgspec.structs.replace(status.nodes[0], name="n3", refuses_writes="")]
    told = (
        "[WARN] no writes are stored by n1: the disk is nearly full (min-free-disk); "
        "others stand in while they have room"
    )
    assert warnings(msgspec.structs.replace(status, nodes=others))[-1].plain == told


def changing(change: str, *standings: str) -> Status:
    """A cluster of which a node is down, and `change` is what the reply says about the ring."""
    status = msgspec.json.decode(REPLY.replace(b'"n":3', b'"n":3,' + change.encode()), type=Status)
    nodes = [
        msgspec.structs.replace(node, standing=standing) for node, standing in zip(status.nodes, standings, strict=True)
    ]
    return msgspec.structs.replace(status, nodes=nodes)


@pytest.mark.parametrize(
    ("change", "standing", "line"),
    [
        (
            '"stage":"copying","percent":41,"left_s":372,"waits_for":["n1"]',
            "joining",
            "n1 is joining: 41% copied, about 6m12s left",
        ),
        ('"stage":"copying","percent":2,"left_s":null,"waits_for":["n2"]', "leaving", "n1 is leaving: 2% copied"),
        (
            '"stage":"comparing","percent":0,"left_s":null,"waits_for":["n1","n2"]',
            "member",
            "data moves between nodes: all copied, and new copies are compared with the old ones (waiting for n1, n2)",
        ),
    ],
)
def test_the_progress_of_a_change_of_the_ring(change: str, standing: str, line: str) -> None:
    status = changing(f'"change":{{"partitions":480,"copies":640,{change}}}', standing, "member")
    assert f"[INFO] {line}" in [shown.plain for shown in warnings(status)]


def test_a_change_that_waits_for_a_dead_node_says_what_to_do() -> None:
    line = warnings(changing('"waits":true', "joining", "member"))[-1].plain
    assert line.startswith("[WARN] no data moves while nodes are down (n1 is joining). If they do not come back: ")
    assert line.endswith(" leave n2")


def shared_address(*, unreachable: str, running: str) -> list[str]:
    """Return the warnings if n1 runs at the address of n2, which is down. The arguments are their standings."""
    status, replace = status_of("up", "down", "up"), msgspec.structs.replace
    first, second, third = status.nodes
    second = replace(second, standing=unreachable, port=first.port, cluster_port=first.cluster_port, name="n2")
    nodes = [replace(first, standing=running, name="n1"), second, replace(third, name="n3")]
    return [line.plain for line in warnings(Status(replace(status.cluster, waits=True), nodes))]


def test_a_node_that_returns_to_its_directory_is_not_made_to_leave() -> None:
    # It had run on an empty one. The advice was `leave n2`, after which the cluster had lost both nodes.
    line = shared_address(unreachable="joining", running="leaving")[-1]
    assert line.startswith("[WARN] n1 is back at its address, and is leaving because n2 was to take its place. ")
    assert "respkv cancel" in line


@pytest.mark.parametrize(
    ("unreachable", "running", "line"),
    [
        ("member", "joining", "[INFO] the directory at the same address is new: n1 takes the place of n2"),
        ("joining", "member", "[INFO] n2 holds no data, and n1 runs at its address: n2 is removed from the members"),
        ("member", "member", "[WARN] no data moves while nodes are down. If they do not come back: respkv leave n2"),
    ],
)
def test_two_members_with_one_address(unreachable: str, running: str, line: str) -> None:
    assert shared_address(unreachable=unreachable, running=running)[-1] == line


def test_a_node_that_has_left_may_be_stopped(capsys: pytest.CaptureFixture[str]) -> None:
    status = changing('"waits":false', "member", "left")
    print_parts(headline(status), table(status), *warnings(status))
    shown = capsys.readouterr().out
    assert "1 up, 1 left" in shown
    assert "\nleft   n2" in shown
    assert "WARN" not in shown
    assert exit_code(status) == 0


def test_a_hint_names_the_nodes_of_each_release_while_they_are_mixed() -> None:
    def notes(*releases: tuple[str | None, int | None], unfinished: str = HOLD) -> list[str]:
        status = status_of(*["up"] * len(releases))
        for index, (release, newest) in enumerate(releases):
            changes = {"release": release, "newest_format": newest, "unfinished": "" if index else unfinished}
            status.nodes[index] = msgspec.structs.replace(status.nodes[index], **changes)
        return [line.plain for line in release_notes(status)]

    old, new, unknown = ("0.1.0", 2), ("0.2.0", 3), (None, None)
    assert notes(new, new, unknown) == []
    assert notes(new, old, new) == [
        "[INFO] releases are mixed: 0.1.0 on n1; 0.2.0 on n0, n2. What needs format 3 is off until all nodes read it"
    ]
    assert notes(new, ("0.2.1", 3)) == ["[INFO] releases are mixed: 0.2.0 on n0; 0.2.1 on n1"]
    assert notes(("0.10.0", 9), ("0.9.0", 9)) == ["[INFO] releases are mixed: 0.9.0 on n1; 0.10.0 on n0"]
    assert notes(new, old, unfinished="")[1].startswith("[INFO] the switch to format 3 is not held. Once all nodes")
    assert len(notes(("0.1.1", 2), old, unfinished="")) == 1
    assert "reports no releases" in notes(unknown, unknown)[0]


def test_fields_of_later_versions_do_no_harm() -> None:
    assert msgspec.json.decode(REPLY.replace(b'"n":3', b'"n":3,"tokens":7'), type=Status).cluster.n == 3


def test_a_warning_names_live_replicas_that_are_behind() -> None:
    status = status_of("up", "up", "up")
    status.nodes[1] = msgspec.structs.replace(status.nodes[1], behind=True)
    (line,) = warnings(status)
    assert line.plain.startswith(
        "[WARN] behind the other replicas after missing writes: n1; reads with R=1 may miss these until"
    )
    assert exit_code(status) == 0


def test_the_unsafe_advice_of_an_earlier_release_is_not_passed_on() -> None:
    status = status_of("up")
    problem = "Start them. If they are lost for ever, with all that only they had: respkv recover --without a b"
    (line,) = warnings(Status(msgspec.structs.replace(status.cluster, problem=problem), status.nodes))
    assert line.plain == f"[WARN] Start them. {IF_GONE}"


@pytest.mark.parametrize(("word", "step"), [("secret", "remove cluster-secret-previous"), ("tls", "set it to yes")])
def test_the_last_step_of_a_change_is_not_advised_while_it_could_lock_a_node_out(word: str, step: str) -> None:
    def advice(state: str, standing: str = "member") -> str:
        status, replace = status_of("up", "up", state), msgspec.structs.replace
        nodes = [
            replace(status.nodes[0], unfinished=word),
            status.nodes[1],
            replace(status.nodes[2], standing=standing),
        ]
        return next(line.plain for line in warnings(replace(status, nodes=nodes)) if "still accepted" in line.plain)

    assert step in advice("up")
    assert step in advice("down", "left")
    assert step not in advice("down")
    assert advice("down").endswith("by n0: keep it so while nodes are down, because they may need it to return: n2")


@pytest.mark.parametrize(("word", "said"), [("sender-stopped", "get no reports from n1:"), ("old-backlog", "on n1:")])
def test_a_running_node_whose_changes_are_late_causes_one_warning(word: str, said: str) -> None:
    def added(state: str) -> list[str]:
        status, replace = status_of("up", state, "up"), msgspec.structs.replace
        late = replace(status, nodes=[status.nodes[0], replace(status.nodes[1], unfinished=word), status.nodes[2]])
        return [line.plain for line in warnings(late) if line not in warnings(status)]

    (line,) = added("up")
    assert line.startswith("[WARN] the change streams ")
    assert said in line
    assert added("down") == []


def test_nodes_without_the_password_of_the_others_are_named() -> None:
    def said(*words: str | None) -> str:
        """None stands for a node that has published nothing yet, or has an earlier release."""
        status, replace = status_of(*["up"] * len(words)), msgspec.structs.replace
        memory = Memory(used_bytes=0, used_bytes_max=0, process_bytes=1, process_bytes_max=0)
        nodes = [
            node if word is None else replace(node, unfinished=word, memory=memory)
            for node, word in zip(status.nodes, words, strict=True)
        ]
        return " ".join(line.plain for line in warnings(replace(status, nodes=nodes)))

    assert "clients need no password on n1, n2, although n0 has one" in said("password", "", "tls")
    assert "password" not in said("password", "password", None) + said("", "", "")
    assert "on n1 without CONFIG REWRITE" in said("", "rewrite")


@pytest.mark.parametrize(("factor", "region", "count"), [(3, "eu", 1), (2, "eu", 0), (0, "eu", 0), (3, "us", 0)])
def test_a_node_that_has_left_is_missed_only_if_its_region_needs_it(factor: int, region: str, count: int) -> None:
    status, replace = status_of("up", "up", "up"), msgspec.structs.replace
    nodes = [replace(node, region="eu") for node in status.nodes]
    nodes[2] = replace(nodes[2], region=region, standing="left")
    assert len(warnings(Status(replace(status.cluster, replication_factor=factor), nodes))) == count


def test_an_unreachable_founder_may_have_another_secret() -> None:
    status = status_of("up")
    cluster = msgspec.structs.replace(status.cluster, problem=IF_FOUNDER_GONE)
    assert "check that cluster-secret is the same" in warnings(Status(cluster, status.nodes))[-1].plain


def test_a_timeout_suggests_another_node(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    def hang(*_: object) -> None:
        raise redis.TimeoutError("Timeout")

    monkeypatch.setattr("respkv.cli.status.report_of", hang)
    assert respkv("status", "-s", "unused") == 2
    assert "no answer from unused: Timeout. The node may hang: ask another one" in capsys.readouterr().err
