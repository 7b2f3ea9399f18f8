"""Real processes: earlier releases start with the files that CONFIG REWRITE and ACL SAVE write.

The directives and commands that a release lacks are found by asking its code, so new ones are tested too.
"""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from respkv import formats
from respkv.config import since
from respkv.config.command_names import KNOWN_COMMANDS
from respkv.config.conf_file import directives_in, rewrite
from respkv.config.directives import ACCEPTED, STORED
from respkv.config.settings import Settings
from respkv.engine.acl_file import read_file
from respkv.engine.users import new_user
from tests.upgrades import releases
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LISTING = """
import json, respkv
from respkv.config.command_names import KNOWN_COMMANDS
from respkv.config.directives import ACCEPTED, BY_NAME
usable = [name for name in ACCEPTED if name in BY_NAME or "announce-client" not in name]
print(json.dumps([respkv.__version__, usable, list(KNOWN_COMMANDS)]))
"""
OLD = [pytest.param(getattr(releases, f"FORMAT_{number}"), marks=pytest.mark.release) for number in range(4, 8)]


def lacking_in(command):
    """Return the version of a release, and the directives and the commands that it does not know."""
    words = [*command[: command.index(sys.executable) + 1], "-c", LISTING]
    version, directives, commands = json.loads(subprocess.check_output(words))
    return version, sorted(ACCEPTED.keys() - directives), sorted(KNOWN_COMMANDS.difference(commands))


@pytest.mark.parametrize("commit", [*OLD, releases.FORMAT_8, releases.RELEASE_0_8, releases.FORMAT_9])
def test_the_table_of_first_releases_is_complete(release, commit):
    version, directives, _ = lacking_in(release(commit))
    assert [name for name in sorted(ACCEPTED) if since.condition_for(name, oldest_release=version)] == directives


@pytest.mark.parametrize("commit", [*OLD, releases.FORMAT_8, releases.FORMAT_9])
def test_a_release_starts_with_the_files_that_are_written_in_its_format(tmp_path, release, commit):
    version, directives, commands = lacking_in(release(commit))
    rules = [f"{'+-'[place % 2]}{name}".encode() for place, name in enumerate(commands)]
    selector = b"(~other:* +@all " + b" ".join(rule.replace(b"+", b"-") for rule in rules) + b")"
    rules = [b"on", b">p", b"~shop:*", b"+@read", *rules, b"-get", b"+set", selector]
    user = new_user(b"shop", channels=b"resetchannels").with_rules(rules)
    conf, users = tmp_path / "respkv.conf", tmp_path / "users.acl"
    users.write_text("user shop on >p\n")
    conf.write_text(f"ring-size 16\naclfile {users}\nrequest-timeout 15000\n")
    with running_cluster(tmp_path, count=1, start=False) as cluster:
        (node,) = cluster.nodes
        present, node.entry = node.entry, [*release(commit), "server"]
        node.arguments.insert(0, str(conf))

        def restart(entry):
            node.kill()
            node.entry = entry
            cluster.start()

        def restart_and_settle(entry):
            """A change of users waits until the node has judged its files."""
            restart(entry)
            assert node.ask("ACL", "SETUSER", "other") == b"OK"

        earlier = node.entry
        cluster.start()
        wait_until("it has founded a cluster", lambda: node.ask("SET", "k", 1) == b"OK")
        restart(present)
        assert node.ask("CONFIG", "SET", "hold-format", "yes", "db1-pipeline-order", "key") == b"OK"
        assert node.ask("ACL", "SETUSER", "shop", "reset", *user.shown().split()) == b"OK"
        assert [node.ask("CONFIG", "REWRITE"), node.ask("ACL", "SAVE")] == [b"OK"] * 2
        assert read_file(users.read_text(), source="")["shop"] == user
        assert formats.FORMATS[int(node.info()["respkv_format_of_directory"])].release == version
        # Not all of them can be set while a node runs, so write the others as CONFIG REWRITE would.
        others = {each.name for each in STORED}.intersection(directives) - directives_in(conf.read_text()).keys()
        with conf.open("a") as file:
            file.write(rewrite("", Settings(), overridden=others, oldest_release=version))
        # The file is outdated now. No release may take it for an edit, although each reads other rules in it.
        assert [node.ask("ACL", "SETUSER", "shop", "-del"), node.ask("ACL", "SETUSER", "other")] == [b"OK"] * 2
        listed = node.ask("ACL", "LIST")
        restart_and_settle(earlier)
        assert node.ask("ACL", "DRYRUN", "shop", "SET", "shop:1", 1) == b"OK"
        assert b"no permissions" in node.ask("ACL", "DRYRUN", "shop", "GET", "shop:1")
        assert b"no permissions" in node.ask("ACL", "DRYRUN", "shop", "SET", "newer:-saddex", 1)
        restart_and_settle(present)
        assert node.ask("ACL", "LIST") == listed
