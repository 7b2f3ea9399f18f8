"""Earlier releases and formats stand only in docs/upgrading.md, its reference and the changelog.

Other pages describe this release.
"""

from __future__ import annotations

import re

import pytest

from respkv import __version__
from respkv.formats import FORMATS
from tools.generate_readme import README, ROOT

UPGRADING = ROOT / "docs/upgrading.md"
REFERENCE = ROOT / "docs/reference/upgrading.md"
RELEASES = sorted({each.release for each in FORMATS.values()} - {__version__})
COMMITS = re.findall(r"^\| \d+ \| [\d.]+ \| ([0-9a-f]{8}) \|", REFERENCE.read_text(), re.MULTILINE)
EARLIER = re.compile(
    rf"(?<![\d.])(?:{'|'.join(map(re.escape, RELEASES + COMMITS))})(?!\.?\d)"
    r"|\bformats?\W+(?:\([\w./]*upgrading[^)]*\)\W+)?(?:before\W+)?\d+\b",
    re.IGNORECASE,
)
STATUS_LINE = re.compile(rf"^Cluster .* format {max(FORMATS)}$", re.MULTILINE)
"""`respkv status` prints the format in use."""


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ("A leader that runs respkv 0.1.0.", True),
        ("nodes of 0f2420d2", True),
        ("This needs [format\n7](upgrading.md)", True),
        ("a [format](upgrading.md#formats) before 6", True),
        ("a [format](reference/upgrading.md#formats) before 6", True),
        ("bind 10.0.1.0 10.1.0.1", False),
        ("the format of Redis 7", False),
    ],
)
def test_what_counts_as_a_mention(text: str, *, is_found: bool) -> None:
    assert bool(EARLIER.search(text)) == is_found


@pytest.mark.slow
def test_no_other_page_for_users_names_an_earlier_release_or_a_format() -> None:
    pages = sorted({README, *ROOT.glob("docs/*.md"), *ROOT.glob("docs/reference/*.md")} - {UPGRADING, REFERENCE})
    found = [(str(page), words) for page in pages for words in EARLIER.findall(STATUS_LINE.sub("", page.read_text()))]
    assert found == [], "move it to docs/reference/upgrading.md"
