"""What the audit log says, in the simulator. `tests/server/test_audit_file.py` has the file."""

from __future__ import annotations

import json
import shlex
from types import SimpleNamespace

import msgspec
import pytest

from respkv.cli.status_warnings import warnings
from respkv.commands.cluster.reports import Status
from respkv.engine.audit_log import LINES_PER_S_MAX, LOGIN_INTERVAL_S, MERGE_S
from respkv.engine.table import COMMANDS, all_entries
from respkv.engine.users import categories_of
from respkv.node import turns
from respkv.simulation.clients import Reader
from respkv.simulation.long_scripts import ticking_clock
from tests.simulation.scene import Scene

NOT_AUDITED = {
    "only read the state of the node": """
        ACL|DRYRUN ACL|GETUSER ACL|LIST ACL|USERS CLIENT|LIST CLUSTER|COUNT-FAILURE-REPORTS CLUSTER|REPLICAS
        CLUSTER|SLAVES CONFIG|GET INFO LASTSAVE LATENCY|DOCTOR LATENCY|GRAPH LATENCY|HISTOGRAM LATENCY|HISTORY
        LATENCY|LATEST MODULE|LIST ROLE SENTINEL|CONFIG SENTINEL|INFO-CACHE SENTINEL|IS-MASTER-DOWN-BY-ADDR
        SENTINEL|IS-PRIMARY-DOWN-BY-ADDR SENTINEL|PENDING-SCRIPTS SLOWLOG|GET SLOWLOG|LEN""",
    "do nothing": "BGREWRITEAOF CLUSTER|BUMPEPOCH CLUSTER|SAVECONFIG SENTINEL|FLUSHCONFIG SENTINEL|RESET",
    "change only their connection": "CLIENT|NO-EVICT REPLCONF",
    "read or write keys": "KEYS RESPKV|PIECE RESTORE SORT SORT_RO",
}
HIDDEN = "(redacted)"
HASH = "5" * 64


def audited(nodes=1, **directives):
    return Scene(nodes=nodes, directives={"audit-log": "audit.log"} | directives)


def ask(client, *lines):
    return client.ask(*[[word.encode("latin-1") for word in shlex.split(line)] for line in lines])


def connect(scene, index=0):
    return Reader(scene.world, scene.process(index))


def taken(scene, *fields):
    """Return the lines of all nodes since the last call, or some of their fields."""
    texts = [text.partition(" ")[2] for _, text in scene.world.trace.lines]
    scene.world.trace.lines.clear()
    assert scene.world.trace.problems == []
    lines = [json.loads(text.removeprefix("audit: ")) for text in texts if text.startswith("audit: ")]
    return [tuple(map(line.get, fields)) for line in lines] if fields else lines


def commands(scene):
    return [" ".join(words) for (words,) in taken(scene, "command")]


def test_each_command_of_admin_and_dangerous_has_a_decision():
    undecided = {
        entry.name
        for entry in all_entries()
        if {"admin", "dangerous"} & {*categories_of(entry)} and not (entry.audited or entry.unsupported)
    }
    assert undecided == set(" ".join(NOT_AUDITED.values()).split())
    without_keys = [entry for entry in all_entries() if "write" in entry.flags and not entry.keys]
    assert [entry.name for entry in without_keys if not (entry.audited or entry.unsupported)] == []


def test_no_audited_command_can_bypass_the_general_path():
    # One with `run` would get no line in a transaction of one step. A script keeps only its last audited call.
    entries = [entry for entry in all_entries() if entry.audited]
    assert [entry.name for entry in entries if entry.run] == []
    in_scripts = [entry for entry in entries if COMMANDS[entry.name.partition("|")[0]].in_script]
    assert [entry.name for entry in in_scripts if "noscript" not in entry.flags] == ["FLUSHDB"]


