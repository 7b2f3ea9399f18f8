"""`respkv import`: copies the keys of a running Redis into the cluster."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Annotated, Any, Final

import redis
import typer

from respkv.cli.copy_commands import (
    TERMINAL,
    BitmapsOption,
    IntoOption,
    Outcome,
    explaining_interrupts,
    pattern_of,
    report,
    sync_cluster,
)
from respkv.cli.following import run_following
from respkv.cli.output import complain, progress_bar
from respkv.client.connection import LOOPBACK, Address, UnreachableError, connect
from respkv.client.redis_node import RedisNode
from respkv.config.quoting import printable
from respkv.copying import keydb
from respkv.copying.follow.follower import Plan
from respkv.copying.follow.source import Selection
from respkv.copying.redis_databases import check_target, find_databases, show_databases
from respkv.copying.redis_indexes import Indexes
from respkv.copying.redis_libraries import libraries_of
from respkv.copying.redis_masters import Masters
from respkv.copying.redis_target import Writer
from respkv.copying.tally import Tally
from respkv.errors import RefusedError

PORT_DEFAULT: Final = 6379
URL_ADVICE: Final = "Put it into the URL: redis://user:password@host"
TLS_FILES: Final = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")

UrlArgument = Annotated[
    str,
    typer.Argument(
        metavar="URL", help="redis://[user:password@]HOST:PORT[/DATABASE], rediss:// for TLS, or unix:///PATH[?db=N]."
    ),
]
MatchOption = Annotated[
    str | None,
    typer.Option(
        metavar="PATTERN", help="Only keys that match this pattern, and no functions or indexes.", show_default="all"
    ),
]
PrefixOption = Annotated[str, typer.Option(metavar="TEXT", help="A prefix to add to each key.", show_default="none")]
FollowOption = Annotated[
    bool, typer.Option("--follow", help="Keep copying what changes, including deletions, until Ctrl-C.")
]
ReplaceOption = Annotated[
    bool,
    typer.Option("--replace", help="With --follow: use databases that hold keys, and delete those the source lacks."),
]
ReplaceAllOption = Annotated[
    bool,
    typer.Option(
        "--replace-all",
        help="Like --replace, and also empty the databases that are empty in the source, "
        "and delete the functions and indexes that it lacks.",
    ),
]


def run_import(
    address: Address,
    url: UrlArgument,
    *,
    match: MatchOption = None,
    prefix: PrefixOption = "",
    into: IntoOption = None,
    bitmaps: BitmapsOption = "",
    follow: FollowOption = False,
    replace: ReplaceOption = False,
    replace_all: ReplaceAllOption = False,
) -> int:
    """Copy the keys, TTLs, functions and indexes of a running Redis or Valkey into the cluster.

    Without a database in the URL, all databases are copied and keep their numbers. With one, it is copied into database
    0, or into that of --into. The source may be another database of the same cluster.

    For a Redis Cluster, give any node. Keys in the cluster that have the same names are replaced. What is written to
    Redis meanwhile may be missing, and keys that were deleted since the last run stay.

    --follow keeps both sides equal instead. When it says that it has caught up, stop the writers and press Ctrl-C. It
    copies the rest, and exits with 0 only if both sides are equal. A second Ctrl-C aborts. SIGTERM is like Ctrl-C, but
    does not wait for writers that are still running.

    With rediss://, --cacert, --cert and --key also apply to the source. To use other files there, add
    `?ssl_ca_certs=FILE&ssl_certfile=FILE&ssl_keyfile=FILE` to the URL. If its certificates do not list the addresses of
    its nodes, add `ssl_check_hostname=false`.

    Exit code 0: everything was copied and is synced to disk, and with --follow both sides are equal; 1: something was
    not, and the reason was shown; 2: a server did not answer.
    """
    source = address_in(url, cluster=address)
    origin, cluster = RedisNode(source), RedisNode(address)
    advice = f"`{_url_of(source, 'N')} --into M` copies one database into another"
    selection = selection_of(match or "*", prefix=prefix, bitmaps=bitmaps)
    code_min = int(_warn_of_keydb(origin, selection.pattern))
    if follow:
        _refuse_same_cluster(origin, cluster, advice="--follow needs another server as its source")
        plan = Plan(
            selection,
            source.options.get("db"),
            into,
            may_replace=replace or replace_all,
            may_replace_all=replace_all,
            has_definitions=not match,
            advice=advice,
        )
        return max(run_following(origin, cluster, plan), code_min)
    if replace or replace_all:
        option = "--replace" if replace else "--replace-all"
        raise RefusedError(f"{option} belongs to --follow. Without that, an import replaces keys and deletes none")
    with explaining_interrupts() as outcome:
        return max(_copy_once(origin, cluster, selection, outcome, match=match, into=into, advice=advice), code_min)


def _warn_of_keydb(source: RedisNode, pattern: bytes) -> bool:
    """Return whether elements are known to lose their expiries."""
    if not keydb.is_keydb(source):
        return False
    complain(
        "warning: the source is KeyDB. Members and fields that have an expiry from EXPIREMEMBER become permanent. "
        "To keep their expiries, restore its dump.rdb instead"
    )
    key = keydb.find_expiring_member(source, pattern)
    if key is not None:
        complain(f"the key {printable(key)} has such an expiry, so this import will exit with 1")
    return key is not None


def selection_of(match: str, *, prefix: str, bitmaps: str) -> Selection:
    pattern, start = (text.encode("utf-8", "surrogateescape") for text in (match, prefix))
    return Selection(pattern, start, pattern_of(bitmaps))


def _copy_once(
    origin: RedisNode,
    cluster: RedisNode,
    selection: Selection,
    outcome: Outcome,
    *,
    match: str | None,
    into: int | None,
    advice: str,
) -> int:
    source, tally, prefix = origin.address, Tally("copied"), selection.prefix
    first = Masters(origin)
    targets = _choose_targets(source, first.nodes, tally, into=into)
    if not prefix and all(number == target for number, target in targets.items()):
        _refuse_same_cluster(origin, cluster, advice="Name a database in the URL, and another one with --into")
    check_target(cluster, targets.values(), advice=advice)
    place = f"from {', '.join(str(node.address) for node in first.nodes)}"
    indexes = Indexes(cluster, TERMINAL, prefix=prefix)
    outcome.text = "the import is half done. Run it again"
    try:
        if not match:
            # They come first, so that they are complete when the last key is.
            is_whole = into is None and "db" not in source.options
            indexes.copy(first.nodes[0], None if is_whole else targets, tally)
        _copy_keys(origin, cluster, targets, tally, match=match, selection=selection)
        # Libraries belong to all databases, but the user may be limited to the targets.
        writer = Writer(cluster.in_database(min(targets.values())), tally, TERMINAL, is_expiry_absolute=False)
        count = 0 if match else sum(map(writer.write_library, libraries_of(first.nodes, tally)))
        sync_cluster(cluster.in_database(min(targets.values())), tally)
    except KeyboardInterrupt, UnreachableError:
        report(tally, place, "the import has not come to its end")
        raise
    counts = {("function library", "function libraries"): count, ("search index", "search indexes"): indexes.count}
    return report(tally, place, *[f"{each} {names[each > 1]} copied" for names, each in counts.items() if each])


def _copy_keys(
    origin: RedisNode,
    cluster: RedisNode,
    targets: dict[int, int],
    tally: Tally,
    *,
    match: str | None,
    selection: Selection,
) -> None:
    sources = {number: Masters(origin.in_database(number)) for number in targets}
    with progress_bar("copying", total=None if match else sum(each.count() for each in sources.values())) as show:
        for number, masters in sources.items():
            tally.enter(number)
            writer = Writer(cluster.in_database(targets[number]), tally, TERMINAL, is_expiry_absolute=False)
            for items in masters.read(match, tally, expiry=b"PTTL", bitmaps=selection.bitmaps):
                writer.write(item._replace(key=selection.prefix + item.key) for item in items)
                show(advance=len(items), said=f"{tally.count} keys")
    tally.enter(0)


def address_in(url: str, *, cluster: Address) -> Address:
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


def _choose_targets(source: Address, nodes: list[RedisNode], tally: Tally, *, into: int | None) -> dict[int, int]:
    """Return, for each database of the source that is copied, the one that gets its keys."""
    if "db" in source.options:
        return {source.options["db"]: into or 0}
    counts = find_databases(nodes, TERMINAL, tally)
    if counts is None:
        tally.fail(
            b"keys of other databases, if any", "neither INFO nor SELECT tells of them. Name the database in the URL"
        )
    if into is None:
        return {number: number for number in (0, *(counts or ()))}
    if counts and len(counts) > 1:
        raise RefusedError(
            f"{source} has keys in these databases: {show_databases(counts)}. "
            f"--into takes one of them: name it in the URL, as in {_url_of(source, str(min(counts)))}"
        )
    return {min(counts or [0]): into}


def _url_of(source: Address, database: str) -> str:
    """Return the URL of a database, without the password."""
    return f"unix://{source}?db={database}" if "path" in source.options else f"redis://{source}/{database}"


def is_same(source: RedisNode, cluster: RedisNode) -> bool:
    """Return whether two servers are known to have the same keys."""
    theirs, ours = source.info(), cluster.info()
    has_same_id = any(ours.get(name) and ours[name] == theirs.get(name) for name in ("respkv_cluster_id", "run_id"))
    return has_same_id or str(source.address) == str(cluster.address)


def _refuse_same_cluster(source: RedisNode, cluster: RedisNode, *, advice: str) -> None:
    if is_same(source, cluster):
        raise RefusedError(f"{source.address} is the cluster itself, so keys would be copied onto themselves. {advice}")
