"""Random arguments for each directive, and random settings."""

from __future__ import annotations

from hypothesis import strategies as st

from respkv.config.directive import (
    QUORUM_WORDS,
    AnyDirective,
    Choice,
    DatabaseDirective,
    Integer,
    Memory,
    OutputBufferLimits,
    Quorum,
    YesNo,
)
from respkv.config.directives import DIRECTIVES
from respkv.config.ports import PortDirective
from respkv.config.settings import Settings

TEXTS = st.text(st.characters(codec="utf-8", exclude_categories=["Cc", "Cs"]), max_size=20)
SPECIAL = {
    "ring-size": st.integers(4, 14).map(lambda exponent: str(1 << exponent)),
    "db0-shards": st.integers(0, 4).map(lambda exponent: str(1 << exponent)),
    "archive-url": st.sampled_from(["", "/mnt/an archive", "file:///mnt/archive", "s3://backups/shop"]),
    "dbfilename": st.sampled_from(["dump.rdb", "a b", "ä"]),
    "rename-command": st.just(""),  # CONFIG REWRITE does not write it.
    "availability-zone": st.text("abcXYZ019-_.", max_size=8),
    "machine-name": st.text("abcXYZ019-_.", max_size=8),
    "region": st.from_regex(r"([a-z][a-z0-9_.-]{0,8})?", fullmatch=True),
    "cluster-announce-ip": st.sampled_from(["", "10.0.0.1", "::1", "node-1.example"]),
    "cluster-gateway": st.sampled_from(["", "127.0.1.1"]),
    "cluster-secret": st.just("")
    | st.text(st.characters(codec="utf-8", exclude_categories=["Cs"]), min_size=16, max_size=40),
    "cluster-secret-previous": st.sampled_from(["", "none", "the secret of last year"]),
    "bind": st.lists(st.sampled_from(["127.0.0.1", "-::1", "*", "10.1.2.3"]), min_size=1, max_size=4).map(" ".join),
    "cluster-nodes": st.lists(
        st.builds("{}:{}".format, st.sampled_from(["10.0.0.1", "node-1.example", "[::1]"]), st.integers(1, 55535)),
        max_size=4,
    ).map(" ".join),
    "cluster-announce-client-ipv4": st.sampled_from(["", "10.0.0.5"]),
    "cluster-announce-client-ipv6": st.sampled_from(["", "::1", "fd00::5"]),
    "unixsocketperm": st.integers(0, 0o777).map("{:o}".format),
    "tls-protocols": st.sampled_from(["", "TLSv1.2", "tlsv1.3", "TLSv1.1 TLSv1.2 TLSv1.3"]),
    "sentinel-names": st.sampled_from(["mymaster", "cache queue", "a-1.b"]),
    "close-on-timeout": st.sampled_from(["", "port", "standalone-port shard-port"]),
    "save": st.sampled_from(["", "60 1", "900 1 300 10"]),
    "latency-tracking-info-percentiles": st.sampled_from(["", "50", "0 99.99 100"]),
    "notify-keyspace-events": st.text("AKEg$lshzxetdmn", max_size=8),
    "conflict-resolution-prefix": st.lists(
        st.builds("{} {}".format, st.sampled_from(["cart:", "a=b", "\u00e9"]), st.sampled_from(["lww", "siblings"])),
        max_size=4,
    ).map(" ".join),
}
BUFFER_LIMITS = st.builds(
    "{} {} {} {}".format,
    st.sampled_from(["normal", "slave", "replica", "pubsub"]),
    st.sampled_from(["0", "1mb", "12345"]),
    st.sampled_from(["0", "1kb", "99"]),
    st.integers(0, 1000),
)


def sizes(directive: Memory) -> st.SearchStrategy[str]:
    units = {"": 1, "kb": 1024, "mb": 1024**2, "k": 1000}
    written = st.tuples(st.integers(0, 1 << 40), st.sampled_from(sorted(units)))
    fitting = written.filter(lambda pair: directive.minimum <= pair[0] * units[pair[1]] <= directive.maximum)
    return numbers(directive) | fitting.map(lambda pair: f"{pair[0]}{pair[1]}")


def numbers(directive: Integer | Quorum) -> st.SearchStrategy[str]:
    return st.integers(directive.minimum, directive.maximum).map(str)


def arguments(directive: AnyDirective) -> st.SearchStrategy[str]:
    """Arguments that CONFIG SET accepts."""
    if directive.name in SPECIAL:
        return SPECIAL[directive.name]
    match directive:
        case DatabaseDirective():
            return st.just("") | arguments(directive.kind)
        case PortDirective():
            return st.builds("{}{}".format, st.integers(1, 65535), st.sampled_from(["", " tls"])) | st.just("0")
        case YesNo():
            return st.sampled_from(["yes", "no", "YES"])
        case Memory():
            return sizes(directive)
        case Integer():
            return numbers(directive)
        case Choice():
            return st.sampled_from(directive.choices)
        case Quorum():
            return st.sampled_from(QUORUM_WORDS) | numbers(directive)
        case OutputBufferLimits():
            return st.lists(BUFFER_LIMITS, min_size=1, max_size=3).map(" ".join)
        case _:
            return TEXTS


def with_argument(directives: tuple[AnyDirective, ...]) -> st.SearchStrategy[tuple[AnyDirective, str]]:
    """One of the directives, and an argument for it."""
    return st.sampled_from(directives).flatmap(lambda directive: st.tuples(st.just(directive), arguments(directive)))


@st.composite
def changed_settings(draw: st.DrawFn) -> Settings:
    """Settings with a few changed directives. Their combination may be impossible."""
    settings = Settings()
    for directive, text in draw(st.lists(with_argument(DIRECTIVES), max_size=8)):
        settings.assign(directive, [text])
    return settings
