"""The extra steps of a point-in-time restore: it chooses the time in the archive, and asks before keys are deleted.

Restoring an archive to an earlier time replaces the data of a running cluster. So this file also asks the user for
confirmation, and explains how to repeat a restore that was interrupted.

Rule 1: Nothing is deleted until all data of that time was read, checked and written into a temporary RDB file.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Collection
from pathlib import Path
from typing import Final

from redis.exceptions import NoPermissionError

from respkv.backup.archive.choice import Request, Target
from respkv.backup.archive_words import show_time
from respkv.backup.archived import ArchivedMoment
from respkv.cli.archive_options import (
    open_archive,
    parse_request,
)
from respkv.cli.copy_commands import TERMINAL
from respkv.cli.output import say
from respkv.client.redis_node import RedisNode, is_unknown
from respkv.config.archive_url import is_bucket
from respkv.copying.redis_databases import find_databases, show_databases
from respkv.copying.redis_indexes import find_indexes
from respkv.copying.redis_masters import Masters
from respkv.copying.tally import Tally, show_keys
from respkv.errors import RefusedError

FENCING: Final = (
    "warning: counters and the ids of streams go back to that time, so fencing tokens can be given out twice. "
    "Stop the clients that write, and raise such tokens afterwards"
)


def request_for(
    source: str, *, at: str | None, cluster: str | None, chains: str | None, occurrence: int | None
) -> Request | None:
    """Return what to look for in an archive, or None for a file. An archive needs `--at`, and a file refuses it."""
    if at is None and (is_bucket(source) or Path(source).is_dir()):
        raise RefusedError("an archive needs --at, with a time or `latest`. `respkv archive URL` shows its times")
    if at is not None and not is_bucket(source) and Path(source).is_file():
        raise RefusedError(f"--at is for an archive, and {source} is a file")
    if at is None and (chains is not None or occurrence is not None):
        raise RefusedError("--chains and --occurrence are for an archive, and need --at")
    return None if at is None else parse_request(at, cluster=cluster, chains=chains, occurrence=occurrence)


def choose_moment(url: str, target: RedisNode, request: Request) -> ArchivedMoment:
    """Find the requested time. If the archive has several clusters, the running one may be among them."""
    archived = open_archive(url, cluster=request.cluster)
    if len(archived.chains) > 1:
        databases = find_databases([target], TERMINAL)
        is_empty = databases is not None and not any(databases.values())
        own = Target(str(target.info().get("respkv_cluster_id")), is_empty, now_ms=time.time_ns() // 1_000_000)
        request = request._replace(target=own)
    return archived.demand(request)


def ask(target: RedisNode, numbers: Collection[int] | None, *, is_confirmed: bool) -> list[RedisNode]:
    """Ask whether to empty these databases, or all. Return the connections on which FLUSHDB has to run."""
    found = find_databases([target], TERMINAL) if numbers is None else numbers
    if found is None:
        raise RefusedError("nothing was written: the user may not list the databases. Give it +select +dbsize alldbs")
    listing = Tally("deleted")
    indexes = {
        number: names for number, names in find_indexes(target, listing).items() if numbers is None or number in numbers
    }
    if listing.failed_count:
        raise RefusedError(f"nothing was written. {'; '.join(listing.failures())}")
    databases = {number: Masters(target.in_database(number)) for number in {*found, *indexes}}
    counts = {number: count for number, masters in databases.items() if (count := masters.count())}
    if not counts and not indexes:
        return []
    for number in sorted({*counts, *indexes}):
        _check_permissions(target.in_database(number))
    if counts:
        shown = show_databases(counts)
        say(f"this deletes all {sum(counts.values())} keys in these databases of {target.address}: {shown}")
    for number, names in indexes.items():
        say(f"this drops the search indexes of database {number}: {show_keys(names, len(names))}")
    if not is_confirmed and not _is_agreed():
        raise RefusedError("nothing was changed. --yes answers the question, and --into writes into a spare database")
    return [node for number in sorted({*counts, *indexes}) for node in databases[number].nodes]


def _check_permissions(target: RedisNode) -> None:
    """Refuse a user who may delete keys but not restore them. The empty payload is invalid, so nothing changes."""
    (reply,) = target.ask([b"RESTORE", b"any key", 0, b"", b"REPLACE"])
    if isinstance(reply, NoPermissionError) or is_unknown(reply):
        raise RefusedError(
            f"nothing was changed: a restore needs RESTORE on all keys, but {target.address} said: {reply}"
        )


def half_done(moment: ArchivedMoment) -> str:
    """Say how to repeat an interrupted restore. It names the exact time: `latest` may now be the half-done state."""
    request, choice = moment.request, moment.choice
    options = f"--at {show_time(choice.clocks.wall_ms)} --cluster {choice.cluster[:8]}"
    options += f" --chains {','.join(request.chains)}" if request.chains else ""
    options += f" --occurrence {request.occurrence}" if request.occurrence else ""
    return f"the restore is half done. Run it again with {options}"


def _is_agreed() -> bool:
    print("Go on? [y/N] ", end="", flush=True)
    answer = sys.stdin.readline() if sys.stdin else ""
    if not sys.stdin or not sys.stdin.isatty() or not answer.endswith("\n"):
        print()
    return answer.strip().lower() in {"y", "yes"}
