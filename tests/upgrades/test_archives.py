"""An archive of each format opens in this release.

Each file in `archives` has one that four nodes have written, and the replies of that cluster. To add that of a new
format: python -m tests.upgrades.test_archives
"""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from respkv.backup.archive.layout import FORMAT
from tests.support.archives import wait_archived
from tests.support.command_line import respkv
from tests.upgrades import contents
from tests.upgrades.stored import NODES_COUNT, extract_from, pack
from tools.cluster.harness import NodeProcess, running_cluster, wait_until

FOLDER = Path(__file__).parent / "archives"


@pytest.mark.cluster
@pytest.mark.parametrize("number", range(1, FORMAT + 1))
def test_an_archive_gives_back_all_types_the_users_and_the_directives(number, tmp_path, capsys):
    expected, url = extract_from(FOLDER / f"{number}.tar.xz", tmp_path)["replies"], tmp_path / "archive"
    assert respkv("archive", url, "--verify", "--max-age", 0) == 0
    capsys.readouterr()
    assert respkv("archive", url, "--conf") == 0
    (tmp_path / "respkv.conf").write_text(capsys.readouterr().out)
    node = NodeProcess("new", folder=tmp_path / "new")
    node.arguments.insert(0, str(tmp_path / "respkv.conf"))
    node.start()
    try:
        wait_until("it serves", lambda: node.ask("DBSIZE") == 0)
        assert respkv("restore", url, "--at", "latest", "-p", node.port) == 1
        assert "cart:" in (said := capsys.readouterr().out)
        assert said.count("not restored") == said.count("only the newest was taken") == 1
        found = contents.read(node, has_collections=True)
    finally:
        node.kill()
    assert {each for each in expected if found[each] != expected[each]} == {
        each for each in found if "SIBLINGS" in each
    }


def make(folder):
    directives = [*contents.DIRECTIVES, "--archive-url", str(folder / "archive"), "--archive-retention", "20"]
    with running_cluster(folder / "data", count=NODES_COUNT, directives=directives) as cluster:
        wait_archived(cluster)
        expected = contents.fill(cluster, has_collections=True)
        # The first bases were made before there were tables.
        known = set(folder.glob("archive/*/*/*/base/*"))
        wait_until("there are later bases", lambda: len(set(folder.glob("archive/*/*/*/base/*")) - known) > 6)
        wait_archived(cluster.running)
    FOLDER.mkdir(exist_ok=True)
    pack(folder, FOLDER / f"{FORMAT}.tar.xz", expected, "archive/**/*")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        make(Path(temporary))
