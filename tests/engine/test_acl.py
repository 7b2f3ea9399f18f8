"""Users: rules and replies as in redis-server, on every node, and for scripts on whichever node they run."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from respkv.engine.users import User, read_user
from respkv.errors import ClientError
from respkv.resp.replies import blobs_in
from tests.support.harness import World
from tests.support.script import play
from tests.support.stock import StockConnection, differences
from tests.support.transcripts import sections_of


@pytest.fixture(scope="module")
def world() -> World:
    return World(3)


@pytest.mark.slow_cases
@pytest.mark.stock("redis-7.2")
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("nodes", [1, 3])
def test_replies_are_those_of_redis(stock_7_2: Path, nodes: int, protocol: int) -> None:
    world = World(nodes)
    with StockConnection(stock_7_2) as cleaner:
        cleaner.ask("FLUSHALL")
    for number, section in enumerate(sections_of("acl")):
        ours = world.connect(number % nodes)
        with StockConnection(stock_7_2) as theirs:
            ours.ask(f"HELLO {protocol}")
            theirs.ask(f"HELLO {protocol}")
            for command in section:
                assert differences([command], ours.ask(command), theirs.ask(command)) == []
            assert ours.is_closed == theirs.is_closed


@pytest.mark.stock("redis-7.2")
def test_the_categories_are_those_of_redis_and_of_the_modules_that_are_built_in(stock_7_2: Path) -> None:
    with StockConnection(stock_7_2) as theirs:
        expected = [*blobs_in(theirs.ask("ACL CAT")), b"bloom", b"search", b"json"]
    assert blobs_in(World().connect().ask("ACL CAT")) == expected


@pytest.mark.parametrize(
    ("name", "missing"),
    [("ts.add", "time series"), ("CF.ADD", "cuckoo"), ("VADD", "vector sets"), ("FT.SUGADD", "respkv has FT.CREATE")],
)
def test_commands_of_other_modules_are_refused_by_name(name: str, missing: str) -> None:
    reply = World().connect().ask(f"{name} k 1").decode()
    assert reply.startswith(f"-ERR unknown command '{name}': ")
    assert missing in reply


COMMANDS = """
GET a | GET b | SET a 1 | SET b 1 GET | SETNX a 1 | GETSET a 1 | GETEX a | GETDEL b | APPEND a x | INCR a | STRLEN a
EXISTS a b | DEL a b | MGET a b | MSET a 1 b 1 | SETRANGE a 0 x | GETRANGE b 0 1 | LCS a b | TYPE a | TTL a | EXPIRE a 1
PERSIST b | RENAME a b | RENAMENX b a | COPY a b | COPY b a | DUMP a | RESTORE a 0 x | TOUCH a | OBJECT ENCODING a
MEMORY USAGE a | KEYS * | SCAN 0 | DBSIZE | RANDOMKEY | SORT a | SORT a STORE b | SORT_RO a
SORT a BY nosort GET # STORE b | WATCH a | UNWATCH | SETBIT a 0 1 | GETBIT a 0 | BITFIELD a | BITFIELD a GET u8 0
BITFIELD a GET u8 0 SET u8 0 1 | BITFIELD_RO a GET u8 0 | BITOP AND a b | BITOP NOT b a | BITCOUNT a | BITPOS a 1
PFADD a x | PFCOUNT a b | PFMERGE a b | PFMERGE b a | GEOADD a 1 1 x | GEODIST a x y
GEOSEARCHSTORE a b FROMMEMBER x BYRADIUS 1 m | GEORADIUS a 1 1 1 m | GEORADIUS a 1 1 1 m STORE b
GEORADIUSBYMEMBER b x 1 m STOREDIST a | GEOSEARCH a FROMMEMBER x BYRADIUS 1 m | HSET a f v | HGET a f | HINCRBY a f 1
HLEN a | HEXISTS a f | HDEL a f | HRANDFIELD a | HSTRLEN a f | LPUSH a x | LPOP a | LRANGE a 0 1 | LLEN b
LMOVE a b LEFT LEFT | LMOVE b a LEFT LEFT | RPOPLPUSH a b | BLPOP a b 1 | BLMPOP 1 2 a b LEFT | LMPOP 1 b LEFT
LSET a 0 x | SADD a x | SREM a x | SPOP a | SISMEMBER a x | SMISMEMBER a x | SCARD a | SMOVE a b x | SUNION a b
SUNIONSTORE a b | SINTERSTORE b a | SINTERCARD 2 a b | SMEMBERS a | ZADD a 1 x | ZINCRBY a 1 x | ZSCORE a x | ZCARD a
ZPOPMIN a | BZPOPMAX a b 1 | ZMPOP 1 a MIN | ZUNIONSTORE a 1 b | ZUNIONSTORE b 2 a b | ZDIFF 2 a b | ZRANGESTORE a b 0 1
XADD a * f v | XLEN a | XRANGE a - + | XREAD STREAMS a b 0 0 | XREADGROUP GROUP g c STREAMS a > | XGROUP CREATE a g $
XACK a g 1-1 | XINFO STREAM a | XCLAIM a g c 0 1-1 | EVAL x 1 a | EVAL x 0 | EVAL_RO x 1 a | FCALL f 2 a b
FCALL_RO f 1 b | SCRIPT LOAD x | SCRIPT EXISTS x | FUNCTION LIST | MULTI | EXEC | PUBLISH a x | SPUBLISH b x
SUBSCRIBE a b | SSUBSCRIBE a | PSUBSCRIBE a | PSUBSCRIBE a* | PSUBSCRIBE * | UNSUBSCRIBE a | PUBSUB CHANNELS
CONFIG GET x | CONFIG SET x y | CLIENT ID | CLIENT KILL x | COMMAND COUNT | ACL WHOAMI | ACL LIST | PING | AUTH x
HELLO | RESET | INFO | FLUSHALL | DEBUG x | SHUTDOWN | SLOWLOG GET
"""
CATEGORIES = (
    "keyspace read write set list hash string pubsub admin fast slow blocking dangerous "
    "connection transaction scripting all"
)


def one_of(words: str) -> st.SearchStrategy[str]:
    return st.sampled_from(words.split())


selector_rules = st.one_of(
    one_of("~a ~b ~a* ~* %R~a %W~a %R~b %W~* %RW~b allkeys resetkeys &a &a* &* allchannels resetchannels"),
    one_of("+get|a +GET|B +debug|x -save +psync -memory|malloc-stats ~rule:+@all"),
    st.tuples(one_of("+@ -@"), one_of(CATEGORIES)).map("".join),
    st.tuples(one_of("+ -"), one_of("get set GETEX config config|get client|id acl xgroup subscribe nosuch")).map(
        "".join
    ),
)
user_rules = st.one_of(
    selector_rules,
    selector_rules,
    one_of("on off nopass resetpass clearselectors reset >p <p >q !x"),
    st.lists(selector_rules, max_size=4).map(lambda rules: f"({' '.join(rules)})"),
)


@pytest.mark.slow
@pytest.mark.stock("redis-server")
@given(rules=st.lists(user_rules, min_size=1, max_size=8), index=st.integers(0, 2))
@example(rules=["+@all", "%R~a", "%W~b"], index=0)
@example(rules=["+@all", "%W~a", "%R~b"], index=0)
@example(rules=["+@all", "~a", "(+@all %R~b &a)"], index=0)
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_users_may_do_what_redis_lets_them_do(stock: Path, world: World, rules: list[str], index: int) -> None:
    changes = [[b"ACL", b"SETUSER", b"alice", rule.encode()] for rule in rules]
    trials = [
        ["ACL", "DRYRUN", "alice", *line.split()] for group in COMMANDS.splitlines() for line in group.split(" | ")
    ]
    sent = [[b"ACL", b"DELUSER", b"alice"], *changes, *[[word.encode() for word in trial] for trial in trials]]
    with StockConnection(stock) as theirs:
        expected = theirs.ask(*sent).replace(b"'<p'", b"'<(redacted)'").replace(b"'!x'", b"'!(redacted)'")
        # Redis 7.0 does not name the user.
        expected = re.sub(rb"(\d+)\r\nThis user", lambda found: b"%d\r\nUser alice" % (int(found[1]) + 1), expected)
        assert differences(sent, world.connect(index).ask(*sent), expected) == []


@given(rules=st.lists(user_rules, max_size=8))
def test_rules_can_be_read_back(rules: list[str]) -> None:
    user = User(b"alice")
    for rule in rules:
        with contextlib.suppress(ClientError):
            user = user.with_rules([rule.encode()])
    assert read_user(b"alice", user.rules()) == user
    assert read_user(b"alice", user.permissions()).selectors == user.selectors


@pytest.mark.parametrize("rules", [[], [b"reset"], [b"~a", b"&a", b">a", b"(~a)"]])
def test_rules_change_no_other_user(rules: list[bytes]) -> None:
    user = User(b"alice").with_rules(rules)
    before = user.rules()
    assert user.with_rules([b"~b", b"&b", b">b"]).rules() != before
    assert user.rules() == before
    assert User(b"bob").rules() == b"off sanitize-payload resetchannels -@all"


CONVERSATIONS = {
    "without a file for them, users are kept by the cluster, not by CONFIG REWRITE": """
        0 ACL SAVE \
            -> -ERR This Redis instance is not configured to use an ACL file. The cluster keeps its users without one...
        0 ACL LOAD \
            -> -ERR This Redis instance is not configured to use an ACL file. The cluster keeps its users without one...
    """,
    "users and their rights are the same on all nodes": """
        0 ACL SETUSER alice on >p ~a* +@all -@dangerous -> OK
        1 AUTH alice p | SET a1 x | GET b -> OK OK -NOPERM No permissions to access a key
        2 ACL SETUSER alice ~b -> OK
        1 GET b | CLIENT KILL USER bob -> nil -NOPERM ...
        0 CLIENT KILL USER bob -> -ERR No such user 'bob'
    """,
    "scripts have the rights of their caller wherever they run": """
        0 ACL SETUSER alice on nopass ~a* +@all -del -> OK
        1 AUTH alice x | SET a1 x | SET a2 x | SET a3 x -> OK OK OK OK
        1 EVAL "return redis.call('get', 'a1')" 0 | EVAL "return redis.call('get', 'a2')" 0 -> x x
        1 EVAL "return redis.call('get', 'b1')" 0 \
            -> -ERR ACL failure in script: No permissions to access a key script: ...
        1 EVAL "return redis.call('del', KEYS[1])" 1 a1 \
            -> -ERR ACL failure in script: User alice has no permissions to run ...
        1 EVAL "return redis.call('del', KEYS[1])" 1 a2 \
            -> -ERR ACL failure in script: User alice has no permissions to run ...
        1 EVAL "return redis.call('del', KEYS[1])" 1 a3 \
            -> -ERR ACL failure in script: User alice has no permissions to run ...
        1 MULTI | INCR a{t}n | EVAL "return redis.call('del', KEYS[1])" 1 a{t}n | EXEC \
            -> OK QUEUED QUEUED [1 -ERR ACL failure...]
        1 MULTI | INCR a{t}n | EVAL_RO "return redis.call('get', 'a{t}n')" 1 a{t}n | EXEC -> OK QUEUED QUEUED [2 2]
        1 MULTI | GET a1 | EVAL "return redis.call('del', KEYS[1])" 1 a2 | EXEC \
            -> OK QUEUED QUEUED [x -ERR ACL failure...]
        0 EVAL "return redis.call('del', KEYS[1])" 1 a1 | EVAL "return redis.call('del', KEYS[1])" 1 a2 -> 1 1
        0 EVAL "return redis.call('del', KEYS[1])" 1 a3 -> 1
    """,
    "a transaction fails if its user has lost rights": """
        0 ACL SETUSER alice on nopass ~* +@all -> OK
        1 AUTH alice x | MULTI | SET a 1 -> OK OK QUEUED
        0 ACL SETUSER alice -set -> OK
        1 EXEC | GET a -> -EXECABORT ... nil
    """,
    "who is off cannot log in, but stays": """
        0 ACL SETUSER alice on >p ~* +@all -> OK
        1 AUTH alice p -> OK
        2 AUTH alice p | ACL SETUSER alice off | ACL WHOAMI -> OK OK alice
        1 ACL WHOAMI | AUTH alice p -> alice -WRONGPASS ...
    """,
    "requirepass is the password of the default user until the cluster has one": """
        0 CONFIG SET requirepass old -> OK
        0 AUTH new -> -WRONGPASS ...
        0 AUTH old | ACL SETUSER default -debug | CONFIG SET requirepass older -> OK OK OK
        1 PING -> PONG
        0 AUTH old | AUTH older -> -WRONGPASS ... OK
        0 ACL SETUSER default resetpass >new | RESET | AUTH older | AUTH new -> OK RESET -WRONGPASS ... OK
        2 RESET | PING | AUTH new -> RESET -NOAUTH ... OK
        2 ACL SETUSER default nopass | RESET | PING -> OK RESET PONG
        0 RESET | PING | AUTH older -> RESET -NOAUTH ... OK
    """,
    "a password of the default user reaches all nodes, also if it is the requirepass of one": """
        0 CONFIG SET requirepass same | ACL SETUSER default >same -> OK OK
        1 RESET | PING | AUTH same -> RESET -NOAUTH ... OK
        0 ACL SETUSER default -debug -> OK
        2 RESET | PING | AUTH same -> RESET -NOAUTH ... OK
    """,
    "a new requirepass replaces the passwords that the default user has in the cluster": """
        0 ACL SETUSER default >leaked -debug | CONFIG SET requirepass new -> OK OK
        0 AUTH leaked | AUTH new -> -WRONGPASS ... OK
        1 AUTH leaked | AUTH new | DEBUG SLEEP 0 -> -WRONGPASS ... OK -NOPERM ...
        0 CONFIG SET requirepass "" | RESET | PING -> OK RESET -NOAUTH ...
    """,
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", CONVERSATIONS)
def test_conversation(name: str) -> None:
    play(World(3), CONVERSATIONS[name])


@pytest.mark.slow
@pytest.mark.parametrize("change", ["ACL DELUSER alice", "ACL DELUSER bob alice"])
def test_a_user_who_is_gone_is_disconnected_everywhere(change: str) -> None:
    world = World(3)
    admin, others = world.connect(), [world.connect(index) for index in range(3)]
    admin.ask("ACL SETUSER alice on >p ~* &* +@all")
    assert [client.ask("AUTH alice p", "GET k") for client in others] == [b"+OK\r\n$-1\r\n"] * 3
    others[1].post("BLPOP list 0")
    # The one who does it still gets the reply.
    assert others[2].ask(change) in {b"+OK\r\n", b":1\r\n"}
    assert world.run_until(lambda: all(client.is_closed for client in others), within_s=1.0)
    assert admin.ask("PING") == b"+PONG\r\n"
    assert world.connect(1).ask("AUTH alice p").startswith(b"-WRONGPASS")


@pytest.mark.slow
def test_a_client_that_waits_gets_nothing_after_it_has_lost_the_right_to_the_key() -> None:
    world = World(3)
    admin, others = world.connect(), [world.connect(index) for index in range(3)]
    admin.ask("ACL SETUSER alice on nopass ~a ~b ~c +@all")
    for client, command in zip(others, ("BLPOP a 0", "BLPOP a b 0", "BLPOP c 0"), strict=True):
        client.ask("AUTH alice x")
        client.post(command)
    world.run(0.1)
    assert admin.ask("ACL SETUSER alice resetkeys ~b ~c", "RPUSH a 1", "RPUSH c 2") == b"+OK\r\n:1\r\n:1\r\n"
    world.run(0.1)
    *denied, lawful = [client.take() for client in others]
    assert all(reply.startswith(b"-NOPERM") for reply in denied)
    assert lawful == b"*2\r\n$1\r\nc\r\n$1\r\n2\r\n"
    assert admin.ask("LLEN a", "LLEN c") == b":1\r\n:0\r\n"


@pytest.mark.slow
def test_subscribers_lose_their_connection_with_the_right_to_listen() -> None:
    world = World(3)
    admin, lawful, unlawful = world.connect(), world.connect(1), world.connect(2)
    admin.ask("ACL SETUSER alice on nopass +@all &news:* &other")
    lawful.ask("AUTH alice x", "PSUBSCRIBE news:*")
    unlawful.ask("AUTH alice x", "SUBSCRIBE news:1 other")
    admin.ask("ACL SETUSER alice resetchannels &news:*")
    world.run(1.0)
    assert (lawful.is_closed, unlawful.is_closed) == (False, True)


def test_passwords_are_shown_nowhere() -> None:
    world = World(3, slowlog_log_slower_than="0", request_timeout="100")
    admin, watcher = world.connect(), world.connect()
    watcher.ask("MONITOR")
    secret = b"hush" * 3
    replies = [
        admin.ask([b"ACL", b"SETUSER", b"alice", *rules])
        for rules in (
            [b"on", b">" + secret, b"+@all"],
            [b"<x" + secret],
            [b"#" + secret],
            [b"(+get >" + secret + b")"],
            [b"<a " + secret],
        )
    ]
    assert replies[0] == b"+OK\r\n"
    assert all(reply.startswith(b"-ERR") for reply in replies[1:])
    replies += [
        admin.ask(
            f"AUTH alice {secret.decode()}", f"AUTH bob {secret.decode()}", f"HELLO 3 AUTH alice {secret.decode()}"
        )
    ]
    replies += [admin.ask("SLOWLOG GET 100", "ACL LOG", "ACL LIST", "INFO", "CLIENT LIST"), watcher.take()]
    assert b"SETUSER" in replies[-2]
    assert b"(redacted)" in replies[-1]
    assert secret not in b"".join(replies)
    assert secret.decode() not in repr(world.events)


def test_the_log_counts_similar_refusals_and_has_a_limit() -> None:
    world = World(3, acllog_max_len="3")
    admin, client = world.connect(), world.connect()
    admin.ask("ACL SETUSER alice on nopass ~a +@all -@dangerous")
    client.ask("AUTH alice x", "GET b", "GET b", "KEYS *", "GET c", "AUTH bob x", "MULTI", "GET b")
    play(
        world,
        (
            "0 ACL LOG -> [[...context multi object b ...] [count 1 reason auth ...object AUTH "
            "username bob ...] [...object c ...]]"
        ),
    )
    info = admin.ask("INFO stats")
    assert b"acl_access_denied_key:4\r\n" in info
    assert b"acl_access_denied_cmd:1\r\n" in info
    admin.ask("CONFIG SET acllog-max-len 10", "ACL LOG RESET")
    client.ask("DISCARD", "GET b", "GET b")
    play(
        world,
        "0 ACL LOG -> [[count 2 reason key context toplevel object b username alice age-seconds "
        "0...client-info id=...user=alice..."
        " entry-id 5 timestamp-created ... timestamp-last-updated ...]]",
    )


def test_the_log_does_not_keep_long_names() -> None:
    world = World(1)
    admin, client = world.connect(), world.connect()
    admin.ask("ACL SETUSER alice on nopass +get ~a")
    client.ask("AUTH alice x", [b"GET", b"b" * 100_000], [b"AUTH", b"c" * 100_000, b"x"])
    reply = admin.ask("ACL LOG")
    assert b"b" * 1000 in reply
    assert b"c" * 1000 in reply
    assert len(reply) < 5000


@pytest.mark.slow_cases
@pytest.mark.stock("redis-8")
@pytest.mark.parametrize("index", range(3))
def test_scripts_can_ask_what_their_user_may_do(stock_8: Path, index: int) -> None:
    ours = World(3).connect(index)
    calls = [
        "'get', 'a'",
        "'get', 'b'",
        "'set', 'a', 1",
        "'config', 'get', 'x'",
        "'mget', 'a', 'a', 'a', 'a', 'a', 'b'",
    ]
    wrong = ["", "'nosuch'", "'get'", "'get', {}"]
    expected = [b":1\r\n", b"$-1\r\n", b"$-1\r\n", b"$-1\r\n", b"$-1\r\n"] + [b"-ERR "] * len(wrong)
    with StockConnection(stock_8) as theirs:
        for client in (ours, theirs):
            client.ask("ACL SETUSER asker reset on nopass +eval +get +mget +acl ~a")
            assert client.ask([b"EVAL", b"return redis.acl_check_cmd('set', 'b', 1)", b"0"]) == b":1\r\n"
            client.ask("AUTH asker x")
            client.ask("ACL LOG RESET")
            for call, reply in zip(calls + wrong, expected, strict=True):
                script = f"return redis.acl_check_cmd({call})".encode()
                assert client.ask([b"EVAL", script, b"1", b"a"]).startswith(reply), call
            assert client.ask("ACL LOG") == b"*0\r\n"
        assert theirs.ask("ACL DELUSER asker") == b":1\r\n"
