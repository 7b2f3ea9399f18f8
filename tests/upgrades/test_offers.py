"""What a release has offered to programs stays. offers.txt lists it, and can only grow."""

from __future__ import annotations

import subprocess

import pytest

from tests.upgrades.offers import HOW_TO_ADD, LIST, PRESENT, listed, offers_of
from tests.upgrades.releases import FORMAT_1, FORMAT_2, FORMAT_9, has_commit
from tools.cluster.harness import ROOT, running_cluster


def git(*arguments):
    return subprocess.run(["git", "-C", ROOT, *arguments], capture_output=True, text=True, check=True).stdout


@pytest.mark.cluster
@pytest.mark.slow
def test_the_list_is_what_is_offered(tmp_path):
    offered = offers_of(PRESENT, tmp_path)
    assert sorted(listed() - offered) == [], (
        "programs rely on these, so they must stay: see the files called legacy*.py"
    )
    assert sorted(offered - listed()) == [], f"these are new. To promise them for all later releases, run {HOW_TO_ADD}"


def test_the_list_is_sorted():
    assert LIST.read_text().splitlines() == sorted(listed())


@pytest.mark.slow
def test_no_line_was_ever_removed():
    if not has_commit(FORMAT_2):
        pytest.skip("there is no git history to compare the list with")
    changes = git("log", "--follow", "--patch", "--unified=0", "--no-color", "--no-ext-diff", "--format=", "--", LIST)
    added = {line[1:] for line in changes.splitlines() if line.startswith("+") and not line.startswith("+++ ")}
    assert sorted(added - listed()) == []


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.parametrize("commit", [FORMAT_1, FORMAT_2, FORMAT_9])
def test_the_list_covers_an_earlier_release(release, commit, tmp_path):
    offered = offers_of(release(commit), tmp_path)
    assert {"command GET", "flag respkv status --json", "info ring respkv_ring_epoch"} <= offered
    assert sorted(offered - listed()) == []


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.parametrize("commit", [FORMAT_1, FORMAT_2])
def test_the_configuration_file_of_an_earlier_release_starts_a_node(commit, tmp_path):
    if not has_commit(commit):
        pytest.skip(f"the git history lacks commit {commit}")
    conf = tmp_path / "respkv.conf"
    conf.write_text(git("show", f"{commit}:conf/respkv.conf"))
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        node = cluster[0]
        node.arguments.insert(0, str(conf))
        cluster.start()
        assert (
            node.ask("CONFIG", "SET", "gossip-fanout", "4", "hinted-handoff", "no")
            == node.ask("CONFIG", "REWRITE")
            == b"OK"
        )
        assert node.log().count("gossip-fanout") == 1
        node.kill()
        cluster.start()
        assert node.ask("CONFIG", "GET", "gossip-fanout", "hinted-handoff") == [
            b"gossip-fanout",
            b"4",
            b"hinted-handoff",
            b"no",
        ]
