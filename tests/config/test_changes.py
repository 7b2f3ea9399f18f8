from __future__ import annotations

import subprocess
from collections.abc import Iterator

import pytest
import redis
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.changes import Staged, stage
from respkv.config.checks import combination_problems, start_problems
from respkv.config.directive import AnyDirective
from respkv.config.directives import DIRECTIVES
from respkv.config.quorums import Quorums, configured_quorums, resolve_quorum
from respkv.config.settings import Settings
from respkv.errors import ClientError
from tests.config.strategies import changed_settings, with_argument

FAILED = "CONFIG SET failed (possibly related to argument '{}') - {}"
IMMUTABLE = "can't set immutable config"
CHANGEABLE = tuple(directive for directive in DIRECTIVES if not directive.at_start)


def pairs_of(*words: str) -> list[tuple[bytes, bytes]]:
    encoded = [word.encode() for word in words]
    return list(zip(encoded[::2], encoded[1::2], strict=True))


def refused(*words: str, settings: Settings | None = None, members: int | None = None) -> str:
    """The error of CONFIG SET, after a check that nothing has changed."""
    settings = settings or Settings()
    before = settings.copy()
    with pytest.raises(ClientError) as caught:
        stage(settings, pairs_of(*words), members=members)
    assert settings == before
    assert caught.value.code == "ERR"
    return str(caught.value)


def after(*words: str) -> Settings:
    settings = Settings()
    staged = stage(settings, pairs_of(*words))
    settings.update(staged.cluster)
    settings.update(staged.node)
    return settings


