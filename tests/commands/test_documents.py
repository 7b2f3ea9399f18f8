"""The JSON commands: their replies, their limits, and how they meet the other features."""

from __future__ import annotations

import json

import pytest

from respkv.commands.documents import drafts
from respkv.config.quoting import split_words
from respkv.datatypes.json.texts import DEPTH_MAX, TEXT_BYTES_MAX
from respkv.datatypes.json.tree import Tree
from respkv.engine.table import COMMANDS
from tests.simulation.scene import Scene
from tests.support.database_clients import connect, messages
from tests.support.harness import World
from tests.support.keyspace_alone import Leader
from tests.support.replies import decoded
from tests.support.script import play
from tests.support.slow_scripts import with_slow_scripts
from tests.support.transcripts import DATA

DOCUMENT = '{"a":[1,2.0,"x",[3]],"n":5,"f":1.5,"s":"hé","t":true,"z":null,"o":{"n":7,"a":[],"s":"b"}}'
WRITES = {
    "JSON.SET k $.new [1]": "json.set",
    'JSON.MERGE k $.o {"n":null,"m":{}}': "json.merge",
    "JSON.MSET k $.z 1": "json.mset",
    "JSON.NUMINCRBY k $..n 2": "json.numincrby",
    "JSON.NUMMULTBY k $.f 3": "json.nummultby",
    "JSON.NUMPOWBY k $.n 2": "json.numpowby",
    'JSON.STRAPPEND k $..s "!"': "json.strappend",
    "JSON.TOGGLE k $.t": "json.toggle",
    "JSON.ARRAPPEND k $..a 4 5": "json.arrappend",
    "JSON.ARRINSERT k $.a 1 {}": "json.arrinsert",
    "JSON.ARRPOP k $.a": "json.arrpop",
    "JSON.ARRTRIM k $.a 1 3": "json.arrtrim",
    "JSON.CLEAR k $.new": "json.clear",
    "JSON.DEL k $.o.s": "json.del",
    "JSON.FORGET k $.a[1]": "json.del",
}
WRITTEN = '{"a":[{},"x"],"n":49,"f":4.5,"s":"hé!","t":false,"z":1,"o":{"a":[4,5],"m":{}},"new":[]}'.encode()


def shown(reply: bytes) -> str:
    """Write a reply as in documents.txt, which tells the types of RESP apart."""
    lines, words, counts = iter(reply.decode().split("\r\n")[:-1]), "", []
    for line in lines:
        if line[0] == "*":
            words += "["
            counts.append(int(line[1:]))
        else:
            words += "nil " if line in {"$-1", "_"} else f"'{next(lines)}' " if line[0] == "$" else f"{line} "
            counts[-1:] = [count - 1 for count in counts[-1:]]
        while counts and not counts[-1]:
            words = words.rstrip() + "] "
            counts[-2:] = [count - 1 for count in counts[-2:-1]]
    return words.rstrip()


def outcome(line: str) -> str:
    """Run a line of documents.txt in both protocols, and return what follows its arrow."""
    found = []
    for resp in (2, 3):
        leader = Leader()
        leader("JSON.SET", "k", "$", DOCUMENT)
        leader("SADD", "set", "member")
        found.append(shown(leader(*split_words(f"JSON.{line}".encode()), resp=resp)))
        leader.end_turn()
    (text,), before = decoded(leader("JSON.GET", "k")), json.loads(DOCUMENT)
    after = json.loads(text or '"deleted"')
    if isinstance(after, dict) and after:
        names = sorted(before | after)
        after = {
            name: after.get(name, "deleted")
            for name in names
            if repr(after.get(name, ...)) != repr(before.get(name, ...))
        }
    change = (
        ""
        if text == DOCUMENT.encode()
        else " => " + json.dumps(after, separators=(",", ":"), ensure_ascii=False, sort_keys=True)
    )
    return " | ".join(dict.fromkeys(found)) + change


SECTIONS = (DATA / "documents.txt").read_text().split("\n\n")[1:]


@pytest.mark.slow_cases
@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.partition("\n")[0][2:40])
def test_replies_and_changes(section):
    lines = [line for line in section.splitlines() if not line.startswith("#")]
    assert [f"{(command := line.partition(' -> ')[0])} -> {outcome(command)}" for line in lines] == lines


def test_each_write_is_in_the_list():
    writes = {name for name, entry in COMMANDS.items() if entry.group == "json" and entry.is_write}
    assert writes == {line.split()[0] for line in WRITES}


