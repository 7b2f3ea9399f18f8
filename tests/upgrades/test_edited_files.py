"""An edited configuration reaches the members of earlier releases, and undoes nothing that they have set."""

from __future__ import annotations

import pytest

from respkv.config.last_start import LAST_START_FILE
from respkv.storage.disk.directory import state_path
from tests.upgrades.releases import FORMAT_2, FORMAT_6, FORMAT_7
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.parametrize(
    "commit", [*(pytest.param(old, marks=pytest.mark.release) for old in (FORMAT_2, FORMAT_6)), FORMAT_7]
)
def test_an_edit_and_a_missed_config_set_of_an_earlier_release_both_stay(tmp_path, release, commit):
    earlier = [*release(commit), "server"]
    with running_cluster(tmp_path, count=2, start=False) as cluster:
        new, old = cluster.nodes
        present, new.entry, old.entry = new.entry, earlier, earlier

        def values_everywhere():
            names = ("write-quorum", "read-repair", "tombstone-grace")
            return {tuple(node.ask("CONFIG", "GET", name)[1] for name in names) for node in cluster.nodes}

        def restart(*directives):
            new.kill()
            new.start(*directives)
            cluster.wait_ready()

        cluster.start()
        # These releases serve before they have saved the settings with which they have founded the cluster.
        wait_until("the settings are saved", (new.folder / "state" / "cluster-value").exists)
        new.entry = present
        restart("--tombstone-grace", "99")
        # Release 0.6.0 has remembered its last start, so the new option is an edit.
        grace = b"99" if commit == FORMAT_7 else b"60"
        new.kill()
        cluster.wait_seen_down(new)
        assert old.ask("CONFIG", "SET", "read-repair", "async") == b"OK"
        new.start("--tombstone-grace", "99", "--write-quorum", "all")
        wait_until("both have both", lambda: values_everywhere() == {(b"all", b"async", grace)})
        assert old.ask("CONFIG", "SET", "write-quorum", "one") == b"OK"
        new.entry = earlier
        restart(*(["--tombstone-grace", "99"] if commit == FORMAT_7 else []))
        assert values_everywhere() == {(b"one", b"async", grace)}


def test_the_files_of_an_upgraded_node_undo_nothing_on_a_node_of_the_last_release(tmp_path, release):
    files = [tmp_path / "new.acl", tmp_path / "old.acl"]

    def write(file, password):
        file.write_text(f"user default on nopass ~* +@all\nuser app on >{password}\n" if password else "")

    def accepted(node):
        return [word for word in ("first", "second", "third", "fourth") if node.ask("AUTH", "app", word) == b"OK"]

    with running_cluster(tmp_path / "cluster", count=2, start=False) as cluster:
        new, old = cluster.nodes
        present = new.entry
        for node, file in zip(cluster.nodes, files, strict=True):
            write(file, "first")
            node.entry = [*release(FORMAT_7), "server", "--aclfile", str(file)]
        cluster.start()
        new.entry = present

        def restart(password, *, decision):
            write(files[0], password)
            last_start = state_path(new.folder, LAST_START_FILE)
            before = last_start.read_bytes()
            new.start("--aclfile", str(files[0]))
            cluster.wait_ready()
            # A node serves before it has polled the other members about its files.
            wait_until(decision, lambda: decision in new.log())
            wait_until("it has saved this start", lambda: not password or last_start.read_bytes() != before)
            # The reply comes after the other node has merged the config.
            assert (
                new.ask("CONFIG", "SET", "max-siblings", "7") == old.ask("CONFIG", "SET", "max-siblings", "7") == b"OK"
            )
            found = [accepted(node) for node in cluster.nodes]
            new.kill()
            return found

        new.kill()
        assert restart("", decision="That is no edit, so the cluster keeps user app") == [["first"]] * 2
        cluster.wait_seen_down(new)
        assert old.ask("ACL", "SETUSER", "app", "resetpass", ">third") == b"OK"
        assert restart("second", decision="user app has new rules, as node") == [["third"]] * 2
        assert restart("fourth", decision="an edit of the files") == [["fourth"]] * 2
