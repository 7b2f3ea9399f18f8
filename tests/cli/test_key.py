from __future__ import annotations

import msgspec
import pytest

from respkv.cli.key import absence, database_hint, exit_code, gaps, headline, show_ttl, table, vectors
from respkv.cli.output import print_parts
from respkv.commands.cluster.reports import Replica, Whereabouts

REPLY = b"""{"key":"user:42","slot":10778,"partition":673,
"preference_list":["aaaaaaaaaa","bbbbbbbbbb","cccccccccc"],"replicas":[
{"id":"aaaaaaaaaa","host":"127.0.0.1","port":7001,"role":"primary","state":"in step",
 "version":"18f3.a1","type":"string","ttl_ms":58000,"size":16},
{"id":"bbbbbbbbbb","host":"127.0.0.1","port":7002,"role":"fallback","state":"unreachable",
 "version":null,"type":null,"ttl_ms":null,"size":null}]}"""


def test_each_replica_has_a_line(capsys: pytest.CaptureFixture[str]) -> None:
    whereabouts = msgspec.json.decode(REPLY, type=Whereabouts)
    print_parts(headline(whereabouts), table(whereabouts))
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()] == [
        "user:42: slot 10778 partition 673 preference list: aaaaaaaa, bbbbbbbb, cccccccc",
        "Node Address Role State Version Type Size TTL",
        "aaaaaaaa 127.0.0.1:7001 primary in step 18f3.a1 string 16 B 58s",
        "bbbbbbbb 127.0.0.1:7002 fallback unreachable - - - -",
    ]
    assert exit_code(whereabouts) == 1
    assert exit_code(msgspec.structs.replace(whereabouts, replicas=whereabouts.replicas[:1])) == 0


def test_a_missing_key_is_explained(capsys: pytest.CaptureFixture[str]) -> None:
    empty, unreachable = (
        Replica("a", "::1", 7001, "primary", "in step"),
        Replica("b", "::1", 7002, "primary", "unreachable"),
    )
    deleted, held = (
        Replica("c", "::1", 7003, "primary", "stale", "7.0@aa"),
        Replica("d", "::1", 7004, "primary", "stale", type="string"),
    )
    for replicas in ([empty, empty], [empty, deleted], [empty, unreachable], [empty, deleted, held]):
        print_parts(*absence(Whereabouts("k", 1, 0, [], replicas)))
    assert [line for line in capsys.readouterr().out.splitlines() if line] == [
        "There is no such key.",
        "There is no such key: it was deleted, or has expired.",
        "No replica that answers holds a value of this key.",
    ]


def test_an_unknown_key_names_the_database() -> None:
    empty, deleted = Replica("a", "::1", 7001, "primary", "in step"), Replica("b", "::1", 7002, "primary", "stale", "7")
    [hint] = database_hint(Whereabouts("k", 1, 0, [], [empty], database=3))
    assert str(hint) == "Only database 3 was searched. Choose another with --db NUMBER."
    assert not database_hint(Whereabouts("k", 1, 0, [], [empty, deleted]))


def test_ttl_formats() -> None:
    assert [show_ttl(ttl_ms) for ttl_ms in (None, -1, 0, 999, 61_000)] == ["none", "none", "0ms", "999ms", "1m01s"]


def test_version_vectors_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    replica = Replica(
        "a" * 40, "127.0.0.1", 7001, "primary", "in step", "7.0@aa", ["7000.0@aa", "5000.1@bb"], 2, "string", -1, 3
    )
    print_parts(vectors(Whereabouts("k", 1, 0, ["a" * 40], [replica])))
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()] == [
        "Node Values Has seen all writes",
        "aaaaaaaa 2 by aa up to 1970-01-01 00:00:07 UTC",
        "by bb up to 1970-01-01 00:00:05 UTC",
    ]


def test_collection_that_lacks_writes_is_explained(capsys: pytest.CaptureFixture[str]) -> None:
    whole = Replica("a", "::1", 7001, "primary", "in step", type="set", size=2)
    stale = msgspec.structs.replace(whole, id="b", port=7002, state="stale", size=1, lacks_ms=(1_000, 61_000))
    found = Whereabouts("k", 1, 0, [], [whole, stale])
    print_parts(table(found), *gaps(found))
    assert [" ".join(line.split()) for line in capsys.readouterr().out.splitlines() if line] == [
        "Node Address Role State Version Type Size TTL",
        "a [::1]:7001 primary in step - set 2 elements none",
        "b [::1]:7002 primary stale - set 1 element none",
        "b lacks writes between 1970-01-01 00:00:01 UTC and 1970-01-01 00:01:01 UTC.",
        "It gets them from hints and from comparisons in the background, or at once with `respkv repair`.",
    ]