def test_a_document_that_is_only_set_and_read_whole_stays_packed():
    leader = Leader()
    for text in (b'{"a":1}', b"[2]"):
        leader("JSON.SET", "k", "$", text)
        leader.end_turn()
        assert decoded(leader("JSON.GET", "k") + leader("JSON.GET", "k", "$")) == [text, b"[%b]" % text]
        assert not leader.store.elements.is_open(b"k")


# --- limits


GROWING = [
    'JSON.STRAPPEND k $.s "0123456789"',
    "JSON.ARRAPPEND k $.a 1234567890",
    "JSON.ARRINSERT k $.a 0 1234567890",
    "JSON.SET k $.m{0} 1234567890",
    r'JSON.SET k $["\u0001\u0001\u0001{0}"] 1',
    'JSON.MERGE k $ {{"m{0}":1234567890}}',
    "JSON.MSET k $.x{0} 1 k $.y{0} 2",
    "JSON.NUMINCRBY k $.a[{0}] 0.1234567890123",
]


@pytest.mark.slow
@pytest.mark.parametrize("line", GROWING)
def test_small_changes_do_not_let_a_document_grow_beyond_its_limit(line):
    leader = Leader()
    padding = "x" * (TEXT_BYTES_MAX - 200)
    assert leader("JSON.SET", "k", "$", json.dumps({"s": "", "a": [0] * 30, "padding": padding})) == b"+OK\r\n"
    replies = [leader(*line.format(number).split()) for number in range(20)]
    assert not replies[0].startswith(b"-")
    assert replies[-1] == b"-ERR a JSON document can have at most 8388608 bytes\r\n"
    assert TEXT_BYTES_MAX - 30 < len(decoded(leader("JSON.GET", "k"))[0]) <= TEXT_BYTES_MAX
    assert leader("JSON.SET", "k", "$.padding", '"short"') == b"+OK\r\n"
    assert not leader(*line.format(20).split()).startswith(b"-")


@pytest.mark.parametrize("line", ["SET {}[0]", "MERGE {}[0]", "MSET {}[0]", "ARRAPPEND {}", "ARRINSERT {} 0"])
def test_small_changes_do_not_let_a_document_become_too_deep(line):
    leader = Leader()
    leader("JSON.SET", "k", "$", "[" * (DEPTH_MAX - 1) + "0" + "]" * (DEPTH_MAX - 1))
    name, *words = line.format("$" + "[0]" * (DEPTH_MAX - 2)).split()
    assert b"at most 127 levels" in leader(f"JSON.{name}", "k", *words, '{"a":[]}')
    assert not leader(f"JSON.{name}", "k", *words, '{"a":"[["}').startswith(b"-")


@pytest.mark.slow
def test_a_short_command_cannot_take_much_memory():
    leader = Leader()
    leader.db.limits.reply_bytes_max = 0
    long, many = json.dumps("x" * 100_000), ",".join("0" * 1000)
    leader("JSON.SET", "k", "$", json.dumps([[json.loads(long)], *[0] * 1000]))
    before = leader("JSON.GET", "k")
    for words in (("GET", f"$[{many}]"), ("RESP", f"$[{many}]"), ("ARRPOP", f"$[{many}]"), ("MGET", *"k" * 1000, "$")):
        assert b"more memory than client-output-buffer-limit" in leader(f"JSON.{words[0]}", "k", *words[1:])
    assert b"at most 8388608 bytes" in leader("JSON.SET", "k", "$[*]", long)
    assert b"at most 8388608 bytes" in leader("JSON.SET", "k", "$", "[" + "1e15," * 500_000 + "1]")
    assert leader("JSON.GET", "k") == before


@pytest.mark.parametrize(
    "line",
    [
        "SET $[*][0] 0",
        "NUMINCRBY $..* 1",
        "DEL $[*][0]",
        "ARRPOP $[*]",
        "CLEAR $[*]",
        "ARRAPPEND $[0:2] 1 2",
        "MERGE $[*] 0",
    ],
)
def test_the_changes_of_one_command_are_limited(line, monkeypatch):
    monkeypatch.setattr(drafts, "CHANGES_MAX", 3)
    leader, (name, *words) = Leader(), line.split()
    leader("JSON.SET", "k", "$", "[[1],[2],[3],[4]]")
    assert b"at most 3 changes" in leader(f"JSON.{name}", "k", *words)
    assert decoded(leader("JSON.GET", "k")) == [b"[[1],[2],[3],[4]]"]
    assert leader("JSON.DEL", "k", "$[*]") == b":4\r\n"


