"""Runs `respkv ready`, the probe of Kubernetes, Docker and load balancers.

The probe logs in to one node, prints whether that node is ready, and reports the result in its exit code.

Rule 1: it runs every few seconds beside a node, so it imports no library, and little of respkv. typer and redis-py
take several times as long as all the rest. Only the help, `--wait` and mistakes in the options are left
to `app`.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Final

from respkv.cli.probe_connection import NoAnswerError, ProbeConnection
from respkv.cli.probe_target import Target, is_port, target_of
from respkv.client.replies import pairs_of, service_of, why_not_ready
from respkv.config.quoting import printable_lines
from respkv.errors import RespkvError

READY: Final = 0
NOT_READY: Final = 1
NO_ANSWER: Final = 2

OPTIONS: Final = {
    "host": ("RESPKV_HOST", "--host", "-h"),
    "port": ("RESPKV_PORT", "--port", "-p"),
    "user": ("RESPKV_USER", "--user"),
    "password": ("REDISCLI_AUTH", "--pass", "-a"),
    "socket": ("RESPKV_SOCKET", "--socket", "-s"),
    "tls": ("RESPKV_TLS", "--tls"),
    "ca_file": ("RESPKV_CACERT", "--cacert"),
    "cert_file": ("RESPKV_CERT", "--cert"),
    "key_file": ("RESPKV_KEY", "--key"),
    "conf": ("", "--conf"),
}
"""The variable and the flags of each parameter, as `app` declares them."""
_YES: Final = frozenset({"1", "true", "t", "yes", "y", "on"})
_NO: Final = frozenset({"0", "false", "f", "no", "n", "off"})


def plain_options(arguments: Sequence[str], variables: Mapping[str, str]) -> dict[str, str] | None:
    """Return the options that are given, or None if typer has to look at them."""
    options = {name: variables[variable] for name, (variable, *_) in OPTIONS.items() if variables.get(variable)}
    names = {flag: name for name, (_, *flags) in OPTIONS.items() for flag in flags}
    words = iter(arguments)
    for word in words:
        flag, equals, attached = word.partition("=") if word.startswith("--") else (word, "", "")
        value = "yes" if word == "--tls" else attached if equals else next(words, None)
        if flag not in names or value is None or (flag == "--tls" and equals):
            return None
        options[names[flag]] = value
    tls = options.pop("tls", "no").lower()
    if tls not in _YES | _NO or not is_port(options.get("port", "1")):
        return None
    return options | ({"tls": "yes"} if tls in _YES else {})


def run_probe(options: Mapping[str, str]) -> int:
    """Print whether a node is ready, and return the exit code. `options` has only those of `OPTIONS` that are given."""
    try:
        reason = _ask(options)
    except RespkvError as error:
        print(printable_lines(f"respkv: {error}"), file=sys.stderr, flush=True)
        return NO_ANSWER if isinstance(error, NoAnswerError) else NOT_READY
    print(printable_lines(f"not ready: {reason}") if reason else "ready", flush=True)
    return NOT_READY if reason else READY


def _ask(options: Mapping[str, str]) -> str:
    target = target_of(options)
    connection = ProbeConnection(target)
    try:
        return why_not_ready(fields_of(connection, target))
    except (ValueError, LookupError) as error:
        raise connection.strange(repr(error)) from None
    finally:
        connection.close()


def fields_of(connection: ProbeConnection, target: Target, *sections: str) -> dict[str, str]:
    """Log in, and return the fields that `why_not_ready` judges, and those of further sections of INFO."""
    connection.log_in()
    fields = pairs_of(connection.execute_command("INFO", "respkv", "quorum", "sentinel", *sections))
    if "sentinel_masters" in fields:
        raise RespkvError(f"{target} is a sentinel-port; ask a port on which the node serves data")
    if "respkv_rebuilding" not in fields:
        raise RespkvError(f"{target} is no node of respkv")
    return fields | service_of(connection)
