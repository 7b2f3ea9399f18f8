from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.conf_file import configure
from respkv.config.conf_lines import ConfLines
from respkv.config.database_directives import OF_DATABASES
from respkv.config.directive import (
    INT64_MAX,
    AnyDirective,
    BufferLimit,
    Integer,
    InvalidArgumentError,
    Quorum,
    parse_memory,
    show_memory,
)
from respkv.config.directives import ACCEPTED, BY_NAME, DIRECTIVES, GROUPS
from respkv.config.founders import MemberAddress, founder_problem, parse_founder
from respkv.config.settings import Settings
from respkv.errors import ConfigurationError
from tests.config.strategies import with_argument
from tools.generate_conf import CONF, documentation, reference_conf

INTEGER = "argument couldn't be parsed into an integer"
MEMORY = "argument must be a memory value"
LEVELS = "argument(s) must be one of the following: debug, verbose, notice, warning, nothing"
QUORUM = "argument must be 'one', 'quorum', 'all' or a number"
LIMIT = "Error in hard, soft or soft_seconds setting in buffer limit configuration."

# Recorded from redis-server 7.0.15, for directives of the same name and range.
REFUSED_BY_REDIS = [
    *[
        ("timeout", text, INTEGER)
        for text in ("abc", "", "1.5", "010", "+10", " 10", "10 ", "0x10", "10s", "99999999999999999999999")
    ],
    ("timeout", "-1", "argument must be between 0 and 2147483647 inclusive"),
    ("maxclients", "0", "argument must be between 1 and 4294967295 inclusive"),
    ("port", "65536", "argument must be between 0 and 65535 inclusive"),
    ("slowlog-log-slower-than", "-5", f"argument must be between -1 and {INT64_MAX} inclusive"),
    ("client-query-buffer-limit", "1", f"argument must be between 1048576 and {INT64_MAX} inclusive"),
    *[("maxmemory", text, MEMORY) for text in ("abc", "1.5gb", "-1", "+10", " 10", "12kk", "1t", "10%")],
    *[("protected-mode", text, "argument must be 'yes' or 'no'") for text in ("maybe", "")],
    *[("loglevel", text, LEVELS) for text in ("xx", "")],
    ("appendfsync", "xx", "argument(s) must be one of the following: everysec, always, no"),
    ("client-output-buffer-limit", "normal 1", "Wrong number of arguments in buffer limit configuration."),
    ("client-output-buffer-limit", "foo 0 0 0", "Invalid client class specified in buffer limit configuration."),
    ("client-output-buffer-limit", "normal 1mb 0 -1", LIMIT),
]
# Redis reads some of these as a number. Python's `int` would read others.
REFUSED_HERE = [
    *[("maxmemory", text, MEMORY) for text in ("", "kb", "18446744073709551616", "1_0mb", "٣mb", "9999999999999gb")],
    *[("timeout", text, INTEGER) for text in ("1_0", "٣", "-0")],
    ("ring-size", "1000", "argument must be a power of two"),
    ("replication-factor", "0", "argument must be between 1 and 16 inclusive"),
    *[("read-quorum", text, QUORUM) for text in ("most", "02", "-1")],
    ("read-quorum", "0", "argument must be between 1 and 16 inclusive"),
    ("primary-read-quorum", "17", "argument must be between 0 and 16 inclusive"),
    ("cluster-secret", "guess", "argument must have at least 16 characters"),
    ("cluster-gateway", "10.0.0.1", "argument must be a loopback address such as 127.0.1.1, without a port"),
    ("availability-zone", "a b", "argument may only have letters, digits and -_."),
    *[("syslog-ident", text, "argument must not contain control characters") for text in ("a\nb", "a\0b")],
    *[("dbfilename", text, "dbfilename can't be a path, just a filename") for text in ("../a", "/a", "..", "")],
    *[("dbfilename", text, "the node uses this name for its own files") for text in ("lock", "log.set-aside")],
    ("dbfilename", "a" * 201, "argument may have at most 200 bytes"),
    ("bind", "", "wrong number of arguments"),
    ("save", "3600 often", "Invalid save parameters"),
    ("cluster-nodes", "127.0.0.1", "argument must be HOST:PORT[@CLUSTER-PORT][/ZONE]"),
    ("client-output-buffer-limit", "normal 1 1 1kb", LIMIT),
]


