"""Patterns, compared with a plain recursive version of Redis's `stringmatchlen`."""

from __future__ import annotations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from respkv.errors import ClientError
from respkv.resp.glob import PATTERN_BYTES_MAX, PATTERNS_KEPT, _segments, matches, matches_all_behind


def class_allows(pattern: bytes, byte: int) -> tuple[bool, bytes]:
    """Return whether the class that starts `pattern`, without its `[`, allows the byte, and the rest of the pattern."""
    inverted = pattern.startswith(b"^")
    pattern = pattern.removeprefix(b"^")
    found = False
    while pattern and pattern[0] != ord("]"):
        if pattern[0] == ord("\\") and len(pattern) >= 2:
            found |= pattern[1] == byte
            pattern = pattern[2:]
        elif len(pattern) >= 3 and pattern[1] == ord("-"):
            found |= min(pattern[0], pattern[2]) <= byte <= max(pattern[0], pattern[2])
            pattern = pattern[3:]
        else:
            found |= pattern[0] == byte
            pattern = pattern[1:]
    return found != inverted, pattern[1:]


def reference(pattern: bytes, text: bytes) -> bool:
    """Try all possibilities, in exponential time."""
    if not pattern:
        return not text
    if pattern[0] == ord("*"):
        return any(reference(pattern[1:], text[start:]) for start in range(len(text) + 1))
    if not text:
        return False
    if pattern[0] == ord("?"):
        return reference(pattern[1:], text[1:])
    if pattern[0] == ord("["):
        allowed, behind = class_allows(pattern[1:], text[0])
        return allowed and reference(behind, text[1:])
    if pattern[0] == ord("\\") and len(pattern) >= 2:
        pattern = pattern[1:]
    return pattern[0] == text[0] and reference(pattern[1:], text[1:])


@pytest.mark.parametrize(
    ("pattern", "text", "expected"),
    [
        (b"*", b"anything", True),
        (b"*", b"", True),
        (b"**", b"", False),
        (b"", b"", True),
        (b"", b"a", False),
        (b"user:*", b"user:1", True),
        (b"user:*", b"user:", True),
        (b"user:*", b"users:1", False),
        (b"h?llo", b"hello", True),
        (b"h?llo", b"hllo", False),
        (b"h[ae]llo", b"hallo", True),
        (b"h[^e]llo", b"hello", False),
        (b"h[a-b]llo", b"hcllo", False),
        (b"[b-a]", b"a", True),
        (b"[]", b"a", False),
        (b"[^]", b"a", True),
        (b"[abc", b"c", True),
        (b"[a-", b"-", True),
        (b"[\\]]", b"]", True),
        (b"\\*", b"*", True),
        (b"\\*", b"a", False),
        (b"a\\", b"a\\", True),
        (b"*ab*ab", b"xabab", True),
        (b"*ab*ab", b"xab", False),
        (b"a*a", b"a", False),
        (b"*a*a*", b"a", False),
        (b"*a*[a]*", b"a", False),
        (b"*a*a*", b"aa", True),
        (b"*\xff*", b"\0\xff\0", True),
        (b"key.+(x)|$", b"key.+(x)|$", True),
        (b"h*", b"HELLO", False),
    ],
)
def test_pattern(pattern: bytes, text: bytes, *, expected: bool) -> None:
    assert matches(pattern, text) is expected


@given(
    st.text(alphabet="**?[]^-\\abc", max_size=10).map(str.encode),
    st.text(alphabet="abc-]^\\", min_size=1, max_size=7).map(str.encode),
)
@example(b"*[ab]*[bc]", b"cacb")
def test_equal_to_the_reference(pattern: bytes, text: bytes) -> None:
    assert matches(pattern, text) is reference(pattern, text)


@given(st.text(alphabet="**?[]^\\ab", max_size=6).map(str.encode), st.text(alphabet="ab*", max_size=3).map(str.encode))
@example(b"a\\*", b"a*")
@example(b"[a*", b"a")
@example(b"**", b"")
def test_a_pattern_matches_all_behind_a_prefix_if_no_ending_breaks_it(pattern: bytes, prefix: bytes) -> None:
    if matches_all_behind(pattern, prefix):
        assert all(reference(pattern, prefix + ending) for ending in (b"", b"a", b"*", b"zzzzzzz"))


def test_hostile_patterns_take_little_time() -> None:
    assert not matches(b"*a" * 2000 + b"*b", b"a" * 10_000)
    assert not matches(b"*[ab]" * 800 + b"*c", b"a" * 10_000)
    assert not matches(b"*" + b"[ab]" * 1000 + b"c*", b"a" * 10_000)
    assert matches(b"[^a]" * 1000 + b"*", b"b" * 1001)
    assert not matches(b"*" * PATTERN_BYTES_MAX, b"")
    with pytest.raises(ClientError, match="longer than"):
        matches(b"a" * (PATTERN_BYTES_MAX + 1), b"a")


def test_the_patterns_of_many_subscribers_are_not_read_again_for_each_message() -> None:
    _segments.cache_clear()
    for _ in range(2):
        for number in range(PATTERNS_KEPT):
            matches(b"user:%d:*" % number, b"user:1:news")
    assert _segments.cache_info().misses == PATTERNS_KEPT
