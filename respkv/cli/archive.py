"""`respkv archive`: shows and checks an archive, and takes a file or the configuration out of it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.text import Text

from respkv.backup.archive import reading, times
from respkv.backup.archive.chains import Chain
from respkv.backup.archive.choice import Choice, Reason, Refusal, Request
from respkv.backup.archive.layout import Flush
from respkv.backup.archive.storage import Storage
from respkv.backup.archive_words import explain, show_missing_archive, show_stretches, show_time
from respkv.backup.archived import Archived, ArchivedMoment, readable
from respkv.backup.cut_file import write_cut
from respkv.cli.archive_options import (
    LATEST,
    AtOption,
    ChainsOption,
    ClusterOption,
    OccurrenceOption,
    open_archive,
    parse_request,
)
from respkv.cli.copy_commands import TERMINAL, explaining_interrupts_of_file, report
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, complain, new_table, print_parts, progress_bar
from respkv.client.units import show_bytes, show_databases
from respkv.config import shared_config
from respkv.config.conf_file import line_for
from respkv.config.database_directives import LINEARIZABLE, SHARDS
from respkv.config.directives import SHARED
from respkv.config.settings import Settings
from respkv.copying.tally import Tally
from respkv.databases import DATABASES
from respkv.engine.users import read_user
from respkv.errors import RefusedError

AGE_MAX_S: Final = 300
"""The default of --max-age."""


def run_archive(
    url: Annotated[str, typer.Argument(metavar="URL", help="The `archive-url` of the nodes: a directory, or s3://...")],
    *,
    verify: Annotated[bool, typer.Option("--verify", help="Read everything, and check it.")] = False,
    rdb: Annotated[
        Path | None,
        typer.Option(metavar="FILE", show_default=False, help="Write one point in time into this RDB file."),
    ] = None,
    conf: Annotated[
        bool, typer.Option("--conf", help="Print the users and shared directives, as lines of respkv.conf.")
    ] = False,
    at: AtOption = None,
    cluster: ClusterOption = None,
    chains: ChainsOption = None,
    occurrence: OccurrenceOption = None,
    age_max_s: Annotated[
        int | None,
        typer.Option(
            "--max-age",
            min=0,
            metavar="SECONDS",
            show_default=str(AGE_MAX_S),
            help="With --verify: the maximum age of the latest point. 0 allows any age, for a stopped cluster.",
        ),
    ] = None,
) -> int:
    """Show the points in time that an archive can restore, or verify it.

    It also shows when databases were flushed. No node has to run. `respkv restore URL --at TIME` restores such a point.
    --rdb and --conf take the latest one, unless --at is given.

    Exit code 0: all is well; 1: nothing can be restored, or something is damaged, missing or foreign, and was reported.
    With --verify also if `--at latest` would be refused, or is too old.
    """
    if verify + conf + (rdb is not None) > 1 or (at is not None and not conf and rdb is None):
        raise RefusedError("give only one of --verify, --rdb and --conf. --at is for the last two")
    if age_max_s is not None and not verify:
        raise RefusedError("--max-age needs --verify")
    if rdb is not None and rdb.exists() and not rdb.is_file():
        raise RefusedError(f"cannot write {rdb}: it exists, and is not a regular file")
    request = parse_request(LATEST if at is None else at, cluster=cluster, chains=chains, occurrence=occurrence)
    archived = open_archive(url, cluster=cluster)
    if rdb is not None:
        return _write_file(archived.demand(request), rdb.resolve())
    if conf:
        return _print_configuration(archived.demand(request, needs_keys=False))
    if request.chains and len(archived.chains) > 1:
        raise RefusedError("the archive has several clusters, so --chains needs --cluster")
    now_ms, age_max_s = time.time_ns() // 1_000_000, AGE_MAX_S if age_max_s is None else age_max_s
    with readable():
        codes = [
            _show(archived, request._replace(cluster=each), verify=verify, now_ms=now_ms, age_max_s=age_max_s)
            for each in archived.chains
        ]
        return max(codes) if any(map(times.stretches_of, archived.chains.values())) else EXIT_PROBLEM


def _show(archived: Archived, request: Request, *, verify: bool, now_ms: int, age_max_s: int) -> int:
    """Print what the archive has of one cluster. `request` asks for the latest time of that cluster."""
    latest = archived.choose(request)
    cluster, chains = latest.cluster, latest.chains
    table = new_table(("Node", "Chain", "From", "To"), ("Bases", "Size"))
    for chain in sorted(chains, key=lambda chain: (chain.node, [base.clocks for base in chain.index.bases])):
        sizes = str(len(chain.index.bases)), show_bytes(chain.size_bytes)
        table.add_row(chain.node[:8], chain.id[:8], *_reach_of(chain), *sizes)
    lines = [f"can be restored {text}" for text in show_stretches(chains)] or ["nothing can be restored"]
    lines += map(_show_flush, times.flushes_in(chains))
    faults = [each.text for each in archived.faults_of(cluster, chains)]
    faults += _members_without_chain(archived.chains[cluster])
    if verify:
        count, damage = _verify(archived.storage, cluster, chains)
        lines.append(f"{count} objects were read")
        faults += damage
    if isinstance(latest, Choice) and verify and age_max_s:
        faults += _check_age(latest.clocks.wall_ms, now_ms=now_ms, age_max_s=age_max_s)
    choices = []
    if isinstance(latest, Refusal) and (verify or latest.reason in {Reason.WHICH_CHAINS, Reason.UNKNOWN_CHAIN}):
        reason, *rest = explain(latest, request, archived.chains)
        choices = [line for line in rest if line.strip() not in faults]
        faults.append(f"`--at latest` is refused: {reason}")
    heading = f"Cluster {cluster[:8]}   {show_bytes(sum(chain.size_bytes for chain in chains))}"
    problems = [Text(f"[FAULT] {fault}", style="red") for fault in dict.fromkeys(faults)]
    print_parts(Text(heading), table, *map(Text, lines), *problems, *map(Text, choices))
    return EXIT_PROBLEM if faults else EXIT_OK


def _check_age(wall_ms: int, *, now_ms: int, age_max_s: int) -> list[str]:
    latest, age_s = f"the latest time that can be restored, {show_time(wall_ms)},", (now_ms - wall_ms) // 1000
    if age_s > age_max_s:
        return [f"{latest} is {age_s} seconds old. If the cluster was stopped on purpose, pass --max-age 0"]
    if -age_s > age_max_s:
        return [f"{latest} is in the future. The clock of this machine is wrong, or those of the nodes"]
    return []


def _show_flush(flush: Flush) -> str:
    flushed = "all databases" if len(flush.databases) == DATABASES else show_databases(flush.databases)
    return f"{show_time(flush.wall_ms)}: flush of {flushed}"


def _reach_of(chain: Chain) -> tuple[str, str]:
    if not chain.spans:
        return "-", "-"
    return show_time(chain.spans[0].base.clocks.wall_ms), show_time(chain.spans[-1].end.wall_ms)


def _members_without_chain(chains: Sequence[Chain]) -> list[str]:
    last = max([span.end.stamp - 1 for chain in chains for span in chain.spans], default=0)
    cut = times.attendance_at(chains, last)
    absent = sorted(set(cut.missing if cut else ()) - {chain.node for chain in chains})
    return [show_missing_archive(node) for node in absent]


def _verify(storage: Storage, cluster: str, chains: Sequence[Chain]) -> tuple[int, list[str]]:
    """Read all objects of some chains. Returns their number, and the faults."""
    faults, count = {}, sum(1 for _ in reading.object_names(chains))
    fault_of = partial(reading.fault_of, storage, {name for chain in chains for name in reading.log_chunk_names(chain)})
    with progress_bar("reading", total=count) as show:
        for name, fault in reading.read_ahead(fault_of, reading.object_names(chains)):
            if fault:
                faults[name] = fault
            show(advance=1)
    if not faults:
        return count, []
    # The nodes may have deleted old objects meanwhile.
    now, paths = Archived(storage, TERMINAL, cluster), {chain.path for chain in chains}
    chains = [chain for chain in now.chains[cluster] if chain.path in paths]
    found = [faults[name] for name in reading.object_names(chains) if name in faults]
    return count, [*found, *(fault.text for fault in now.faults_of(cluster, chains))]


def _write_file(moment: ArchivedMoment, path: Path) -> int:
    tally = Tally("saved")
    with explaining_interrupts_of_file(path), moment.merged() as (cut, _):
        try:
            write_cut(cut, path, tally, TERMINAL)
        except OSError as error:
            raise RefusedError(f"cannot write {path}: {error.strerror}") from None
    code = report(tally, f"from {moment} in {path} ({show_bytes(path.stat().st_size)})", *moment.remarks())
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
    # These directives are stored in the ring, not in the shared config.
    if not cut.ring.is_distributed:
        print("cluster-enabled no")
    if cut.ring.shards or cut.ring.db0_shards != defaults.db0_shards:
        print(f"{SHARDS} {cut.ring.db0_shards}")
    for number in cut.ring.linearizable:
        print(f"db{number}-consistency {LINEARIZABLE}")
    for name, rules in sorted(shared_config.users_in(cut.config).items()):
        words = read_user(name.encode(), rules).shown().decode("utf-8", "surrogateescape").split()
        print(line_for("user", [name, *words]))
    for remark in moment.remarks():
        complain(remark)
    return EXIT_PROBLEM if moment.faults else EXIT_OK
