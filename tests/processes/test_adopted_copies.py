"""Test copies that `respkv adopt` has made run beside production, and share its archive and its secret."""

from __future__ import annotations

import shutil

import pytest

from tests.support.archives import kill_and_wait_for_uploaders, wait_archived
from tests.support.command_line import respkv
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
LINEARIZABLE = ["--db0-consistency", "linearizable", "--db0-shards", "2", "--db1-consistency", "linearizable"]


def write(node, value):
    for database in range(3):
        with node.connect() as wire:
            assert wire.ask("SELECT", database) == b"OK"
            wait_until("the write succeeds", lambda wire=wire: wire.ask("SET", "key", value) == b"OK")


def assert_has(node, value):
    for database in range(3):
        with node.connect() as wire:
            assert wire.ask("SELECT", database) == b"OK"
            wait_until(f"{node.name} has {value} in {database}", lambda wire=wire: wire.ask("GET", "key") == value)


def copy_directories(production, trial):
    """Copy a directory for each node of the trial, and start production again."""
    kill_and_wait_for_uploaders(*production)
    for original, node in zip(production, trial, strict=False):
        shutil.copytree(original.folder, node.folder)
    production.start()


def cluster_id(node):
    return node.info("respkv")["respkv_cluster_id"]


def test_an_adopted_copy_has_all_databases_and_its_own_archive(tmp_path):
    url = tmp_path / "archive"
    directives = [*LINEARIZABLE, "--archive-url", str(url)]
    with (
        running_cluster(tmp_path / "production", count=2, directives=directives) as production,
        running_cluster(tmp_path / "trial", count=2, directives=directives, start=False) as trial,
    ):
        write(production[0], "before")
        wait_archived(production)
        copy_directories(production, trial)
        assert respkv("adopt", *(node.folder for node in trial)) == 0
        trial.start()
        assert_has(trial[1], b"before")
        write(trial[0], "trial")
        write(production[0], "production")
        wait_archived([*production, *trial])
        # The copy that is rebuilt last may have set its data aside and begun a new chain. That counts as the same
        # history only once the other node's chain reaches as far.
        wait_archived(trial)
        assert {path.name for path in url.glob("*/")} == {cluster_id(production[0]), cluster_id(trial[0])}
        assert respkv("archive", url, "--verify") == 0
        for node, value in ((production[0], b"production"), (trial[0], b"trial")):
            choice = ["--cluster", cluster_id(node), "--at", "latest", "--database", 1, "--into", 9, "--yes"]
            assert respkv("restore", url, *choice, "-p", production[0].port) == 0
            with production[0].client(db=9) as client:
                assert client.get("key") == value


def test_a_copy_of_one_directory_names_the_cause_of_its_refusal_and_goes_on_alone(tmp_path, capsys):
    """It dials the other node of production, whose address it has saved."""
    with (
        running_cluster(tmp_path / "production", count=2, directives=LINEARIZABLE) as production,
        running_cluster(tmp_path / "trial", count=1, directives=LINEARIZABLE, start=False) as trial,
    ):
        write(production[0], "before")
        copy_directories(production, trial)
        assert respkv("adopt", production[0].folder) == 1
        assert respkv("adopt", trial[0].folder) == 0
        trial[0].start()
        wait_until("the log names the cause", lambda: "`respkv adopt` separated" in trial[0].log())
        capsys.readouterr()

        def status_names_cause():
            respkv("status", "-p", trial[0].port)
            return "has separated them" in " ".join(capsys.readouterr().out.split())

        wait_until("status names the cause", status_names_cause, every_s=0.5)
        recover = ["recover", "--without", production[1].id, "--yes", "-p", trial[0].port]
        wait_until("it goes on alone", lambda: respkv(*recover) == 0, every_s=0.5)
        assert_has(trial[0], b"before")
        write(trial[0], "trial")
        assert_has(production[1], b"before")