@pytest.mark.slow
def test_deletions_do_not_read_the_other_members_again(monkeypatch):
    leader, shown_slots, show = Leader(), [], Tree._show
    leader("JSON.SET", "queue", "$", json.dumps(list(range(100))))
    leader("JSON.ARRAPPEND", "queue", "$", *range(100, 1500))
    leader("JSON.SET", "long", "$", json.dumps(list(range(5000))))
    leader("JSON.ARRINSERT", "long", "$", 2500, -1)
    assert decoded(leader("JSON.ARRLEN", "queue") + leader("JSON.ARRLEN", "long")) == [1500, 5001]
    monkeypatch.setattr(Tree, "_show", lambda *arguments: shown_slots.append(arguments[2]) or show(*arguments))
    assert [leader("JSON.ARRPOP", "queue", ".", 0) for _ in range(9)] == [b"$1\r\n%d\r\n" % each for each in range(9)]
    assert leader("JSON.DEL", "long", "$[::3]") == b":1667\r\n"
    kept = [each for index, each in enumerate([*range(2500), -1, *range(2500, 5000)]) if index % 3]
    assert json.loads(decoded(leader("JSON.GET", "long"))[0]) == kept
    assert len(shown_slots) < 10


# --- with other features


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1, 2], ids=["distributed", "single-leader", "linearizable"])
@pytest.mark.parametrize("way", ["alone", "transaction", "script", "long script"])
def test_all_writes_work_everywhere_keep_the_expiry_and_have_their_events(way, database):
    world = with_slow_scripts(3, notify_keyspace_events="Kd", db2_consistency="linearizable")
    client, listener = connect(world, database), world.connect(1)
    client("JSON.SET", "k", "$", "0")
    client("EXPIRE", "k", 1000)
    listener("PSUBSCRIBE", "__keyspace*")
    world.run(0.2)
    lines = [f"JSON.SET k $ {DOCUMENT}", *WRITES, "JSON.DEL k $.missing", "JSON.SET k $.n 0 NX", "JSON.GET k"]
    if "script" in way:
        calls = [f"reply = redis.call({', '.join(f'[=[{word}]=]' for word in line.split())})" for line in lines]
        pings = f"local reply for _ = 1, {600 * ('long' in way)} do redis.call('PING') end"
        reply = client("EVAL", " ".join([pings, *calls, "return reply"]), 1, "k")
    elif way == "transaction":
        reply = decoded(client.ask("MULTI", *lines, "EXEC"))[-1][-1]
    else:
        reply = decoded(client.ask(*lines))[-1]
    assert reply == connect(world, database, 2)("JSON.GET", "k") == WRITTEN
    assert 990 < client("TTL", "k") <= 1000
    assert (client("JSON.DEL", "k"), client("EXISTS", "k")) == (1, 0)
    assert [each[3].decode() for each in messages(world, listener)] == ["json.set", *WRITES.values(), "json.del"]


def test_a_script_that_meets_a_limit_of_respkv_is_undone():
    play(
        World(1),
        """
        0 JSON.SET k $ [1] -> OK
        0 EVAL "redis.call('JSON.ARRPOP','k') redis.pcall('JSON.DEL','k',('a'):rep(5000))" 1 k -> ... nothing was done
        0 JSON.GET k -> [1]
        """,
    )


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1])
def test_mget_and_mset_take_keys_of_all_partitions(database):
    world = World(5)
    assert len({world.leader_of(key) for key in (b"a", b"b", b"c")}) > 1
    play(
        world,
        f"""
        0 SELECT {database} | SET d text | JSON.MSET a $ [1] b $ {{}} c $ 3 b $.n 2 -> OK OK OK
        0 EXPIRE a 100 | JSON.MSET a $[0] 5 c $ 4 | TTL a -> 1 OK 100
        0 JSON.MSET a $ 0 b $ 0 d $ 0 -> -WRONGTYPE ...
        0 JSON.MSET a $ 0 b $ 0 e $.n 0 -> -ERR new objects must be created at the root
        0 JSON.MSET a $ 0 b $ 0 c $ x -> -ERR invalid JSON: ...
        0 JSON.MSET a $ 0 b $ 0 c -> -ERR wrong number of arguments for 'json.mset' command
        0 JSON.MGET a b c d e a . -> [[5] {{"n":2}} 4 nil nil [5]]
        0 JSON.MGET a b $[ -> -ERR invalid JSON path: ...
        0 MULTI | JSON.MSET a $ 6 b $.n 7 | JSON.MGET a b $.n | EXEC -> OK QUEUED QUEUED [OK [[] [7]]]
        0 HELLO 3 | JSON.MGET a e . -> ... [6 nil]
        """,
    )


