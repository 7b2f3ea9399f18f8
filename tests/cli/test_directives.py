from __future__ import annotations

import pytest

from respkv.cli.local_cluster import OWNED, directives_of
from respkv.config.conf_file import with_directives
from respkv.config.directives import lookup
from respkv.errors import ConfigurationError


def test_aliases_stand_for_the_same_directive() -> None:
    found = directives_of(["--N-VAL", "2", "--w", "all", "--maxmemory", "100mb", "--replication-factor", "3"])
    assert found == {"replication-factor": ["3"], "write-quorum": ["all"], "maxmemory": ["100mb"]}


@pytest.mark.parametrize("arguments", [["--no-such-thing", "1"], ["3"], ["-n", "3"]])
def test_unknown_directives_are_refused(arguments: list[str]) -> None:
    with pytest.raises(ConfigurationError):
        directives_of(arguments)


def test_directives_that_up_sets_itself_are_refused() -> None:
    for name in OWNED:
        assert lookup(name) is not None
        with pytest.raises(ConfigurationError, match="sets for each node"):
            directives_of([f"--{name}", "1"])


def test_only_loopback_addresses_are_accepted() -> None:
    assert directives_of(["--bind", "127.0.0.1"]) == {"bind": ["127.0.0.1"]}
    for addresses in (["0.0.0.0"], ["::1"], ["127.0.0.1", "10.0.0.1"]):
        with pytest.raises(ConfigurationError, match="can only be reached from this machine"):
            directives_of(["--bind", *addresses])


def test_a_directive_replaces_its_old_lines() -> None:
    text = "# mine\nport 1\n\nPORT 2\nloglevel debug\n"
    assert (
        with_directives(text, {"port": ["7001"], "requirepass": ["a b"]})
        == '# mine\nport 7001\n\nloglevel debug\nrequirepass "a b"\n'
    )

    assert with_directives("n-val 2\n", {"replication-factor": ["3"]}) == "replication-factor 3\n"
    directives = {"cluster-nodes": ["127.0.0.1:1@2", "127.0.0.1:3@4"], "dir": ["/a b/c"]}
    once = with_directives("", directives)
    assert with_directives(once, directives) == once


def test_the_folder_of_an_archive_does_not_depend_on_where_a_node_is_started_again(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    for given, kept in {"old": str(tmp_path / "old"), "s3://bucket/a": "s3://bucket/a", "": ""}.items():
        assert directives_of(["--archive-url", given]) == {"archive-url": [kept]}


def test_an_option_with_an_equals_sign_is_explained() -> None:
    with pytest.raises(ConfigurationError, match="put a space between a directive and its value"):
        directives_of(["--cluster-enabled=no"])