def test_commands_are_shown_without_secrets():
    scene = audited()
    client = connect(scene)
    cases = {
        "acl setuser u ON >s3cret ~a>b &#c +@all db=1": f"ACL SETUSER u ON >{HIDDEN} ~a>b &#c +@all db=1",
        f"ACL SETUSER u <s3cret #{HASH} !{HASH}": f"ACL SETUSER u <{HIDDEN} #{HIDDEN} !{HIDDEN}",
        "ACL SETUSER u >two s3cret '>a s3cret' allkeys": f"ACL SETUSER u >{HIDDEN} {HIDDEN} >{HIDDEN} allkeys",
        "ACL SETUSER >s3cret '(~* >s3cret)' +get>s3cret": f"ACL SETUSER >{HIDDEN} (~* >{HIDDEN} {HIDDEN}",
        "ACL SETUSER a>b +s3cret -acl|log +@read": f"ACL SETUSER a>b {HIDDEN} -acl|log +@read",
        "CONFIG SET hz 20 s3cret": f"CONFIG SET hz 20 {HIDDEN}",
        "FUNCTION LOAD '#!lua name=f s3cret'": "FUNCTION LOAD #!lua name=f",
        "ACL DELUSER u v": "ACL DELUSER u v",
        "CONFIG SET masterauth s3cret hz 20": f"CONFIG SET masterauth {HIDDEN} hz 20",
        "CONFIG SET requirepass a s3cret s3cret": f"CONFIG SET requirepass {HIDDEN} {HIDDEN} {HIDDEN}",
        "CONFIG SET hz '1 requirepass s3cret'": f"CONFIG SET hz {HIDDEN}",
        "CONFIG SET archive-url s3://a:s3cret@b": f"CONFIG SET archive-url {HIDDEN}",
        "CLUSTER MEET redis://a:s3/cret@b x": f"CLUSTER MEET redis://{HIDDEN}@b x",
        "FUNCTION LOAD REPLACE '#!lua name=f\ns3cret'": "FUNCTION LOAD REPLACE #!lua name=f",
        "FUNCTION LOAD s3cret": f"FUNCTION LOAD {HIDDEN}",
        "FUNCTION RESTORE s3cret FLUSH": f"FUNCTION RESTORE {HIDDEN} FLUSH",
        f"ACL DELUSER {'u' * 130}": f"ACL DELUSER {'u' * 128}... (2 more bytes)",
        f"ACL DELUSER{' u' * 40}": f"ACL DELUSER{' u' * 29} ... (11 more arguments)",
        "ACL DELUSER '\n{\"\x1b[2J\xff\xe2\x80\xae\xc3\xa4'": 'ACL DELUSER \\n{"\\x1b[2J\\xff\\xe2\\x80\\xaeä',
    }
    ask(client, *cases)
    assert commands(scene) == list(cases.values())


def test_only_calls_that_change_something_or_take_all_data_have_a_line():
    scene = audited()
    client = connect(scene)
    changing = ["ACL LOG RESET", "RESPKV REPAIR", "RESPKV REBALANCE", "RESPKV FORMAT x", "DEBUG SLEEP 0", "FLUSHALL"]
    ask(client, "SET k v", "GET k", "INFO", "CONFIG GET *", "ACL LOG 1", "RESPKV REPAIR status", "RESPKV STATUS")
    ask(client, "RESPKV REBALANCE plan", "RESPKV FORMAT", "DEBUG OBJECT k", "RESPKV MOMENT SIZES 1")
    ask(client, "SENTINEL SET db0 auth-pass s3cret", "MULTI", "FLUSHDB", "DISCARD", *changing, "RESPKV MOMENT BEGIN")
    assert commands(scene) == [*changing, "RESPKV MOMENT BEGIN"]
    ask(client, *["SLOWLOG RESET"] * 3 * LINES_PER_S_MAX)
    assert len(taken(scene)) == 3 * LINES_PER_S_MAX
    ask(client, "MULTI", "SELECT 2", "FLUSHDB")
    assert taken(scene) == []
    ask(client, "EXEC")
    (line,) = taken(scene)
    assert line.pop("time").endswith("Z")
    address = scene.node(0).context.clients[client.client_id].address
    assert line == {
        "node": scene.node(0).me, "event": "command", "user": "default", "address": address, "db": 2,
        "command": ["FLUSHDB"],
    }  # fmt: skip


def test_logins_and_refusals_name_the_user_but_no_password_and_no_value():
    scene = audited()
    admin, client = connect(scene), connect(scene)
    ask(admin, "ACL SETUSER u on >s3cret ~k +set +eval +select")
    taken(scene)
    ask(client, "AUTH s3cret", "AUTH s3cret u", "HELLO 2 AUTH u wrong", "HELLO 2 AUTH u s3cret", "AUTH u s3cret")
    ask(client, "SELECT 1", "SET x s3cret", "CONFIG SET requirepass s3cret", "EVAL \"redis.call('FLUSHDB')\" 0")
    assert taken(scene, "event", "user", "db", "command", "reason", "object") == [
        ("auth-failed", None, 0, ["AUTH"], "auth", None),
        ("auth-failed", "u", 0, ["HELLO"], "auth", None),
        ("login", "u", 0, ["HELLO"], None, None),
        ("denied", "u", 1, ["SET"], "key", "x"),
        ("denied", "u", 1, ["CONFIG", "SET"], "command", "config|set"),
        ("denied", "u", 1, ["FLUSHDB"], "command", "flushdb"),
    ]
    for number, name in enumerate([b"u", b"nobody"], 1000):
        scene.node(0).admission.open(turns.Departures(), number, "[::1]:5", local_address="[::1]:6", names=(name,))
    scene.run(1.0)
    assert taken(scene, "event", "user", "address") == [("login", "u", "[::1]:5"), ("auth-failed", None, "[::1]:5")]
    ask(admin, "CONFIG SET hide-user-data-from-log yes")
    ask(client, "SET y v")
    ask(admin, "FT.DROPINDEX mine", "ACL DELUSER u")
    assert taken(scene, "command", "object")[1:] == [
        (["SET"], HIDDEN), (["FT.DROPINDEX", HIDDEN], None), (["ACL", "DELUSER", "u"], None),
    ]  # fmt: skip