@pytest.mark.slow
def test_users_need_the_rights_for_what_a_reply_shows():
    play(
        World(3),
        """
        0 ACL SETUSER writer on nopass %W~k* +@json | ACL SETUSER reader on nopass ~k* +@read -> OK OK
        0 JSON.SET k $ [1] | COMMAND GETKEYS JSON.MGET a b $ | COMMAND GETKEYS JSON.MSET a $ 1 b $ 2 -> OK [a b] [a b]
        0 COMMAND INFO json.set -> [[json.set -4 [denyoom write] 1 1 1 [...@json]...
        0 AUTH writer x | JSON.ARRAPPEND k $ 2 | JSON.MSET k1 $ 1 k2 $ 2 -> OK [2] OK
        0 JSON.GET k | JSON.ARRPOP k | JSON.NUMINCRBY k $[0] 0 -> -NOPERM ... -NOPERM ... -NOPERM ...
        0 JSON.MSET k $ 1 other $ 2 -> -NOPERM ...
        0 AUTH reader x | JSON.MGET k k1 . | JSON.DEBUG MEMORY k -> OK [[1,2] 1] 5
        0 JSON.DEL k | JSON.MGET k other . | JSON.DEBUG MEMORY other -> -NOPERM ... -NOPERM ... -NOPERM ...
        """,
    )


@pytest.mark.slow
def test_clients_that_cache_a_document_are_told_of_each_change():
    world = World(3)
    reader, writer = world.connect(0), world.connect(1)
    writer("JSON.SET", "k", "$", DOCUMENT)
    reader.ask("HELLO 3", "CLIENT TRACKING ON")
    for number, line in enumerate(WRITES):
        world.run(0.1)
        reader.ask(["JSON.GET k", "JSON.MGET other k $.n", "JSON.TYPE k"][number % 3])
        writer.ask(line)
        assert [list(each) for each in messages(world, reader)] == [[b"invalidate", [b"k"]]], line


@pytest.mark.slow
@pytest.mark.parametrize("database", [0, 1, 2], ids=["distributed", "single-leader", "linearizable"])
def test_watch_notices_each_change_and_nothing_else(database):
    world = World(3, db2_consistency="linearizable")
    watcher, writer = connect(world, database), connect(world, database, 1)
    writer("JSON.SET", "k", "$", DOCUMENT)
    for line in ["JSON.DEL k $.missing", "JSON.SET k $.n 0 NX", "JSON.ARRPOP k .n", *WRITES]:
        watcher("WATCH", "k")
        writer.ask(line)
        reply = decoded(watcher.ask("MULTI", "JSON.TYPE k", "EXEC"))[-1]
        assert reply == (None if line in WRITES else [b"object"]), line


def test_a_full_database_refuses_additions_and_lets_clients_free_memory():
    world = World(1, db0_maxmemory="1kb")
    client = world.connect()
    client("JSON.SET", "k", "$", DOCUMENT)
    client("SET", "large", "x" * 2000)
    assert world.run_until(lambda: "OOM" in str(client("SET", "probe", 1)))
    refused = {line.split()[0][5:] for line in WRITES if client.ask(line).startswith(b"-OOM")}
    assert refused == {"SET", "MERGE", "MSET", "STRAPPEND", "ARRAPPEND", "ARRINSERT"}
    assert "OOM" in str(client("JSON.MSET", "a", "$", 1, "b", "$", 2))
    assert client("JSON.GET", "k", ".a") == b"[2.0]"


