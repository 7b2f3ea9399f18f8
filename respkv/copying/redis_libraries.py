"""Reads the function libraries of a source, and keeps those of the cluster equal to them.

Rule: No library is deleted while the cluster refuses the code of another, which may be its replacement.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from respkv.client.connection import pairs_of, refusal_of
from respkv.client.redis_node import RedisNode, is_unknown
from respkv.copying.export_writer import writer_for
from respkv.copying.reporter import Reporter
from respkv.copying.tally import Tally

_NAME: Final = re.compile(rb"#!.*?\bname=[\"']?(\w+)", re.IGNORECASE)
_FUNCTION_EXISTS: Final = "already exists"
"""A server gives this error only for a library that it has compiled."""


class Libraries:
    """Keeps the cluster's copies of the source's libraries up to date. Its other libraries are deleted on request."""

    def __init__(self, cluster: RedisNode, reporter: Reporter) -> None:
        self._cluster, self._reporter = cluster, reporter
        self._names: set[bytes] = set()
        self.surplus: list[bytes] = []
        """The names of the libraries that only the cluster had at the last copy."""

    def copy(self, nodes: list[RedisNode], tally: Tally, *, may_delete: Callable[[bytes], bool]) -> list[bytes]:
        """Load the libraries that differ, and delete those that the source no longer has. Return the names of both.

        `may_delete` decides about each library that only the cluster has.
        """
        failed_count, sources = tally.failed_count, libraries_of(nodes, tally)
        self.surplus = []
        if tally.failed_count > failed_count:
            return []
        theirs = {_name_of(source): source for source in sources}
        for name in {_name_of(source) for source in sources if theirs[_name_of(source)] != source}:
            tally.fail(b"the function library " + name, "the masters of the source have different ones of this name")
        held = self._held(tally, is_optional=not theirs)
        ours = {name for libraries in held for name in libraries}
        if tally.failed_count > failed_count:
            return []
        self._names = (self._names & ours) | theirs.keys()
        self.surplus = sorted(ours - self._names)
        differing = {name: text for name, text in theirs.items() if any(each.get(name) != text for each in held)}
        changed, is_refused = [], False
        for name, text in differing.items():
            trial = Tally("copied")
            if self._write(text, trial):
                changed.append(name)
            else:
                is_refused |= not trial.has_reason(_FUNCTION_EXISTS)
        if not is_refused:
            unwanted = [*sorted(self._names - theirs.keys()), *filter(may_delete, self.surplus)]
            changed += [name for name in unwanted if self._delete(name, tally)]
        # A function that has moved to another library can be loaded once the old library is deleted or replaced.
        return changed + [name for name, text in differing.items() if name not in changed and self._write(text, tally)]

    def _write(self, source: bytes, tally: Tally) -> bool:
        return writer_for(self._cluster, tally, self._reporter).write_library(source)

    def _held(self, tally: Tally, *, is_optional: bool = False) -> list[dict[bytes, bytes]]:
        """Return the libraries of each master that is written to, by name."""
        side = self._cluster.called
        return [
            {_name_of(text): text for text in libraries_of([part], tally, side=side, is_optional=is_optional)}
            for part in self._cluster.parts()
        ]

    def conflicts(self, nodes: list[RedisNode]) -> list[bytes]:
        """Return the names of the libraries that a copy would overwrite with other code."""
        tally = Tally("read")
        theirs = {_name_of(text): text for text in libraries_of(nodes, tally)}
        return sorted(
            {name for each in self._held(tally) for name, text in each.items() if theirs.get(name, text) != text}
        )

    def _delete(self, name: bytes, tally: Tally) -> bool:
        (reply,) = self._cluster.ask([b"FUNCTION", b"DELETE", name])
        if isinstance(reply, Exception):
            tally.fail(
                b"the deletion of the function library " + name, f"{self._cluster.called} answered: {refusal_of(reply)}"
            )
        return not isinstance(reply, Exception)


def _name_of(source: bytes) -> bytes:
    found = _NAME.match(source)
    return found[1] if found else source


def libraries_of(
    nodes: list[RedisNode], tally: Tally, *, side: str = "the source", is_optional: bool = False
) -> list[bytes]:
    """Return the sources of the function libraries, which Redis has had since 7.0.

    Each master has its own, usually the same ones. With `is_optional`, a server that refuses to list them is a failure
    only if INFO counts some.
    """
    sources: dict[bytes, None] = {}
    for node in nodes:
        (libraries,) = node.ask([b"FUNCTION", b"LIST", b"WITHCODE"])
        if not isinstance(libraries, Exception):
            sources |= {dict(zip(each[::2], each[1::2], strict=True))[b"library_code"]: None for each in libraries}
        elif _libraries_count(node) not in ({"0", None} if is_optional or is_unknown(libraries) else {"0"}):
            advice = "The user needs +function|list; --match '*' copies only the keys"
            tally.fail(b"function libraries", f"{side} answered: {refusal_of(libraries)}. {advice}")
            break
    return list(sources)


def _libraries_count(node: RedisNode) -> str | None:
    """Return `number_of_libraries` from INFO, or None. It reveals libraries if FUNCTION was renamed."""
    (info,) = node.ask([b"INFO", b"memory"])
    return pairs_of(info).get("number_of_libraries") if isinstance(info, bytes) else None
