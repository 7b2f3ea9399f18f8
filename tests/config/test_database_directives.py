"""The directives `dbN-NAME`."""

import pytest

from respkv.config import shared_config
from respkv.config.changes import stage
from respkv.config.conf_file import configure, rewrite
from respkv.config.database_directives import PER_DATABASE, Databases
from respkv.config.quorums import Quorums
from respkv.config.settings import Settings
from respkv.errors import ClientError, ConfigurationError
from respkv.resp.glob import matches


def started(text, *options):
    return configure(["respkv.conf", *options], read=lambda path: [(path, text)]).settings


def test_files_and_options_set_them_and_rewrite_follows():
    text = "db2-read-quorum ALL\n"
    settings = started(text, "--db15-write-quorum", "1")
    assert [settings.of_database(Databases.read_quorum, number) for number in (1, 2)] == [None, "all"]
    settings.update({"db2-read-quorum": ""})
    assert started(rewrite(text, settings)) == settings == started("db15-write-quorum 1")
    with pytest.raises(ConfigurationError, match="Bad directive"):
        started("db16-read-quorum 1")


def test_only_patterns_for_databases_find_those_that_are_unset():
    settings = started("db2-read-quorum 1")
    assert [pair for pair in settings.matching([b"*-quorum"], matches=matches) if pair[0].startswith(b"db")] == [
        (b"db2-read-quorum", b"1")
    ]
    assert len(settings.matching([b"db3-*"], matches=matches)) == len(PER_DATABASE)


@pytest.mark.parametrize(
    ("text", "name", "value", "problem"),
    [
        ("", b"db1-write-quorum", b"4", "db1-write-quorum 4 is more than replication-factor 3"),
        ("db1-read-quorum 3", b"replication-factor", b"2", "db1-read-quorum 3 is more than replication-factor 2"),
        ("pw 2", b"db0-write-quorum", b"1", "primary-write-quorum 2 is more than db0-write-quorum 1"),
    ],
)
def test_impossible_quorums_are_refused(text, name, value, problem):
    with pytest.raises(ClientError, match=problem):
        stage(started(text), [(name, value)])


def test_a_change_has_a_transition_and_unset_ones_are_left_out():
    config = shared_config.founding_config(Settings(), {})
    for text, afterwards in (("1", 1), ("", 2)):
        config = shared_config.successor(config, {"db1-write-quorum": text}, stamp=config.stamp + 1, actor=bytes(8))
        assert shared_config.decode(shared_config.encode(config)) == config
        assert shared_config.quorums_among(config, 3, 1).w == 2
        config = shared_config.after_transition(config, stamp=config.stamp + 1, actor=bytes(8))
        assert shared_config.quorums_among(config, 3, 1) == Quorums(3, 2, afterwards, 0, 0)
    assert "db1-write-quorum" not in config.settings
