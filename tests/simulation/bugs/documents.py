"""One bug for each rule of freeing the cells of JSON documents (see `json.orphans` and `json.documents`)."""

from __future__ import annotations

from respkv.datatypes.json import documents, orphans, tree
from respkv.datatypes.json.cells import LINK, ROOT, link_value, links_in, position_in, target_of
from respkv.datatypes.json.documents import Document
from respkv.simulation.features import Feature
from tests.simulation.bug import Patch, bug

NEEDED = {Feature.DOCUMENTS, Feature.REGIONS}


@bug("early cells of a document collected", features=NEEDED)
def early_cells_collected() -> list[Patch]:
    """Rule 1: a change of a member takes the cells for dead whose container has not arrived."""
    dead_names = orphans.dead_names

    class SeesAll:
        def has_seen(self, version: bytes) -> bool:
            return True

    def without_early(cells, seen, *, root):
        return dead_names(cells, seen if root is None else SeesAll(), root=root)

    return [(orphans, "dead_names", without_early)]


@bug("deleted document takes early cells", features=NEEDED)
def deleted_document_takes_early_cells() -> list[Patch]:
    """Rule 2: DEL and JSON.SET at the root remove all cells that their leader has."""
    dead_names = orphans.dead_names

    def all_without_root(cells, seen, *, root):
        return list(cells) if root is None else dead_names(cells, seen, root=root)

    return [(orphans, "dead_names", all_without_root)]


@bug("losing value of a document collected", features=NEEDED)
def losing_value_collected() -> list[Patch]:
    """Rule 3: only the latest of concurrent links keeps its cells."""
    return [(orphans, "texts_kept_by", lambda cell: [target_of(link) for link in links_in(cell)[-1:]])]


@bug("trim writes the link", features=NEEDED)
def trim_writes_the_link() -> list[Patch]:
    """Rule 4: a trim brings back a value that another leader has deleted."""
    trim = Document.trim

    def with_link(self, contents, shown, text):
        container, slot = shown._homes[text.id]
        link = link_value(text.id, rank=text.rank, scalar=b"")
        trim(self, contents, shown, text)
        if container is shown.top:
            self._root().put(ROOT, link)
        else:
            contents.put(container.id + LINK + slot, link)

    return [(Document, "trim", with_link)]


@bug("blank is not masked", features=NEEDED)
def blank_is_not_masked() -> list[Patch]:
    """Rule 5: a deletion relies on the blank in its own body, although another leader's trim may win."""
    must_mask = documents.must_mask

    def unless_blank(container, slot):
        return must_mask(container, slot) and not tree._is_blank(container, position_in(slot))

    return [(documents, "must_mask", unless_blank)]