@pytest.mark.parametrize(("name", "text", "reason"), REFUSED_BY_REDIS + REFUSED_HERE)
def test_invalid_arguments_are_refused_in_the_words_of_redis(name: str, text: str, reason: str) -> None:
    with pytest.raises(InvalidArgumentError) as caught:
        Settings().assign(BY_NAME[name], [text])
    assert str(caught.value) == reason


@pytest.mark.parametrize("arguments", [[], ["1", "2"]])
def test_most_directives_take_one_argument(arguments: list[str]) -> None:
    with pytest.raises(InvalidArgumentError, match=r"^wrong number of arguments$"):
        Settings().assign(BY_NAME["timeout"], arguments)


@given(with_argument(DIRECTIVES))
def test_the_shown_value_and_the_written_line_mean_the_same(pair: tuple[AnyDirective, str]) -> None:
    directive, text = pair
    value = directive.parse([text], current=None)
    assert directive.parse([directive.show(value)], current=None) == value
    assert directive.parse(directive.words(value), current=None) == value


@given(st.text(max_size=30))
def test_any_text_is_accepted_or_refused(text: str) -> None:
    for directive in DIRECTIVES:
        try:
            value = directive.parse([text], current=None)
        except InvalidArgumentError:
            continue
        assert directive.parse([directive.show(value)], current=None) == value


def test_units_of_memory() -> None:
    texts = ["0", "010", "1B", "1k", "1KB", "3m", "3Mb", "1g", "2GB"]
    assert [parse_memory(text) for text in texts] == [0, 10, 1, 1000, 1024, 3_000_000, 3 << 20, 10**9, 2 << 30]
    assert [show_memory(count) for count in (0, 1, 1024, 64 << 20, 3 << 30, 1 << 50)] == [
        "0",
        "1",
        "1kb",
        "64mb",
        "3gb",
        "1048576gb",
    ]


@given(st.integers(0, INT64_MAX))
def test_memory_is_written_exactly(count: int) -> None:
    assert parse_memory(show_memory(count)) == count


def test_buffer_limits_change_one_class_at_a_time() -> None:
    settings = Settings()
    settings.assign(BY_NAME["client-output-buffer-limit"], ["normal 1mb 0 0 replica 2kb 1kb 3"])
    limits = settings.client_output_buffer_limit
    assert limits == (
        BufferLimit(1 << 20, 0, 0),
        BufferLimit(2048, 1024, 3),
        Settings().client_output_buffer_limit.pubsub,
    )


TEXTS = {name: text for group in GROUPS for name, text in documentation(group).items()}
each_directive = pytest.mark.parametrize("directive", DIRECTIVES, ids=lambda directive: directive.name)


def test_names_and_aliases_are_unique() -> None:
    names = [name for directive in DIRECTIVES for name in (directive.name, directive.alias) if name]
    names += OF_DATABASES
    assert len(names) == len(set(names)) == len(BY_NAME)


@each_directive
def test_documentation_gives_a_unit_and_says_when_to_change_a_number(directive: AnyDirective) -> None:
    text = TEXTS[directive.name]
    assert text.endswith(".")
    is_number = isinstance(directive, Integer | Quorum) and directive.minimum < directive.maximum
    if is_number and not directive.name.endswith(("port", "-database")) and directive.name != "cluster-node-timeout":
        assert directive.unit or directive.name == "phi-threshold"
        assert re.search(r"(raise|lower)\s+it", text.lower())


@each_directive
def test_documentation_names_only_directives_that_exist(directive: AnyDirective) -> None:
    words = {word.strip("`.,:;()") for word in TEXTS[directive.name].split()}
    endings = {name.rsplit("-", 1)[-1] for name in BY_NAME if "-" in name}
    suspects = {
        word for word in words if "-" in word.strip("-") and word.islower() and word.rsplit("-", 1)[-1] in endings
    }
    assert suspects <= set(BY_NAME) | {"anti-entropy", "set-timeout"}


