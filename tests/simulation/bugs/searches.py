"""Bugs in the protocol of a query."""

from __future__ import annotations

from respkv.commands.search import aggregations
from respkv.search.cluster import coverage
from respkv.search.cluster.indexes import Indexes
from respkv.search.cluster.queries import _Checks
from respkv.search.cluster.questions import pack_partitions, unpack_partitions
from respkv.search.cluster.server import IndexServer
from respkv.simulation.features import Feature
from tests.simulation.bug import Patch, bug


def _at_once(*_, **__):
    yield from ()


@bug("lagging replica is asked", features={Feature.INDEXES})
def lagging_replica_is_asked() -> list[Patch]:
    """The last live replica is asked in place of the leader, and answers with what it has."""

    def choose(table, partitions, *, behind, refused):
        shares = {}
        for partition in partitions:
            last = [node for node in table.primaries(partition) if node in table.usable and node not in refused][-1:]
            for node in last or usual(table, [partition], behind=behind, refused=refused):
                shares.setdefault(node, []).append(partition)
        return {node: pack_partitions(share) for node, share in shares.items()}

    usual = coverage.choose
    return [(coverage, "choose", choose), (IndexServer, "_wait_for_peers", _at_once)]


@bug("partition is counted twice", features={Feature.INDEXES, Feature.DISTRIBUTED})
def partition_is_counted_twice() -> list[Patch]:
    """A node that is asked in place of another one also answers for the partitions that it leads."""
    usual = coverage.choose

    def choose(table, partitions, *, behind, refused):
        shares = usual(table, partitions, behind=behind, refused=refused)
        led = {node: [each for each in range(table.ring.size) if table.first_live[each] == node] for node in shares}
        return {
            node: pack_partitions([*unpack_partitions(shares[node]), *led[node] * bool(refused)]) for node in shares
        }

    return [(coverage, "choose", choose)]


@bug("partition is not counted", features={Feature.INDEXES, Feature.DISTRIBUTED})
def partition_is_not_counted() -> list[Patch]:
    """A partition is left out if its leader refuses or fails."""
    usual = coverage.choose

    def choose(table, partitions, *, behind, refused):
        live = [each for each in partitions if not table.usable.isdisjoint(table.primaries(each))]
        return usual(table, [each for each in live if table.first_live[each] not in refused], behind=behind, refused=())

    return [(coverage, "choose", choose)]


@bug("page is not checked", features={Feature.INDEXES})
def page_is_not_checked() -> list[Patch]:
    """A hit stays in the page although its newer document no longer matches."""
    take = _Checks._take

    def keep_all(self, hits, answers):
        yield from take(self, hits, answers)
        for hit in hits:
            if self.sources.get(hit.key) is not None:
                self._hits[hit.key] = hit

    return [(_Checks, "_take", keep_all)]


@bug("query does not wait for its index", features={Feature.INDEXES})
def query_does_not_wait_for_its_index() -> list[Patch]:
    """A node answers before its index has read the keys that have changed, or whose fields have expired."""
    return [(IndexServer, "_wait_for_index", _at_once)]


@bug("altered index is not built", features={Feature.INDEXES})
def altered_index_is_not_built() -> list[Patch]:
    """After FT.ALTER, the wider index answers at once, and has only the documents that are written from then on."""
    choose_former = Indexes._choose_former

    def skip_build(self, place, replaced):
        choose_former(self, place, replaced)
        if (former := self._former.pop(place, None)) is not None:
            former.wider.is_built = True

    return [(Indexes, "_choose_former", skip_build)]


@bug("cursor repeats a page", features={Feature.INDEXES})
def cursor_repeats_a_page() -> list[Patch]:
    """The state of a cursor is saved with the position at which its first page began."""
    advanced = aggregations._advanced

    def stay_once(request, cursor, progress):
        return advanced(request, cursor, progress if cursor.version or progress.is_done else cursor.progress)

    return [(aggregations, "_advanced", stay_once)]
