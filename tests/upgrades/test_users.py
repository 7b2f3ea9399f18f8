"""Nodes of an earlier release share users whose rules they do not all know."""

from __future__ import annotations

import itertools

import pytest

from respkv.config.command_names import AFTER_FORMAT_8, KNOWN_COMMANDS
from tests.upgrades.releases import FORMAT_2, FORMAT_6, FORMAT_7, FORMAT_8
from tools.cluster.harness import running_cluster, wait_until
from tools.cluster.wire import is_error

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.mark.release
def test_an_earlier_node_lets_such_users_in_and_enforces_the_rest(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=["--request-timeout", "15000"], start=False) as cluster:
        present, earlier = cluster.nodes
        earlier.entry = [*release(FORMAT_2), "server"]
        cluster.start()
        rules = "on >p ~a* alldbs +@all -replicaof -@json -del -select +select|0 (~b +json.get +get)"
        assert present.ask("ACL", "SETUSER", "shop", *rules.split()) == b"OK"
        wait_until("the earlier node knows the user", lambda: b"shop" in earlier.ask("ACL", "USERS"))
        keys = (f"a{number}" for number in range(1000))
        key = next(key for key in keys if cluster.preference_list(key.encode())[0] is earlier)
        script = "return redis.call(ARGV[1], KEYS[1])"
        for count, node in enumerate(cluster.nodes, 1):
            with node.connect() as wire:
                assert wire.ask("AUTH", "shop", "p") == b"OK"
                assert wire.ask("GET", "b") is None
                assert is_error(wire.ask("SET", "b", "1"), "NOPERM")
                assert wire.ask("EVAL", script, 1, key, "incr") == count
                assert is_error(wire.ask("EVAL", script, 1, key, "del"), "ERR ACL failure")
        assert b"+@all -replicaof -@json -del -select +select|0 (~b" in present.ask("ACL", "LIST")[1]


@pytest.mark.release
def test_both_releases_accept_the_rules_about_modules_that_the_other_stores(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=["--request-timeout", "15000"], start=False) as cluster:
        present, earlier = cluster.nodes
        earlier.entry = [*release(FORMAT_6), "server"]
        cluster.start()
        rules = "on >p ~* +@all -@json -@bloom -@search +bf.exists +ft._list -del"
        newer = [f"-{name}" for name in sorted(KNOWN_COMMANDS) if "|" in name or "." in name]
        assert present.ask("ACL", "SETUSER", "new", *rules.split(), *newer) == b"OK"
        assert earlier.ask("ACL", "SETUSER", "old", *rules.split(), "-json.sett", "+json.debug|memroy") == b"OK"
        wait_until("both know both", lambda: all(len(node.ask("ACL", "USERS")) == 3 for node in cluster.nodes))
        for node, name in itertools.product(cluster.nodes, ("new", "old")):
            with node.connect() as wire:
                assert wire.ask("AUTH", name, "p") == b"OK"
                assert wire.ask("SET", "k", "1") == b"OK"
                assert is_error(wire.ask("DEL", "k"), "NOPERM")
                assert is_error(wire.ask("BF.ADD", "f", "a"), "NOPERM" if node is present else "ERR unknown")
        assert b" -respkv|moment " in present.ask("ACL", "LIST")[1]


def test_no_user_is_limited_to_databases_while_an_earlier_node_would_not_enforce_it(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=["--request-timeout", "15000"], start=False) as cluster:
        present, earlier = cluster.nodes
        earlier.entry = [*release(FORMAT_7), "server"]
        cluster.start()
        assert is_error(present.ask("ACL", "SETUSER", "team", "on", ">p", "db=1"), "ERR a user with `db=`")
        assert [node.ask("ACL", "USERS") for node in cluster.nodes] == [[b"default"]] * 2


def test_a_node_of_format_8_refuses_expiring_members_and_accepts_users_with_rules_about_them(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=["--request-timeout", "15000"], start=False) as cluster:
        present, earlier = cluster.nodes
        earlier.entry = [*release(FORMAT_8), "server"]
        cluster.start()
        replies = [present.ask("SADDEX", f"k{number}", "EX", 100, "MEMBERS", 1, "a") for number in range(12)]
        assert {str(reply).partition(",")[0] for reply in replies} == {
            "ERR the expiry of members needs format 9",
            "ERR this node does not know the command that was passed on to it",
        }
        rules = [f"-{name}" for name in sorted(AFTER_FORMAT_8)]
        assert present.ask("ACL", "SETUSER", "app", "on", ">p", "~*", "+@all", "-save", *rules) == b"OK"
        assert b" -saddex " in present.ask("ACL", "LIST")[0]
        assert earlier.ask("ACL", "DRYRUN", "app", "GET", "k") == b"OK"
        assert b"no permissions" in earlier.ask("ACL", "DRYRUN", "app", "SAVE")