@pytest.mark.slow
def test_reference_file_is_up_to_date_and_shows_every_default_but_proposes_none() -> None:
    text = CONF.read_text()
    assert text == reference_conf(), "run tools/generate"
    active = configure(["respkv.conf"], read=lambda path: [(path, text)]).values
    assert ConfLines.of(active, {}).values == {"edit-quorum": b"majority"}
    entries = [entry.split("\n")[-1].removeprefix("# ") for entry in text.strip().split("\n\n") if "Scope:" in entry]
    start = configure(["respkv.conf", "--edit-quorum", "one"], read=lambda path: [(path, "\n".join(entries))])
    assert start.settings == Settings()
    assert list(start.given) == [directive.name for directive in DIRECTIVES]


def matches(pattern: bytes, name: bytes) -> bool:
    """A glob with stars at its ends only."""
    return pattern.strip(b"*") in name


def test_values_are_typed_and_in_the_unit_of_the_directive() -> None:
    settings = Settings()
    assert (settings.request_timeout, settings.proto_max_bulk_len, settings.sloppy_quorum) == (1000, 64 << 20, True)
    assert (settings.read_quorum, settings.bind) == ("quorum", ("127.0.0.1",))
    assert settings.client_output_buffer_limit.normal.soft_s == 60


def test_config_get_returns_exact_names_as_they_were_asked_for() -> None:
    found = Settings().matching(
        [b"w", b"TIMEOUT", b"nothing", b"n-val", b"save", b"appendonly", b"proto-max-bulk-len"], matches=matches
    )
    assert found == [
        (b"w", b"quorum"),
        (b"TIMEOUT", b"0"),
        (b"n-val", b"3"),
        (b"save", b""),
        (b"appendonly", b"yes"),
        (b"proto-max-bulk-len", b"67108864"),
    ]


def test_config_get_finds_names_and_aliases_by_pattern() -> None:
    found = Settings().matching([b"*QUORUM*", b"read-quorum", b"*n-val*"], matches=matches)
    names = [
        b"edit-quorum",
        b"read-quorum",
        b"write-quorum",
        b"primary-read-quorum",
        b"primary-write-quorum",
        b"sloppy-quorum",
        b"n-val",
    ]
    assert [name for name, _ in found] == names
    assert len(Settings().matching([b"*"], matches=matches)) == len(ACCEPTED.keys() - OF_DATABASES.keys())


def test_config_get_does_not_show_the_cluster_secret() -> None:
    settings = Settings()
    settings.assign(BY_NAME["cluster-secret"], ["sixteen-characters"])
    shown = dict(settings.matching([b"cluster-secret", b"*"], matches=matches))
    assert shown[b"cluster-secret"] == b""
    assert not any(b"sixteen" in value for value in shown.values())


def test_passwords_may_hold_any_bytes() -> None:
    settings = Settings()
    settings.assign(BY_NAME["requirepass"], [b"\xff\x00".decode("utf-8", "surrogateescape")])
    assert settings.matching([b"requirepass"], matches=matches) == [(b"requirepass", b"\xff\x00")]


def test_a_copy_is_independent() -> None:
    settings = Settings()
    twin = settings.copy()
    twin.assign(BY_NAME["timeout"], ["5"])
    assert (settings.timeout, twin.timeout) == (0, 5)
    assert settings != twin


@pytest.mark.parametrize(
    ("text", "founder"),
    [
        ("127.0.0.1:7001", MemberAddress(host="127.0.0.1", port=7001, cluster_port=17001)),
        (
            "node-1.example:7001/eu-1a",
            MemberAddress(host="node-1.example", port=7001, cluster_port=17001, zone="eu-1a"),
        ),
        ("[::1]:7001@17001/b", MemberAddress(host="::1", port=7001, cluster_port=17001, zone="b")),
        ("a:65535@1", MemberAddress(host="a", port=65535, cluster_port=1)),
    ],
)
def test_addresses_are_read_and_written(text: str, founder: MemberAddress) -> None:
    assert parse_founder(text) == founder
    assert parse_founder(str(founder)) == founder


def test_invalid_addresses_are_refused() -> None:
    invalid = [
        "",
        "a",
        "a:",
        ":1",
        "a:0",
        "a:65536@1",
        "a:1@",
        "a:1/",
        "::1:7001",
        "a:1,b:2",
        "a b:1",
        "a:1_0",
        "a:1@x",
        "a:٣",
    ]
    assert [text for text in invalid if not founder_problem(text)] == []
    assert (
        founder_problem("a:60000")
        == "port 60000 is too high to add 10000 for the cluster port: write HOST:PORT@CLUSTER-PORT"
    )


