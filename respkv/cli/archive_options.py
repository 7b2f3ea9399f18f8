"""The arguments that choose data in an archive: its URL, `--at`, `--cluster`, `--chains` and `--occurrence`."""

from __future__ import annotations

import datetime as dt
from typing import Annotated, Final

import typer

from respkv.backup.archive.chains import clusters_in
from respkv.backup.archive.choice import Request
from respkv.backup.archive.urls import open_storage
from respkv.backup.archived import Archived
from respkv.cli.copy_commands import TERMINAL
from respkv.cli.extras import install_command
from respkv.cli.output import ADVANCED, progress_bar
from respkv.errors import RefusedError

LATEST: Final = "latest"

AtOption = Annotated[
    str | None,
    typer.Option(
        metavar="TIME",
        show_default=False,
        help="`latest`, or a time in ISO 8601 such as 2026-03-01T14:05:00Z. Without a zone it is local time.",
    ),
]
ClusterOption = Annotated[
    str | None,
    typer.Option("--cluster", metavar="ID", show_default=False, help="The cluster id, if the archive has several."),
]
ChainsOption = Annotated[
    str | None,
    typer.Option(
        "--chains",
        metavar="ID,ID,...",
        show_default=False,
        help="Use only these chains, if copies of the nodes' directories have uploaded to the archive, too.",
        rich_help_panel=ADVANCED,
    ),
]
OccurrenceOption = Annotated[
    int | None,
    typer.Option(
        min=1,
        metavar="N",
        show_default=False,
        help="Which point in time --at means, if the clocks have jumped around it.",
        rich_help_panel=ADVANCED,
    ),
]


def parse_time(text: str) -> int | None:
    """Return unix milliseconds, or None for `latest`."""
    if text.lower() == LATEST:
        return None
    try:
        time = dt.datetime.fromisoformat(text.strip().upper()).astimezone()
    except ValueError, OverflowError:
        raise RefusedError(f"--at takes `latest`, or a time such as 2026-03-01T14:05:00Z, not '{text}'") from None
    return (time - dt.datetime.fromtimestamp(0, dt.UTC)) // dt.timedelta(milliseconds=1)


def parse_request(at: str, *, cluster: str | None, chains: str | None, occurrence: int | None) -> Request:
    wall_ms, named = parse_time(at), [] if chains is None else [each.strip() for each in chains.split(",")]
    if "" in named:
        raise RefusedError("--chains takes the ids of chains, with commas between them")
    if occurrence is not None and wall_ms is None:
        raise RefusedError("--occurrence needs --at with a time")
    return Request(wall_ms, cluster, named, occurrence)


def open_archive(url: str, *, cluster: str | None) -> Archived:
    """List the clusters in an archive, or only those whose id begins with `cluster`."""
    try:
        storage = open_storage(url)
    except ModuleNotFoundError as error:
        raise RefusedError(f"an archive in S3 needs {error.name}: {install_command('s3')}") from None
    clusters = clusters_in(storage)
    if not clusters:
        raise RefusedError(f"there is no archive at {url}. It needs the same URL as `archive-url` of the nodes")
    chosen = [each for each in clusters if each.startswith(cluster or "")]
    if not chosen:
        raise RefusedError(f"the archive has no cluster {cluster}, but {', '.join(each[:8] for each in clusters)}")
    with progress_bar("listing the archive"):
        return Archived(storage, TERMINAL, *chosen)