CONCURRENT = [
    ("SET $.o.x 1", "SET $.o.y 2", '{"o":{"k":0,"x":1,"y":2}}'),
    ('MERGE $.o {"x":1}', 'MERGE $.o {"k":null,"y":2}', '{"o":{"x":1,"y":2}}'),
    ('SET $.o {"x":1}', 'SET $.o {"y":2}', '{"o":{"y":2}}'),
    ('SET $ {"x":1}', 'SET $ {"y":2}', '{"y":2}'),
    ("NUMINCRBY $.n 2", "NUMINCRBY $.n 0.5", '{"n":3.5}'),
    ("ARRAPPEND $.a 3", "ARRAPPEND $.a 4", '{"a":[1,2,3,4]}'),
    ("ARRINSERT $.a 1 3", "ARRPOP $.a", '{"a":[1,3]}'),
    ("ARRAPPEND $.a 3", "ARRTRIM $.a 0 0", '{"a":[1,3]}'),
    ("SET $.o {}", "SET $.o.y 2", '{"o":{}}'),
    ("SET $.n 0", "NUMINCRBY $.n 5", '{"n":0}'),
    ("DEL $", "SET $.o.y 2", None),
    ("SET $.n 7", "DEL $.n", '{"n":7}'),
    ('SET $ {"x":1}', "DEL $", '{"x":1}'),
    ("SET $.o.x 1", "CLEAR $.o", '{"o":{"x":1}}'),
    ('STRAPPEND $.s "a"', 'STRAPPEND $.s "b"', '{"s":"b"}'),
    ("TOGGLE $.t", "TOGGLE $.t", '{"t":false}'),
    ("NUMMULTBY $.n 2", "NUMMULTBY $.n 3", '{"n":3}'),
]
"""What one side does, what the other does later, and the members that then differ, as in docs/reference/json.md."""


@pytest.mark.slow
@pytest.mark.parametrize("regions", ["eu us", ""], ids=["regions", "cut"])
def test_concurrent_changes_are_merged_as_the_manual_says(regions):
    scene = Scene(regions=regions) if regions else Scene(nodes=2, directives={"write-quorum": "1", "read-quorum": "1"})
    start = '{"o":{"k":0},"n":1,"a":[1,2],"s":"","t":true}'
    scene.ask(0, *[f"JSON.SET k{number} $ {start}" for number in range(len(CONCURRENT))])
    scene.run(1)
    scene.cut((0, 1), (1, 0), breaks=True)
    scene.run(10)
    for side in (0, 1):
        lines = ["JSON." + row[side].replace(" ", f" k{number} ", 1) for number, row in enumerate(CONCURRENT)]
        assert not [reply for reply in scene.ask(side, *lines) if isinstance(reply, Exception)]
        scene.run(0.1)
    scene.mend((0, 1), (1, 0), breaks=True)
    scene.run(5)
    scene.wait_for_rest()
    assert scene.differences() == []
    for number, (first, _, result) in enumerate(CONCURRENT):
        expected = result and ({} if first.startswith("SET $ ") else json.loads(start)) | json.loads(result)
        expected = expected and json.dumps(expected, separators=(",", ":")).encode()
        assert scene.ask(0, f"JSON.GET k{number}") == scene.ask(1, f"JSON.GET k{number}") == [expected], first


@pytest.mark.parametrize(("document", "path", "rest"), [('{"a":1}', "$.a", b"{}"), ("[1]", "$[0]", b"[]")])
def test_deleting_the_last_member_keeps_the_key(document, path, rest):
    leader = Leader()
    leader("JSON.SET", "k", "$", document)
    assert leader("JSON.DEL", "k", path) == b":1\r\n"
    assert decoded(leader("JSON.GET", "k")) == [rest]


@pytest.mark.parametrize(
    "text", ['{ "a" : [1.0e2, -0.0, 1e300, "\\u00e9\\/"], "a2": 123456789012345678901234 }', "7", "[]"]
)
def test_the_memory_of_the_root_is_the_length_of_its_encoded_value(text: str) -> None:
    leader = Leader()
    assert [leader("JSON.DEBUG", "MEMORY", "k", path) for path in ".$"] == [b":0\r\n", b"*0\r\n"]
    leader("JSON.SET", "outer", "$", f'{{"k":{text}}}')
    leader("JSON.SET", "k", "$", text)
    for _ in range(2):
        assert leader("JSON.DEBUG", "MEMORY", "k") == leader("JSON.DEBUG", "MEMORY", "outer", ".k")
        assert leader("JSON.DEBUG", "MEMORY", "k", "$") == leader("JSON.DEBUG", "MEMORY", "outer", "$.k")
        leader("JSON.SET", "outer", "$.k.b", "true")
        leader("JSON.SET", "k", "$.b", "true")