@pytest.fixture(scope="module")
def stock_redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[redis.Redis]:
    """A redis-server on a socket file."""
    socket = tmp_path_factory.mktemp("redis") / "socket"
    command = ["redis-server", "--port", "0", "--unixsocket", str(socket), "--save", "", "--dir", str(socket.parent)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout is not None
        try:
            assert any(
                "Ready to accept connections" in line or "ready to accept connections at" in line
                for line in process.stdout
            )
            with redis.Redis(unix_socket_path=str(socket)) as client:
                yield client
        finally:
            process.terminate()
            process.stdout.read()


@pytest.mark.stock("redis-server")
@pytest.mark.parametrize(
    "words",
    [
        ["foo", "1"],
        ["timeout", "zz", "foo", "1"],
        ["timeout", "1", "TIMEOUT", "2"],
        ["databases", "4"],
        ["timeout", "zz", "databases", "4"],
        ["timeout", "5", "timeout", "6", "foo", "7"],
        ["TIMEOUT", "x"],
        ["dir", "/nowhere"],
        ["maxmemory", "1x"],
        ["maxclients", "0"],
        ["appendfsync", "xx"],
        ["protected-mode", "maybe"],
        ["slowlog-log-slower-than", "-2"],
        ["client-query-buffer-limit", "1"],
        ["client-output-buffer-limit", "normal 1"],
        ["client-output-buffer-limit", "other 0 0 0"],
        ["client-output-buffer-limit", "normal 0 0 -1"],
        ["syslog-enabled", "yes"],
    ],
)
def test_errors_are_those_of_redis(stock_redis: redis.Redis, words: list[str]) -> None:
    with pytest.raises(redis.ResponseError) as caught:
        stock_redis.execute_command("CONFIG", "SET", *words)
    assert refused(*words) == str(caught.value)


def test_errors_name_the_first_problem() -> None:
    assert refused("timeout", "zz", "foo", "1") == "Unknown option or number of arguments for CONFIG SET - 'foo'"
    assert refused("timeout", "zz", "databases", "4") == FAILED.format("databases", IMMUTABLE)
    assert refused("read-quorum", "1", "r", "2") == FAILED.format("r", "duplicate parameter")


def test_shared_directives_are_staged_for_the_cluster() -> None:
    staged = stage(Settings(), pairs_of("n-val", "5", "W", "all", "timeout", "3", "maxmemory", "1kb"))
    assert staged == Staged(
        cluster={"replication-factor": "5", "write-quorum": "all"}, node={"timeout": "3", "maxmemory": "1024"}
    )


@pytest.mark.parametrize(
    ("words", "name", "reason"),
    [
        (["read-quorum", "4"], "read-quorum", "read-quorum 4 is more than replication-factor 3"),
        (["W", "4"], "write-quorum", "write-quorum 4 is more than replication-factor 3"),
        (["pr", "3"], "primary-read-quorum", "primary-read-quorum 3 is more than read-quorum 2"),
        (["pw", "all"], "primary-write-quorum", "primary-write-quorum 3 is more than write-quorum 2"),
        (["w", "one", "pw", "quorum"], "primary-write-quorum", "primary-write-quorum 2 is more than write-quorum 1"),
        (["n-val", "2", "r", "3"], "read-quorum", "read-quorum 3 is more than replication-factor 2"),
        (
            ["proto-max-bulk-len", "512mb", "peer-queue-limit", "256mb"],
            "peer-queue-limit",
            (
                "peer-queue-limit 268435456 is below proto-max-bulk-len 536870912: "
                "the longest value could not reach a replica"
            ),
        ),
        (["handoff-rate-max", "1kb"], "handoff-rate-max", "handoff-rate-min 1048576 is above handoff-rate-max 1024"),
    ],
)
def test_impossible_combinations_are_refused(words: list[str], name: str, reason: str) -> None:
    assert refused(*words) == FAILED.format(name, reason)


def test_errors_name_an_argument_that_was_given() -> None:
    settings = after("read-quorum", "3")
    assert refused("replication-factor", "2", settings=settings) == FAILED.format(
        "replication-factor", "read-quorum 3 is more than replication-factor 2"
    )


def test_n_is_at_most_the_number_of_members() -> None:
    reason = "read-quorum 3 is more than replication-factor 2 (the ring has 2 members)"
    assert refused("read-quorum", "3", members=2) == FAILED.format("read-quorum", reason)
    assert stage(Settings(), pairs_of("read-quorum", "all"), members=2).cluster == {"read-quorum": "all"}


def test_directives_that_depend_on_each_other_change_together() -> None:
    settings = after("replication-factor", "5", "read-quorum", "4", "write-quorum", "5", "primary-read-quorum", "4")
    assert (settings.replication_factor, settings.read_quorum, settings.write_quorum, settings.primary_read_quorum) == (
        5,
        "4",
        "5",
        "4",
    )


def test_an_impossible_combination_does_not_block_unrelated_changes() -> None:
    settings = Settings()
    settings.update({"read-quorum": "3"})
    staged = stage(settings, pairs_of("timeout", "5"), members=2)
    assert staged.node == {"timeout": "5"}
    assert "read-quorum" in refused("write-quorum", "3", "read-quorum", "3", settings=settings, members=2)


def test_an_impossible_combination_does_not_hide_a_new_one() -> None:
    """Only the first problem was looked at. So the node made a shared config that all nodes refuse to read."""
    settings = Settings()
    settings.update({"read-quorum": "3"})
    assert "is below proto-max-bulk-len" in refused("peer-queue-limit", "1mb", settings=settings, members=2)


def test_names_with_invalid_bytes_are_unknown() -> None:
    with pytest.raises(ClientError, match="Unknown option") as caught:
        stage(Settings(), [(b"\xff\r\n+OK", b"1")])
    assert caught.value.reply() == b"-ERR Unknown option or number of arguments for CONFIG SET - '\xff  +OK'\r\n"


@given(changed_settings(), st.lists(with_argument(CHANGEABLE), max_size=4))
def test_a_change_is_possible_and_repeatable_or_refused(
    settings: Settings, chosen: list[tuple[AnyDirective, str]]
) -> None:
    before = settings.copy()
    was_possible = not any(combination_problems(settings))
    try:
        staged = stage(settings, [(directive.name.encode(), text.encode()) for directive, text in chosen])
    except ClientError:
        assert settings == before
        return
    assert settings == before
    changed = staged.cluster | staged.node
    settings.update(changed)
    assert not was_possible or not any(combination_problems(settings))
    again = stage(settings, [(name.encode(), text.encode()) for name, text in changed.items()])
    assert again.cluster | again.node == changed


SECRET = "0123456789abcdef"


def problem_of(**directives: str) -> str:
    settings = Settings()
    settings.update({name.replace("_", "-"): text for name, text in directives.items()})
    return next(start_problems(settings), "")


@pytest.mark.parametrize("address", ["127.0.0.1", "127.8.9.1", "-::1", "::1", "localhost"])
def test_a_node_on_loopback_needs_no_secret(address: str) -> None:
    assert problem_of(bind=address) == ""


@pytest.mark.parametrize(
    "address", ["*", "0.0.0.0", "::", "10.0.0.1", "127.evil.example.com", "127.0.0.1.example", "localhost.example"]
)
def test_a_member_of_a_cluster_that_others_can_reach_needs_a_secret(address: str) -> None:
    member = {"bind": f"127.0.0.1 {address}", "cluster_nodes": "127.0.0.1:6379"}
    assert problem_of(**member).startswith(f"bind {address} is open to other machines")
    assert problem_of(**member, cluster_secret=SECRET) == ""
    assert "lets anybody join" in problem_of(**member, cluster_secret=SECRET, cluster_secret_previous="none")
    assert "must differ" in problem_of(**member, cluster_secret=SECRET, cluster_secret_previous=SECRET)
    assert problem_of(bind=member["bind"]) == ""


def test_ports_must_differ_and_leave_room_for_the_cluster_port() -> None:
    assert problem_of(port="60000").startswith("port 60000 is too high")
    assert problem_of(port="60000", cluster_port="60001") == ""
    assert problem_of(port="7001", cluster_port="7001") == "port and cluster-port are both 7001"


def test_a_wildcard_cannot_be_announced() -> None:
    for nodes in ("10.0.0.1:7001", "10.0.0.1:7001 10.0.0.2:7001"):
        assert "set cluster-announce-ip" in problem_of(bind="*", cluster_nodes=nodes, cluster_secret=SECRET)
        assert problem_of(bind="*", cluster_nodes=nodes, cluster_secret=SECRET, cluster_announce_ip="10.0.0.1") == ""
    assert problem_of(bind="*", cluster_secret=SECRET) == ""


def test_quorums_are_words_or_numbers() -> None:
    counts = {text: [resolve_quorum(text, n) for n in range(1, 6)] for text in ("one", "quorum", "all", "2")}
    assert counts == {"one": [1] * 5, "quorum": [1, 2, 2, 3, 3], "all": [1, 2, 3, 4, 5], "2": [2] * 5}
    assert configured_quorums(Settings()) == Quorums(3, 2, 2, 0, 0)
    assert configured_quorums(Settings(), members=1) == Quorums(1, 1, 1, 0, 0)
