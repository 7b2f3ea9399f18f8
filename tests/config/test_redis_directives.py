"""The directives of Redis and Valkey: each works, is accepted without meaning, or is refused with a reason."""

from __future__ import annotations

import shlex
from collections import Counter
from pathlib import Path

import pytest
import redis

from respkv.config import legacy
from respkv.config.changes import stage
from respkv.config.conf_file import FAULTS_MAX, rewrite
from respkv.config.directives import ACCEPTED, BY_NAME
from respkv.config.redis_directives import DECLARED, REFUSED, WITHOUT_EFFECT, WORKING
from respkv.config.settings import Settings
from respkv.errors import ClientError
from tests.config.reading import folder, refused, started
from tests.support.stock import stock_server
from tests.support.stock_conf import CONTAINER_OPTIONS, STOCK_FILES

SERVERS = [pytest.param(name, marks=pytest.mark.stock(name)) for name in ("redis-server", "redis-8", "valkey-9")]
OTHER_DEFAULT_IN_VALKEY = ("lazyfree-", "replica-lazy-flush", "repl-backlog-size")


def test_each_name_is_in_one_place() -> None:
    declared = [name for each in DECLARED for name in (each.name, each.alias) if name]
    names = Counter([*declared, *REFUSED, *BY_NAME, *legacy.BY_NAME])
    assert [name for name, count in names.items() if count > 1] == []
    assert [name for name in (*WORKING, *WITHOUT_EFFECT) if name not in BY_NAME] == []


@pytest.mark.parametrize("program", SERVERS)
def test_the_table_has_the_directives_and_the_defaults_of_a_real_server(program: str, tmp_path: Path) -> None:
    with (
        stock_server(tmp_path, program=program) as path,
        redis.Redis(unix_socket_path=str(path), decode_responses=True, protocol=2) as client,
    ):
        theirs = client.config_get("*")
    table = {*WORKING, *WITHOUT_EFFECT, *(each.name for each in DECLARED)}
    assert {name for name in theirs if name not in ACCEPTED or ACCEPTED[name].name not in table} == set()
    ours = {each.name: Settings().show(each.name) for each in DECLARED if each.name in theirs}
    differing = [name for name, text in ours.items() if text != theirs[name]]
    assert [name for name in differing if program != "valkey-9" or not name.startswith(OTHER_DEFAULT_IN_VALKEY)] == []


def test_config_set_takes_what_config_get_shows() -> None:
    settings = Settings()
    shown = {each.name: settings.show(each.name) for each in DECLARED if not each.at_start}
    staged = stage(settings, [(name.encode(), text.encode()) for name, text in shown.items()])
    assert (staged.node, staged.cluster) == (shown, {})


@pytest.mark.parametrize("name", STOCK_FILES)
def test_a_stock_file_is_accepted_and_config_rewrite_keeps_its_lines(name: str) -> None:
    text = STOCK_FILES[name]
    settings = started("a.conf", read=folder(a_conf=text)).settings
    assert rewrite(text, settings) == text
    settings.update({"hz": "50", "appendonly": "yes"})
    assert rewrite(text, settings) == text.replace("hz 10", "hz 50").replace("appendonly no", "appendonly yes")


@pytest.mark.parametrize("options", CONTAINER_OPTIONS)
def test_options_of_containers_are_accepted_and_survive_config_rewrite(options: str) -> None:
    settings = started(*shlex.split(options)).settings
    assert settings != Settings()
    assert started("a.conf", read=folder(a_conf=rewrite("", settings))).settings == settings


def test_lines_of_save_add_up_and_config_set_replaces_them() -> None:
    text = "save 900 1\nsave 300 10\n"
    settings = started("a.conf", read=folder(a_conf=text)).settings
    assert settings.show("save") == "900 1 300 10"
    assert rewrite(text, settings) == text
    settings.update(stage(settings, [(b"save", b"60 1")]).node)
    assert rewrite(text, settings) == "save 60 1\n"
    for options in (["--save", ""], ["--save"], ["--save", "--port", "1"]):
        assert started("a.conf", *options, read=folder(a_conf=text)).settings.show("save") == ""


def test_the_modules_of_redis_8_are_accepted_and_the_log_says_what_is_missing() -> None:
    text = "".join(f"loadmodule /usr/lib/redis/modules/{name}.so\n" for name in ("redisbloom", "redisearch", "rejson"))
    start = started("a.conf", read=folder(a_conf=text))
    assert (start.settings, start.warnings(), rewrite(text, start.settings)) == (Settings(), [], text)
    options = shlex.split("--loadmodule ./redistimeseries.so --loadmodule libredisearch.so MAXSEARCHRESULTS 10")
    assert started(*options).warnings() == [
        "loadmodule redistimeseries has no effect: respkv has no time series, so the commands TS.* are unknown",
        "the arguments of loadmodule redisearch have no effect: its commands are built in",
    ]


