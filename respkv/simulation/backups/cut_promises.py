"""What a cut promises about the keys of the usual workload.

A cut counts as a read of every key, through all regions at once. So the checks of reads in `promises`, `elements` and
`field_deadlines` apply: a cut has what was acknowledged before it, nothing that was deleted, flushed or expired by
then, and nothing that was refused or sent later.

Rule 1: these promises hold with any R and W, as long as `backup.coverage` says that enough nodes have a share.
Rule 2: scripts and transactions are whole if no node is missing. A repair can bring half of one to another node.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from respkv.backup.coverage import Coverage
from respkv.databases import database_of
from respkv.simulation.checks.promises import amount_of, is_done_before, is_excused, transfers
from respkv.simulation.cuts import Snapshot
from respkv.simulation.history import Request
from respkv.simulation.world import World

READS: Final = {
    **{bytes((family,)): b"GET %k" for family in b"rneoucaijd"},
    b"t": b"SMEMBERS %k",
    b"h": b"HKEYS %k",
    b"f": b"HKEYS %k",
    b"z": b"ZRANGE %k 0 -1",
    b"l": b"LRANGE %k 0 -1",
    b"x": b"XRANGE %k - +",
}
"""How the keys of each family are read (see `history`)."""


def is_fresh(world: World, snapshot: Snapshot) -> bool:
    """Return whether a cut must have the writes that were acknowledged before it.

    A missing node may have the only copy of a write that another node has lost, or that was made with a lower W.
    """
    scenario = world.scenario
    if not snapshot.cut.missing:
        return True
    is_steady = not (scenario.loses_data or world.wipes() or scenario.lost or scenario.rules or scenario.factors)
    return is_steady and snapshot.cut.coverage == Coverage.WHOLE


def keeps_scripts_whole(world: World, snapshot: Snapshot, request: Request) -> bool:
    """Return whether a cut must have all writes of a script or transaction, or none."""
    scenario = world.scenario
    if database_of(request.prefix) == scenario.linearizable:
        return True
    has_lost = scenario.loses_power or scenario.lost or world.wipes()
    is_flushed = any(flush.invoked <= snapshot.ended for flush in world.history.flushes(request.prefix))
    return not snapshot.cut.missing and not has_lost and not is_flushed


def note_reads(world: World, snapshot: Snapshot) -> None:
    """Add a cut to the history as reads: one for each key that clients have used."""
    history, reads = world.history, dict[tuple[bytes, bytes], list[bytes]]()
    for request in history.requests:
        name, key, *_ = [*request.words, b"", b""]
        if key[:1] == b"m" and name in {b"HINCRBY", b"ZINCRBY"}:
            reads[request.prefix, key] = [b"HGET" if name == b"HINCRBY" else b"ZSCORE", key, b"n"]
        elif key[:1] in READS and key[1:].isdigit():
            pattern = READS[b"t" if world.scenario.is_expiring_set(key) else key[:1]]
            reads[request.prefix, key] = pattern.replace(b"%k", key).split()
    for (prefix, _), words in reads.items():
        history.cut_reads.append(
            snapshot.read(words, database=database_of(prefix), prefix=prefix, is_fresh=is_fresh(world, snapshot))
        )


def check_counters(world: World) -> Iterator[str]:
    """Check that a cut has counted the increments that were acknowledged before it, and none that were sent later."""
    for key, additions in [*world.history.additions(b"c"), *world.history.additions(b"m")]:
        for read in world.history.cut_reads:
            if read.stored(read.words[1]) != key:
                continue
            assert isinstance(read.reply, bytes | None), read
            sent = [each for each in additions.done + additions.maybe if each.invoked <= read.replied]
            lasting = [
                each
                for each in additions.done
                if is_done_before(each, read) and not is_excused(world, each, by=read.replied)
            ]
            least = 0 if world.scenario.keeps_all_siblings else sum(map(amount_of, lasting))
            if not least <= int(read.reply or 0) <= (most := sum(map(amount_of, sent))):
                yield f"{key!r} was between {least} and {most}: {read}"


def check_transfers(world: World, snapshot: Snapshot) -> Iterator[str]:
    """Check that the sum of each pair of accounts is 0."""
    pairs = {(request.prefix, *accounts): request for request, accounts, _ in transfers(world)}
    for (prefix, *accounts), request in () if world.scenario.keeps_all_siblings else pairs.items():
        found = snapshot.reply_to([b"MGET", *accounts], database=database_of(prefix))
        assert isinstance(found, list)
        if sum(int(each or 0) for each in found) and keeps_scripts_whole(world, snapshot, request):
            yield f"{snapshot} has half of a transfer: {accounts} are {found} in database {database_of(prefix)}"
