"""Deletes from an archive what is older than `archive-retention`.

Rule 1: Ages come from the clock of the storage. A node with a wrong clock must not delete the archives of the others.
Rule 2: The index stops naming an object before that is deleted.
Rule 3: A node keeps its newest base, and never touches the archive of another cluster.
"""

from __future__ import annotations

from msgspec.structs import replace

from respkv.archive import layout
from respkv.archive.chains import chains_of
from respkv.archive.layout import BASE, DIGEST, INDEX, LOG, Base, Index, LaterFormatError, parse_piece_name
from respkv.archive.shipping import Shipper
from respkv.archive.storage import Storage
from respkv.errors import DamageError


def delete_old(shipper: Shipper, *, is_base_begun: bool) -> None:
    """Shorten the node's own chain, and delete those that have ended long ago.

    After a base has failed, its chunks stay for the next try. No other thread may add one meanwhile.
    """
    storage, chain, retention_s = shipper.storage, shipper.chain, shipper.index.retention_s
    pieces = {name: each for each in storage.objects(f"{chain}/{LOG}") if (name := parse_piece_name(each.name))}
    if not pieces:
        return
    now_s = max(each.modified_s for each in pieces.values())
    old_end = max([name.end for name, each in pieces.items() if each.modified_s <= now_s - retention_s], default=0)
    if not shipper.index.bases:
        storage.delete([f"{chain}/{LOG}/{name}" for name in pieces if name.end <= old_end])
        return
    first = [shipper.index.bases[0], *(base for base in shipper.index.bases if base.position < old_end)][-1]
    named = {chunk for base in shipper.index.bases for chunk in base.chunks()}
    if first is not shipper.index.bases[0]:
        shipper.change_index(lambda index: _beginning_with(first, index))
    # The piece that ends at the base tells how far its copy of the log reaches.
    storage.delete([f"{chain}/{LOG}/{name}" for name in pieces if name.end < first.position])
    needed = {chunk for base in shipper.index.bases for chunk in base.chunks()}
    stored = [each.name for each in storage.objects(f"{chain}/{BASE}") if DIGEST.fullmatch(each.name)]
    unneeded = (named if is_base_begun else set(stored)) - needed
    storage.delete([f"{chain}/{BASE}/{name}" for name in sorted(unneeded)])
    for other in chains_of(storage, shipper.progress.place.cluster):
        if other != chain:
            _delete_if_ended(storage, other, now_s=now_s, retention_s=retention_s)


def _beginning_with(first: Base, index: Index) -> Index:
    stamp = first.clocks.stamp
    outdated = sum(each.clocks.stamp <= stamp for each in index.standings) - 1
    return replace(
        index,
        bases=index.bases[index.bases.index(first) :],
        standings=index.standings[max(outdated, 0) :],
        flushes=[flush for flush in index.flushes if flush.stamp > stamp],
    )


def _delete_if_ended(storage: Storage, chain: str, *, now_s: float, retention_s: int) -> None:
    """Delete a chain whose last object is older than the retention of both nodes."""
    name = f"{chain}/{INDEX}"
    try:
        index = layout.unpack(name, storage.get(name), Index)
    except LaterFormatError:
        return
    except DamageError:
        # Nothing can be restored from such a chain, and each restore would name it for ever.
        index = Index(retention_s)
    limit_s = now_s - max(retention_s, index.retention_s)
    own = storage.objects(chain)
    is_index_old = all(each.modified_s < limit_s for each in own)
    # A running node replaces its index with each base, so most chains need not be listed.
    if index.bases and not is_index_old:
        return
    objects = {
        f"{chain}/{part}/{each.name}": each for part in (BASE, LOG) for each in storage.objects(f"{chain}/{part}")
    }
    if all(each.modified_s < limit_s for each in objects.values()) and (objects or (own and is_index_old)):
        storage.put(name, layout.pack(Index(index.retention_s)))
        storage.delete(list(objects))
        storage.delete([name])
        storage.end_chain(chain)