def test_old_names_are_the_same_directives() -> None:
    settings = started("--slave-priority", "7", "--commandlog-execution-slower-than", "5").settings
    assert (settings.show("replica-priority"), settings.slowlog_log_slower_than) == ("7", 5)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("replicaof 10.0.0.1 6379", "cluster-nodes"),
        ("slaveof 10.0.0.1 6379", "respkv import"),
        ("loadmodule /rejson.so/redisgears.so hush", "cannot load modules"),
        ("loadmodule", "cannot load modules"),
        ("sentinel auth-pass mymaster hush", "Redis Sentinel"),
        ("aof-load-truncated no", "appendfsync always"),
        ("maxmemory-clients 101%", "less or equal to 100"),
        ("hz often", "couldn't be parsed into an integer"),
        ("masterauth hush hush", "wrong number of arguments"),
    ],
)
def test_a_refusal_says_why_and_what_to_use(line: str, advice: str) -> None:
    answer = refused("a.conf", read=folder(a_conf=line))
    assert answer.startswith("Reading a.conf, at line 1\n")
    assert advice in answer
    assert "hush" not in answer


@pytest.mark.parametrize(
    ("name", "text", "shown", "warning"),
    [
        ("proto-max-bulk-len", "512mb", str(512 << 20), ""),
        ("proto-max-bulk-len", "2gb", str(512 << 20), "proto-max-bulk-len is 512mb, not 2gb"),
        ("databases", "64", "16", "databases is 16, not 64"),
        ("slowlog-max-len", "10000000", "1000000", "is 1000000, not 10000000"),
        ("maxmemory-clients", "5%", "5%", ""),
        ("min-slaves-to-write", "1", "1", ""),
        ("notify-keyspace-events", "KEAoc", "AKE", "leaves out o, c"),
        ("oom-score-adj", "yes", "yes", "oom-score-adj yes has no effect"),
        ("cluster-announce-hostname", "redis-0", "redis-0", "set cluster-announce-ip"),
        ("log-format", "json", "json", "classic format"),
    ],
)
def test_usual_values_of_redis_are_accepted_and_the_log_says_what_they_lack(name, text, shown, warning) -> None:
    line = f"{name} {text}\n"
    start = started("a.conf", read=folder(a_conf=line))
    assert start.settings.show(name) == shown
    assert [warning in each for each in start.warnings()] == [True] * bool(warning)
    assert rewrite(line, start.settings).startswith(line)
    if not ACCEPTED[name].at_start:
        settings = Settings()
        staged = stage(settings, [(name.encode(), text.encode())])
        settings.update(staged.node | staged.cluster)
        assert (settings, list(staged.warnings)) == (start.settings, start.warnings())


@pytest.mark.parametrize(("maxmemory", "expected"), [("1000000000", 50_000_000), ("1mb", 128 << 10), ("0", 0)])
def test_a_percentage_for_clients_is_a_share_of_maxmemory(maxmemory: str, expected: int) -> None:
    assert started("--maxmemory-clients", "5%", "--maxmemory", maxmemory).settings.clients_bytes_max == expected


@pytest.mark.parametrize(
    ("name", "text", "members", "reason"),
    [
        ("min-replicas-to-write", "2", 3, "asks for 3 copies, but write-quorum waits for 2: raise it"),
        ("min-replicas-to-write", "1", 1, "as many cluster-nodes"),
        ("write-quorum", "one", 3, "write-quorum waits for 1"),
        ("db3-write-quorum", "1", 3, "db3-write-quorum waits for 1"),
    ],
)
def test_config_set_keeps_min_replicas_to_write_covered(name: str, text: str, members: int, reason: str) -> None:
    settings = started("--min-replicas-to-write", "1").settings
    with pytest.raises(ClientError, match=reason):
        stage(settings, [(name.encode(), text.encode())], members=members)


def test_a_start_names_all_bad_lines() -> None:
    files = folder(a_conf='port x\ntimeout 1\ninclude b.conf\nhz "1\ninclude c.conf\nnosuch', b_conf="\nreplicaof a 1")
    faults = refused("a.conf", "--maxmemory", "much", read=files).split("\n\n")
    assert [fault.split("\n")[0].removeprefix("Reading ") for fault in faults] == [
        "a.conf, at line 1",
        "b.conf, at line 2",
        "a.conf, at line 4",
        "a.conf, at line 5",
        "a.conf, at line 6",
        "the command line",
    ]


def test_a_start_names_all_impossible_combinations() -> None:
    answer = refused("a.conf", read=folder(a_conf="read-quorum 4\nwrite-quorum 4"))
    assert [line for line in answer.split("\n") if line.startswith(">>>")] == [
        ">>> 'read-quorum 4'",
        ">>> 'write-quorum 4'",
    ]


def test_a_file_of_another_program_is_not_listed_to_its_end() -> None:
    answer = refused("a.conf", read=folder(a_conf="nosuch\n" * 10 * FAULTS_MAX))
    assert answer.count(">>>") == FAULTS_MAX
    assert answer.endswith("Further lines were not read")