def test_a_renamed_command_has_its_true_name():
    scene = audited(**{"rename-command": "FLUSHDB s3cret"})
    ask(connect(scene), "s3cret", "SELECT 1", "EVAL \"redis.call('s3cret')\" 0")
    assert commands(scene) == ["FLUSHDB"] * 2


@pytest.mark.slow
def test_logins_and_failures_are_merged_and_limited():
    scene = audited()
    client = connect(scene)
    ask(client, "ACL SETUSER u on >p +set", "AUTH u p")
    taken(scene)
    for number in range(3):
        ask(connect(scene), "AUTH u p", f"AUTH other{number} p")
    assert taken(scene, "event", "count") == [("auth-failed", None)]
    scene.run(MERGE_S + 3)
    assert taken(scene, "event", "count") == [("auth-failed", 2)]
    ask(client, *[f"SET k{number} v" for number in range(LINES_PER_S_MAX + 30)])
    scene.run(1.5)
    assert taken(scene, "event", "count") == [("denied", None)] * LINES_PER_S_MAX + [("dropped", 30)]
    scene.run(LOGIN_INTERVAL_S - MERGE_S)
    ask(client, "AUTH u p")
    assert taken(scene, "event")[-1:] == [("login",)]


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "consistency"), [(1, "available"), (3, "available"), (3, "linearizable")])
def test_a_flush_in_a_script_has_one_line_with_its_user_however_often_the_script_starts(nodes, consistency):
    scene = audited(nodes)
    assert scene.ask(0, f"CONFIG SET db1-consistency {consistency}") == [b"OK"]
    scene.ask(0, "ACL SETUSER all on nopass ~* &* +@all", "ACL SETUSER some on nopass ~* +@all -debug")
    scene.wait_for_one_config()
    flush = "redis.call('FLUSHDB') redis.call('INCR', 'undeclared')"
    long = f"EVAL \"{flush} for _ = 1, 300 do redis.call('PING') end\" 0"
    ways = [
        [f'EVAL "{flush}" 0'],
        [f"EVAL \"{flush} error('late')\" 1 k"],
        ["MULTI", "SET k v", f'EVAL "{flush}" 0', "EXEC"],
        ["EVAL 'return 1' 1 k", f'EVAL "{flush}" 1 k', "EVAL_RO \"redis.call('FLUSHDB')\" 0"],
        [long],
    ]
    for index in range(nodes):
        for user in ("all", "some"):
            client = connect(scene, index)
            ask(client, f"AUTH {user} any", "SELECT 1")
            for lines in ways:
                for _, node in scene.world.nodes():
                    node.scripts.clock = ticking_clock() if lines == [long] else float
                ask(client, "MSET a 1 b 2")
                taken(scene)
                ask(client, *lines)
                assert ask(client, "EXISTS a") == [0]
                assert taken(scene, "user", "address", "db", "command") == [(user, "script", 1, ["FLUSHDB"])], lines


@pytest.mark.slow
def test_status_warns_of_nodes_without_the_directive_and_of_gaps():
    scene = audited(3)

    def seen():
        scene.run(3.0)
        status = msgspec.json.decode(scene.ask(1, "RESPKV STATUS")[0], type=Status)
        return [line.plain.replace(scene.node(0).me[:8], "n0") for line in warnings(status)]

    assert seen() == []
    context = scene.node(0).context
    for dropped_count, problem in [(1, ""), (0, "stalled")]:
        context.facts.audit_file = SimpleNamespace(dropped_count=dropped_count, problem=problem.strip)
        (line,) = seen()
        assert "the audit log has dropped lines or cannot be written on n0" in line
    context.facts.audit_file, context.audit.is_on = None, False
    (line,) = seen()
    assert "audit-log is set on other nodes, but not on n0" in line
