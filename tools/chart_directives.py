"""Describes the arguments of each directive in a form that a template of Helm can check: conf/helm/directives.txt.

Rule: The chart must accept whatever a node accepts. A pattern may therefore be wider than the node's own check.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from respkv import __version__
from respkv.config import directive as kinds
from respkv.config.command_names import FURTHER_CATEGORIES, KNOWN_COMMANDS
from respkv.config.directives import ACCEPTED
from respkv.config.redis_directives import Only
from respkv.engine.users import CATEGORIES

HEADING: Final = (
    "# Generated. What the chart accepts under `config`. "
    "Columns: name, usual name, minimum, maximum, pattern, first release (empty up to 0.7.0), advice."
)
ONE_ARGUMENT: Final = "one argument"
"""The chart counts the arguments of the directives whose advice begins with this."""
_COLUMNS_COUNT: Final = 7
_INTEGER: Final = "0|-?[1-9][0-9]{0,18}"
_MEMORY: Final = "[0-9]{1,19}[kmg]?b?"
_NAME: Final = "[-_.a-z0-9]"


class Form(NamedTuple):
    """The arguments of a directive, without quotes and with single blanks between them."""

    pattern: str
    """For both Python and Go. It has to match all of them, in any case."""
    advice: str
    minimum: int | str = ""
    maximum: int | str = ""


def _several(item: str) -> str:
    return f"(({item})( ({item}))*)?"


_SHUTDOWN_FLAGS: Final = Form(_several("default|save|nosave|now|force|safe|failover"), "flags of SHUTDOWN")
_BUFFER_LIMIT: Final = f"(normal|replica|slave|pubsub) {_MEMORY} {_MEMORY} [0-9]{{1,9}}"
_COMMAND: Final = "|".join(
    [*sorted(name for name in KNOWN_COMMANDS if name.replace("_", "").replace("-", "").isalnum()), r"[^ ]+\.[^ ]+"]
)
_DATABASE: Final = r"\+?0*1?[0-9]{1,9}|\+?0*2[01][0-9]{8}|-0+"
_ACL_RULE: Final = (
    "on|off|nopass|(all|no)commands|all(keys|channels|dbs)|reset(pass|keys|channels|dbs)?|clearselectors"
    "|(skip-)?sanitize-payload|([<>~&]|%[rw]{1,2}~)[^ ]*|[#!][0-9a-f]{64}"
    f"|db=({_DATABASE})(,({_DATABASE}))*"
    rf"|[-+]@({'|'.join(sorted({'all', *CATEGORIES, *FURTHER_CATEGORIES}))})|[-+]({_COMMAND})(\|[^ ]+)?"
)
_CIPHER_WORD: Final = (
    r"(COMPLEMENTOF)?(ALL|DEFAULT)|HIGH|MEDIUM|LOW|FIPS|SUITEB\w+|PROFILE=\w+|(SSL|TLS)v[0-9.]+|TLS_\w+_WITH_\w+"
    r"|[aek]?(NULL|RSA|DSS|[AE]?(EC)?DHE?|ECDSA|(RSA|DHE|ECDHE)?PSK|SRP|GOST\w*)|128|256|GCM|CCM8?|CBC3?|CHACHA20"
    "|(AES|ARIA|CAMELLIA)(128|256)?(GCM|CCM8?)?|POLY1305|SHA(1|256|384)?|MD5|3?DES|EDE|RC[24]|SEED|IDEA"
)
CIPHERS: Final = f"(?-i:(.*[:,; ])?({_CIPHER_WORD})([-+]({_CIPHER_WORD}))*([:,; @!].*)?)"
"""OpenSSL skips the items that it does not know, so one item that adds ciphers is enough."""
_BY_NAME: Final = {
    "availability-zone": Form(f"{_NAME}*", "letters, digits and -_."),
    "client-output-buffer-limit": Form(f"{_BUFFER_LIMIT}( {_BUFFER_LIMIT})*", "CLASS HARD SOFT SECONDS"),
    "close-on-timeout": Form(_several("port|standalone-port|shard-port"), "port, standalone-port or shard-port"),
    "cluster-gateway": Form(r"|127\.[0-9.]+|[0:]+1", "a loopback address"),
    "conflict-resolution-prefix": Form(_several("[^ ]+ (lww|siblings)"), "prefixes, each with lww or siblings"),
    "dbfilename": Form(r"[^/]+", "the name of a file, without a folder"),
    "include": Form(".+", "a path"),
    "latency-tracking-info-percentiles": Form(_several(r"0?[0-9]{1,2}(\.[0-9]+)?|100(\.0+)?"), "numbers up to 100"),
    "maxmemory-clients": Form(f"{_MEMORY}|0*([0-9]{{1,2}}|100)%", "a size such as 64mb, or a percentage"),
    "notify-keyspace-events": Form(
        f"(?-i:[A{kinds.USUAL_EVENTS}nKEm{kinds.FURTHER_EVENTS}]*)", f"letters of A{kinds.USUAL_EVENTS}nKEm"
    ),
    "oom-score-adj-values": Form("-?[0-9]{1,4}( -?[0-9]{1,4}){2}", "three whole numbers"),
    "region": Form(f"([a-z]{_NAME}{{0,23}})?", "a letter, and up to 23 letters, digits and -_."),
    "rename-command": Form(f"({_COMMAND}) [^ ]*", "a command, and its new name or two quotes"),
    "ring-size": Form("|".join(str(1 << bits) for bits in range(15)), "a power of two"),
    "db0-shards": Form("|".join(str(1 << bits) for bits in range(7)), "a power of two"),
    "save": Form(_several("[1-9][0-9]* [0-9]+"), "pairs of seconds and changes"),
    "sentinel-names": Form(_several("[!-~]{1,128}"), "names of ASCII characters"),
    "shutdown-on-sigint": _SHUTDOWN_FLAGS,
    "shutdown-on-sigterm": _SHUTDOWN_FLAGS,
    "tls-ciphers": Form(f"|{CIPHERS}", "one argument that selects ciphers of TLS 1.2, such as ECDHE+AESGCM"),
    "tls-protocols": Form(
        r"|(tlsv1(\.[123])? )*tlsv1\.[23]( tlsv1(\.[123])?)*", "TLSv1.2, TLSv1.3, or both with a blank between them"
    ),
    "unixsocketperm": Form("0*[0-7]{1,3}", "permissions in octal, in quotes"),
    "user": Form(rf"[^ ]+( \(?({_ACL_RULE})?\)?)*", "a name and the rules of ACL SETUSER"),
}


def _one_of(words: tuple[str, ...]) -> Form:
    pattern = "|".join(re.sub(r"[^\w -]", r"\\\g<0>", word) for word in words)
    return Form(pattern, " or ".join(word or "empty" for word in words))


def _number(directive: kinds.Integer) -> Form:
    is_memory = isinstance(directive, kinds.Memory)
    show = kinds.show_memory if is_memory else str
    is_open = directive.is_capped or directive.maximum == kinds.INT64_MAX
    limits = f"from {show(directive.minimum)}" + ("" if is_open else f" to {show(directive.maximum)}")
    pattern, advice = (_MEMORY, "a size such as 64mb") if is_memory else (_INTEGER, "a whole number")
    form = _BY_NAME.get(directive.name, Form(pattern, advice))
    return Form(form.pattern, f"{form.advice}, {limits}", directive.minimum, "" if is_open else directive.maximum)


def form_of(directive: kinds.AnyDirective) -> Form:
    match directive:
        case kinds.DatabaseDirective():
            form = form_of(directive.kind)
            return form._replace(pattern=f"|{form.pattern}")
        case _ if isinstance(directive.check, Only):
            return _one_of((*directive.check.values, *[""] * (not directive.default)))
        case kinds.YesNo():
            return _one_of(("yes", "no"))
        case kinds.Choice():
            return _one_of(directive.choices)
        case kinds.Quorum():
            words = "|".join(kinds.QUORUM_WORDS)
            advice = f"one, quorum, all, or {directive.minimum} to {directive.maximum}"
            return Form(f"{words}|{_INTEGER}", advice, directive.minimum, directive.maximum)
        case kinds.Integer() if not isinstance(directive, kinds.MemoryOrPercent):
            return _number(directive)
        case kinds.Text() if directive.name not in _BY_NAME:
            return Form(".*", ONE_ARGUMENT)
        case _:
            return _BY_NAME.get(directive.name, Form(".*", "text"))


def table(former: str) -> str:
    """Return the text of the file. Tabs separate the columns. A name that `former` lacks is new in this release."""
    releases = {row[0]: row[5] for line in former.splitlines() if len(row := line.split("\t")) == _COLUMNS_COUNT}
    rows = {name: (directive.name, form_of(directive)) for name, directive in ACCEPTED.items()}
    rows |= {name: (name, _BY_NAME[name]) for name in ("include", "user")}
    lines = [
        "\t".join(
            map(
                str,
                (name, usual, form.minimum, form.maximum, form.pattern, releases.get(name, __version__), form.advice),
            )
        )
        for name, (usual, form) in sorted(rows.items())
    ]
    return "\n".join([HEADING, *lines]) + "\n"