def test_a_node_finds_itself_among_the_founders_by_the_address_that_it_announces() -> None:
    settings = Settings()
    settings.update(
        {"cluster-nodes": "10.0.0.1:7001 10.0.0.2:7001@8", "cluster-announce-ip": "10.0.0.2", "availability-zone": "z"}
    )
    me = settings.announced_address(port=7001, cluster_port=8)
    assert me == MemberAddress(host="10.0.0.2", port=7001, cluster_port=8, zone="z")
    assert [founder.place for founder in settings.founders()] == [("10.0.0.1", 17001), me.place]


def test_a_node_has_the_zone_of_either_directive() -> None:
    """A node of `cluster-nodes` did not start with `availability-zone` if the list named no zones."""
    settings = Settings()
    settings.update({"bind": "10.0.0.1", "cluster-nodes": "10.0.0.1:7001/a"})
    assert settings.announced_address(port=7001, cluster_port=17001).zone == "a"
    settings.update({"availability-zone": "b"})
    with pytest.raises(ConfigurationError, match="cluster-nodes puts this node into zone 'a'"):
        settings.announced_address(port=7001, cluster_port=17001)


def test_announced_ports_replace_those_that_the_node_listens_on() -> None:
    settings = Settings()
    settings.update({"bind": "-127.0.0.2 127.0.0.1", "cluster-announce-port": "1", "cluster-announce-bus-port": "2"})
    assert settings.announced_address(port=7001, cluster_port=17001) == MemberAddress(
        host="127.0.0.2", port=1, cluster_port=2
    )


def test_the_port_for_nodes_is_free_if_that_for_clients_is() -> None:
    """10000 more than a free port can be more than there are."""
    settings = Settings()
    assert settings.peer_port == 16379
    settings.update({"port": "0"})
    assert settings.peer_port == 0
    settings.update({"tls-port": "7001"})
    assert settings.peer_port == 17001
    settings.update({"cluster-port": "8"})
    assert settings.peer_port == 8


@pytest.mark.parametrize(
    ("bind", "listed", "announced"),
    [
        ("127.0.0.1 10.0.0.1", "10.0.0.1:1 10.0.0.2:1", "10.0.0.1"),
        ("127.0.0.1 -::1 -10.9.9.9 10.0.0.4", "10.0.0.1:1 10.0.0.2:1", "10.0.0.4"),
        ("::1 127.0.0.1", "127.0.0.1:1 127.0.0.1:2", "127.0.0.1"),
        ("127.0.0.1 10.0.0.1", "127.0.0.2:1", "127.0.0.1"),
        ("127.0.0.1 10.0.0.1", "", "127.0.0.1"),
        ("10.1.0.1 10.0.0.1", "10.0.0.1:1", "10.1.0.1"),
        ("::1 *", "10.0.0.1:1", "::1"),
    ],
)
def test_a_loopback_address_is_not_announced_if_the_nodes_use_another_one(
    bind: str, listed: str, announced: str
) -> None:
    settings = Settings()
    settings.update({"bind": bind, "cluster-nodes": listed})
    assert settings.announced_address(port=1, cluster_port=10001).host == announced


@pytest.mark.parametrize(
    "host",
    ["", "10.0.0.1", "::1", "fe80::1%eth0", "node1", "app_db_1", "respkv-0.respkv", "a.example.", "012345678901"],
)
def test_addresses_and_names_can_be_announced(host: str) -> None:
    assert configure(["--cluster-announce-ip", host], read=lambda _: []).settings.cluster_announce_ip == host


@pytest.mark.parametrize(
    "host",
    [
        "10.0.0.1:6379",
        "10.0.0.256",
        "10.0.0",
        "[::1]",
        "*",
        "a b",
        "a,b",
        "$(POD_NAME).respkv",
        ".respkv",
        "a..b",
        "a-",
        "x" * 64,
        "::1%a b",
    ],
)
def test_a_node_does_not_start_with_anything_else_to_announce(host: str) -> None:
    with pytest.raises(
        ConfigurationError, match=r"cluster-announce-ip .*\nargument must be an IP address or a host name"
    ):
        configure(["--cluster-announce-ip", host], read=lambda _: [])
