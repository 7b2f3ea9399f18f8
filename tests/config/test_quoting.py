"""Words and quotes on a line, with the results of redis-server 7.0.15."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from respkv.config.quoting import printable, split_words


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"", []),
        (b" \t\v\f\r", []),
        (b"  set  k\tv ", [b"set", b"k", b"v"]),
        (rb'"a\x41\n\r\t\b\a\q\""', [b'aA\n\r\t\b\aq"']),
        (rb'"\xZZ\x4"', [b"xZZx4"]),
        (rb"'b\'c\n'", [rb"b'c\n"]),
        (rb"a\n \x41", [rb"a\n", rb"\x41"]),
        (b"x'y' z\"w\"", [b"xy", b"zw"]),
        (b"'' \"\" a", [b"", b"", b"a"]),
        # These bytes are skipped between words, but do not end a word.
        (b"a\vb \v c\f", [b"a\vb", b"c\f"]),
        (b'"a"\vb', [b"a", b"b"]),
        (b"'a", None),
        (b'"a', None),
        (b'"a\\', None),
        (b'"a"b', None),
        (b"'a'b", None),
        (b"a\"b\"'c'", None),
    ],
)
def test_words(line: bytes, words: list[bytes] | None) -> None:
    assert split_words(line) == words


@given(st.lists(st.binary()))
def test_quoting_is_reversible(words: list[bytes]) -> None:
    quoted = [b'"%b"' % b"".join(b"\\x%02x" % byte for byte in word) for word in words]
    assert split_words(b" ".join(quoted)) == words


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("café 東京 [red] \\n", "café 東京 [red] \\n"),
        (b"\x1b]0;title\x07\r\n\x7f\x00", r"\x1b]0;title\a\r\n\x7f\x00"),
        (b"caf\xc3\xa9 \x9b2J \xff", r"café \x9b2J \xff"),
        ("\x9b2J \u202e \u2028 \ud800", r"\xc2\x9b2J \xe2\x80\xae \xe2\x80\xa8 \xed\xa0\x80"),
    ],
)
def test_printable_escapes_what_a_terminal_would_obey(text: str | bytes, shown: str) -> None:
    assert printable(text) == printable(shown) == shown


@given(st.binary().filter(lambda name: b"\\" not in name and b'"' not in name))
def test_printable_name_can_be_typed_into_redis_cli(name: bytes) -> None:
    assert printable(name).isprintable()
    assert split_words(f'"{printable(name)}"'.encode()) == [name]
