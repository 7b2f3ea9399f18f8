"""Reads the transcripts of commands in `tests/commands/data`."""

from __future__ import annotations

from pathlib import Path

from respkv.config.quoting import split_words
from tests.support.stock import Command

DATA = Path(__file__).parents[1] / "commands" / "data"


def sections_of(name: str) -> list[list[Command]]:
    """The commands of each connection of a transcript."""
    sections: list[list[Command]] = [[]]
    for line in (DATA / f"{name}.txt").read_text().splitlines():
        words = split_words(line.encode())
        assert words is not None, line
        if not words:
            sections.append([])
        elif not line.startswith("#"):
            sections[-1].append(words)
    return sections
