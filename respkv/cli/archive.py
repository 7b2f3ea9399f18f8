"""`respkv archive`: shows and checks an archive, and takes a file or the configuration out of it."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from rich.text import Text

from respkv.archive import reading, times
from respkv.archive.chains import Chain
from respkv.archive.layout import Flush
from respkv.cli.archived import (
    LATEST,
    Archived,
    ArchivedMoment,
    AtOption,
    ClusterOption,
    find_moment,
    open_archive,
    show_time,
)
from respkv.cli.cut_file import write_cut
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, RefusedError, complain, new_table, print_parts, progress_bar
from respkv.cli.tally import Tally
from respkv.cli.units import show_bytes, show_databases
from respkv.config import shared_config
from respkv.config.conf_file import line_for
from respkv.config.database_directives import LINEARIZABLE
from respkv.config.directives import SHARED
from respkv.config.settings import Settings
from respkv.databases import DATABASES
from respkv.engine.users import read_user
from respkv.moments.coverage import Coverage


def run_archive(
    url: Annotated[str, typer.Argument(metavar="URL", help="The `archive-url` of the nodes: a folder, or s3://...")],
    *,
    verify: Annotated[bool, typer.Option("--verify", help="Read everything, and check it.")] = False,
    rdb: Annotated[
        Path | None, typer.Option(metavar="FILE", show_default=False, help="Write the keys of a time into this file.")
    ] = None,
    conf: Annotated[
        bool, typer.Option("--conf", help="Print the users and shared directives of a time, as lines of respkv.conf.")
    ] = False,
    at: AtOption = None,
    cluster: ClusterOption = None,
) -> int:
    """Show which times can be restored from an archive, and when databases were flushed. No node has to run.

    `respkv restore URL --at TIME` brings such a time back. --rdb and --conf take the latest one, unless --at is given.

    Exit code 0: all is well; 1: nothing can be restored, or something is damaged, missing or foreign, and was named.
    """
    if verify + conf + (rdb is not None) > 1 or (at is not None and not conf and rdb is None):
        raise RefusedError("give only one of --verify, --rdb and --conf. --at is for the last two")
    if rdb is not None and rdb.exists() and not rdb.is_file():
        raise RefusedError(f"cannot write {rdb}: it exists, and is not a regular file")
    archives, at = open_archive(url, cluster=cluster), LATEST if at is None else at
    if rdb is not None:
        return _write_file(find_moment(archives, at), rdb.resolve())
    if conf:
        return _print_configuration(find_moment(archives, at))
    codes = [_show(archived, verify=verify) for archived in archives]
    return max(codes) if any(archived.stretches for archived in archives) else EXIT_PROBLEM


def _show(archived: Archived, *, verify: bool) -> int:
    chains = archived.chains
    table = new_table(("Node", "From", "To"), ("Bases", "Size"))
    for chain in sorted(chains, key=lambda chain: (chain.node, [base.clocks for base in chain.index.bases])):
        table.add_row(chain.node[:8], *_reach_of(chain), str(len(chain.index.bases)), show_bytes(chain.size_bytes))
    lines = [f"can be restored {text}" for text in archived.show_stretches()] or ["nothing can be restored"]
    lines += map(_show_flush, times.flushes_in(chains))
    faults = [*(fault.text for fault in archived.faults), *_members_without_chain(archived)]
    if verify:
        names = [name for chain in chains for name in reading.object_names(chain)]
        faults += _verify(archived, names)
        lines.append(f"{len(names)} objects were read")
    heading = f"Cluster {archived.cluster[:8]}   {show_bytes(sum(chain.size_bytes for chain in chains))}"
    problems = [Text(f"[FAULT] {fault}", style="red") for fault in dict.fromkeys(faults)]
    print_parts(Text(heading), table, *map(Text, lines), *problems)
    return EXIT_PROBLEM if faults else EXIT_OK


def _show_flush(flush: Flush) -> str:
    flushed = "all databases" if len(flush.databases) == DATABASES else show_databases(flush.databases)
    return f"{show_time(flush.wall_ms)}: flush of {flushed}"


def _reach_of(chain: Chain) -> tuple[str, str]:
    if not chain.spans:
        return "-", "-"
    return show_time(chain.spans[0].base.clocks.wall_ms), show_time(chain.spans[-1].end.wall_ms)


def _members_without_chain(archived: Archived) -> list[str]:
    last = [each.last.stamp for each in archived.stretches if each.coverage == Coverage.WHOLE][-1:]
    cut = times.attendance_at(archived.chains, last[0]) if last else None
    absent = sorted(set(cut.missing if cut else ()) - {chain.node for chain in archived.chains})
    return [f"the archive of node {node[:8]} is missing. Has that node an archive-url?" for node in absent]


def _verify(archived: Archived, names: list[str]) -> list[str]:
    faults = {}
    log_chunks = {name for chain in archived.chains for name in reading.log_chunk_names(chain)}
    with progress_bar("reading", total=len(names)) as show:
        for name, fault in reading.read_ahead(partial(reading.fault_of, archived.storage, log_chunks), names):
            if fault:
                faults[name] = fault
            show(advance=1)
    if faults:
        # The nodes may have deleted old objects meanwhile.
        now = Archived(archived.storage, archived.cluster)
        needed = {name for chain in now.chains for name in reading.object_names(chain)}
        return [*(fault for name, fault in faults.items() if name in needed), *(fault.text for fault in now.faults)]
    return []


def _write_file(moment: ArchivedMoment, path: Path) -> int:
    tally = Tally("saved")
    with moment.merged() as (cut, _):
        try:
            write_cut(cut, path, tally)
        except OSError as error:
            raise RefusedError(f"cannot write {path}: {error.strerror}") from None
    code = tally.report(f"from {moment} in {path} ({show_bytes(path.stat().st_size)})", *moment.remarks())
    return EXIT_PROBLEM if moment.faults else code


def _print_configuration(moment: ArchivedMoment) -> int:
    import respkv.commands.registry  # noqa: F401 - the rules of users name commands and their categories

    with moment.merged(has_rows=False) as (cut, _):
        settings, defaults = Settings(), Settings()
        settings.update(shared_config.shared_settings(cut.config))
    print(f"# The shared directives that differ from their defaults, and the users, of {moment}")
    print("# Those that each node has for itself, such as requirepass and cluster-secret, are not in an archive.")
    for directive in SHARED:
        if settings.value(directive) != defaults.value(directive):
            print(line_for(directive.name, directive.words(settings.value(directive))))
    # The ring has these.
    if not cut.ring.is_spread:
        print("cluster-enabled no")
    for number in cut.ring.linearizable:
        print(f"db{number}-consistency {LINEARIZABLE}")
    for name, rules in sorted(shared_config.users_in(cut.config).items()):
        words = read_user(name.encode(), rules).shown().decode("utf-8", "surrogateescape").split()
        print(line_for("user", [name, *words]))
    for remark in moment.remarks():
        complain(remark)
    return EXIT_PROBLEM if moment.faults else EXIT_OK
