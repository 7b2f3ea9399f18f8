"""`respkv import`: copies the keys of a running Redis into the cluster."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from typing import Annotated, Any, Final

import redis
import typer

from respkv.cli.connection import LOOPBACK, Address, UnreachableError, connect, pairs_of, refusal_of
from respkv.cli.output import RefusedError, progress_bar
from respkv.cli.redis_masters import Masters
from respkv.cli.redis_node import RedisNode, is_unknown
from respkv.cli.redis_target import Writer
from respkv.cli.tally import Tally

PORT_DEFAULT: Final = 6379
URL_ADVICE: Final = "Put it into the URL: redis://user:password@host"
TLS_FILES: Final = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
DATABASES_MAX: Final = 1024
"""How many databases are tried if the user may not run INFO."""


def run_import(
    address: Address,
    url: Annotated[
        str,
        typer.Argument(
            metavar="URL",
            help="redis://[user:password@]HOST:PORT[/DATABASE], rediss:// for TLS, or unix:///PATH[?db=N].",
        ),
    ],
    *,
    match: Annotated[
        str | None, typer.Option(help="Only keys that match this pattern, and no functions.", show_default="all")
    ] = None,
    prefix: Annotated[str, typer.Option(help="Text to put before each name.", show_default="none")] = "",
) -> int:
    """Copy the keys of a running Redis or Valkey, with their expiry, and its functions into the cluster.

    Of a Redis Cluster, name any node. Keys in the cluster that have the same names are replaced. What is written to
    Redis meanwhile may be missing: run the command again, or stop the writers first. Keys that were deleted since the
    last run stay.

    With rediss://, --cacert, --cert and --key also apply to the source. To use other files there, add
    `?ssl_ca_certs=FILE&ssl_certfile=FILE&ssl_keyfile=FILE` to the URL. If its certificates do not name the addresses of
    its nodes, add `ssl_check_hostname=false`.

    Exit code 0: everything was copied, whole; 1: something was not, and the reason was shown; 2: a server did not
    answer.
    """
    source, tally = _address_in(url, cluster=address), Tally("copied")
    masters = Masters(RedisNode(source))
    if "db" not in source.options:
        _check_databases(source, masters.nodes, tally)
    writer = Writer(RedisNode(address), tally, is_expiry_absolute=False)
    place = f"from {', '.join(str(node.address) for node in masters.nodes)}"
    start = prefix.encode("utf-8", "surrogateescape")
    try:
        with progress_bar("copying", total=None if match else masters.count()) as show:
            for items in masters.read(match, tally, expiry=b"PTTL"):
                writer.write(item._replace(key=start + item.key) for item in items)
                show(advance=len(items), said=f"{tally.count} keys")
        count = 0 if match else sum(map(writer.write_library, _libraries_of(masters.nodes, tally)))
    except UnreachableError:
        tally.report(place, "the import has not come to its end")
        raise
    return tally.report(
        place, *([f"{count} function {'library' if count == 1 else 'libraries'} copied"] if count else [])
    )


def _address_in(url: str, *, cluster: Address) -> Address:
    parse_url: Callable[[str], dict[str, Any]] = redis.connection.parse_url
    try:
        options: dict[str, Any] = parse_url(url) | {"decode_responses": False}
    except ValueError:
        # Neither the URL nor the error is shown, because both may have the password.
        text = (
            "this is not the URL of a Redis, such as redis://user:password@10.0.0.1:6379/0. "
            "Write / in a password as %2F, and @ as %40."
        )
        raise RefusedError(text) from None
    files = cluster.tls_files if options.get("connection_class") is redis.SSLConnection else {}
    host, port = options.get("host", LOOPBACK if "path" in options else "localhost"), options.get("port", PORT_DEFAULT)
    # RESPKV_USER names a user of the cluster, not of the source.
    address = Address(host, port, options={"username": None, **files, **options}, password_advice=URL_ADVICE)
    for name in TLS_FILES:
        if name in address.options and not os.access(address.options[name], os.R_OK):
            raise RefusedError(f"cannot read {address.options[name]}, which is needed for TLS")
    if options.get("connection_class") is redis.UnixDomainSocketConnection and "path" not in options:
        raise RefusedError("the URL names no socket, as unix:///run/redis.sock does")
    try:
        connect(address).connection_pool.make_connection()
    except (TypeError, ValueError, redis.RedisError) as error:
        raise RefusedError(f"the URL has an option that cannot be used: {error}") from None
    return address


def _check_databases(source: Address, nodes: list[RedisNode], tally: Tally) -> None:
    """Refuse to go on if other databases than the first have keys."""
    counts: Counter[int] = Counter()
    for node in nodes:
        found = _databases_of(node)
        if found is None:
            tally.fail(
                b"keys of other databases, if any",
                "neither INFO nor SELECT tells of them. Name the database in the URL",
            )
            return
        counts += Counter(found)
    if counts.keys() - {0}:
        held = ", ".join(f"{number} ({count} keys)" for number, count in sorted(counts.items()))
        example = f"unix://{source}?db={min(counts)}" if "path" in source.options else f"redis://{source}/{min(counts)}"
        raise RefusedError(
            f"{source} has keys in these databases: {held}. respkv has only one, so name the one to copy: {example}. "
            "Copy others with --prefix, such as db1:, if their keys may have the same names."
        )


def _databases_of(node: RedisNode) -> dict[int, int] | None:
    """Return the number of keys in each database, or None if the server does not tell."""
    (info,) = node.ask([b"INFO", b"keyspace"])
    if isinstance(info, bytes):
        fields = {name[2:]: text for name, text in pairs_of(info).items() if name[:2] == "db" and name[2:].isdigit()}
        return {int(number): int(text.partition(",")[0].partition("=")[2]) for number, text in fields.items()}
    counts: dict[int, int] = {}
    for number in range(DATABASES_MAX):
        selected, count, _ = node.ask([b"SELECT", number], [b"DBSIZE"], [b"SELECT", 0], together=3)
        if isinstance(selected, redis.exceptions.NoPermissionError) or isinstance(count, Exception):
            return None
        if isinstance(selected, Exception):
            return counts
        counts[number] = count
    return None


def _libraries_of(nodes: list[RedisNode], tally: Tally) -> list[bytes]:
    """Return the sources of the function libraries, which Redis has had since 7.0.

    Each master has its own, usually the same ones.
    """
    sources: dict[bytes, None] = {}
    for node in nodes:
        (libraries,) = node.ask([b"FUNCTION", b"LIST", b"WITHCODE"])
        if not isinstance(libraries, Exception):
            sources |= {dict(zip(each[::2], each[1::2], strict=True))[b"library_code"]: None for each in libraries}
        elif _libraries_count(node) not in ({"0", None} if is_unknown(libraries) else {"0"}):
            advice = "The user needs +function|list; --match '*' copies only the keys"
            tally.fail(b"function libraries", f"the source answered: {refusal_of(libraries)}. {advice}")
            break
    return list(sources)


def _libraries_count(node: RedisNode) -> str | None:
    """Return what INFO says, or None. A server that has libraries lacks FUNCTION only if it was renamed."""
    (info,) = node.ask([b"INFO", b"memory"])
    return pairs_of(info).get("number_of_libraries") if isinstance(info, bytes) else None
