"""FT.TAGVALS: lists the distinct tags of a field on one node, and joins the lists of several nodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np

from respkv.errors import ClientError
from respkv.search.definitions import Field
from respkv.search.effort import Effort, Sliced
from respkv.search.segments import View

TAGS_MAX = 100_000
TAGS_BYTES_MAX: Final = 16 << 20


class _Tags:
    """A set of tags with a limit."""

    def __init__(self) -> None:
        self.found: set[bytes] = set()
        self._size = 0

    def add(self, tag: bytes) -> None:
        if tag not in self.found:
            self.found.add(tag)
            self._size += len(tag)
            if len(self.found) > TAGS_MAX or self._size > TAGS_BYTES_MAX:
                limits = f"{TAGS_MAX} tags and {TAGS_BYTES_MAX} bytes"
                raise ClientError(f"FT.TAGVALS is limited to {limits}. Use FT.AGGREGATE with a cursor")


def tags_in(views: list[View], field: Field) -> Sliced[list[bytes]]:
    """Return the tags of the visible rows. The postings also have those of dead rows and of other partitions."""
    tags, effort = _Tags(), Effort()
    for view in views:
        if not view.is_wanted:
            continue
        postings, is_visible = (
            view.segment.tags[field].postings,
            view.mask_of(view.visible(np.arange(view.count))).tolist(),
        )
        for tag in list(postings.lists):
            cost_ns = 500
            if tag not in tags.found:
                for row in postings.iterate(tag):
                    cost_ns += 100
                    if row < view.count and is_visible[row]:
                        tags.add(tag)
                        break
            if effort.spend(cost_ns):
                yield
        if effort.spend(20_000 + 30 * view.count):
            yield
    return list(tags.found)


def join_tags(answers: Iterable[list[bytes]]) -> Sliced[list[bytes]]:
    """Return the tags of all answers in order, without duplicates."""
    tags, effort = _Tags(), Effort()
    for answer in answers:
        for tag in answer:
            tags.add(tag)
            if effort.spend(300):
                yield
    return sorted(tags.found)
