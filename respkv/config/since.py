"""Lines for some releases only, so that nodes of several releases can share one configuration file.

`#!since 0.9.0 NAME VALUE` counts from that release on. Releases before 0.9.0 take every such line for a comment.
"""

from __future__ import annotations

import re
from typing import Final

from respkv import __version__

MARK: Final = "#!since"
_CONDITION: Final = re.compile(rf"\s*{MARK}[ \t]+([0-9]{{1,9}}(?:\.[0-9]{{1,9}}){{2}})[ \t]+")


def condition_of(line: str) -> str:
    """Return the mark and the release at the start of a line, with their blanks, or an empty string."""
    found = _CONDITION.match(line)
    return found[0] if found else ""


def later_release(line: str) -> str:
    """Return the release that a line needs, if it is later than this one. Otherwise return an empty string."""
    found = _CONDITION.match(line)
    return found[1] if found and release_numbers(found[1]) > release_numbers(__version__) else ""


def in_this_release(line: str) -> str:
    """Return a line without its condition, or an empty string if it needs a later release."""
    return "" if later_release(line) else line.removeprefix(condition_of(line))


def release_numbers(release: str) -> list[int]:
    """Return the key by which releases are ordered. As text, 0.10.0 would come before 0.9.0."""
    return [int(digits) for digits in re.findall("[0-9]+", release)]
