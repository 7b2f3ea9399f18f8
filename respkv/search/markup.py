"""Parses HIGHLIGHT and SUMMARIZE, and decides to which values of a reply they apply."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from respkv.errors import ClientError
from respkv.search.arguments import Arguments, quoted
from respkv.search.definitions import FIELDS_MAX, TEXT, Definition, Field
from respkv.search.documents import Loaded

TAG_BYTES_MAX: Final = 1024
"""The limit on each tag, and on the separator."""
FRAGMENTS_MAX: Final = 1024


@dataclass(frozen=True, slots=True)
class Style:
    """How one text is shown."""

    fields: tuple[Field, ...]
    """The TEXT fields that index this text."""
    tags: tuple[bytes, bytes] | None
    summary: Summary | None


@dataclass(slots=True)
class Summary:
    """The options of SUMMARIZE."""

    fragments: int = 3
    words: int = 20
    separator: bytes = b"... "


@dataclass(slots=True)
class Markup:
    """The options HIGHLIGHT and SUMMARIZE of one search, by field. Each may be given several times."""

    tags: dict[Field, tuple[bytes, bytes]] = field(default_factory=dict)
    summaries: dict[Field, Summary] = field(default_factory=dict)

    def take(self, option: bytes, arguments: Arguments, definition: Definition) -> None:
        """Parse what follows HIGHLIGHT or SUMMARIZE."""
        if not definition.allows_highlights:
            cause = "NOHL" if definition.has_offsets else "NOOFFSETS"
            raise ClientError(f"Cannot use {option.decode()}, because the index was created with {cause}")
        fields: list[Field] = []
        tags, summary, is_summary = (b"<b>", b"</b>"), Summary(), option == b"SUMMARIZE"
        expected = {b"FIELDS", b"FRAGS", b"LEN", b"SEPARATOR"} if is_summary else {b"FIELDS", b"TAGS"}
        while (word := arguments.peek()) in expected:
            expected.remove(word)
            arguments.position += 1
            if word == b"FIELDS":
                fields = [_field_named(definition, name) for name in arguments.counted("FIELDS", most=FIELDS_MAX)]
            elif word == b"TAGS":
                tags = _short_word(arguments, "TAGS"), _short_word(arguments, "TAGS")
            elif word == b"FRAGS":
                summary.fragments = arguments.integer("FRAGS", least=1, most=FRAGMENTS_MAX)
            elif word == b"LEN":
                summary.words = arguments.integer("LEN", least=1, most=2**31 - 1)
            else:
                summary.separator = _short_word(arguments, "SEPARATOR")
        if is_summary:
            self.summaries |= dict.fromkeys(fields or definition.fields, summary)
        else:
            self.tags |= dict.fromkeys(fields or definition.fields, tags)

    def styles(self, definition: Definition, returned: list[Loaded] | None) -> dict[bytes, Style]:
        """Return the style of each text that changes, by its name in the reply."""
        if not self.tags and not self.summaries:
            return {}
        if returned is None and definition.is_json:
            raise ClientError("HIGHLIGHT and SUMMARIZE cannot change a whole JSON document. Name its texts in RETURN")
        by_source: dict[bytes, list[Field]] = {}
        for each in definition.fields:
            if each.kind == TEXT:
                by_source.setdefault(each.identifier, []).append(each)
        if returned is None:
            sources = {source: source for source in by_source}
        else:
            sources = {item.name: item.field.identifier if item.field else item.identifier for item in returned}
        styles = {}
        for name, source in sources.items():
            fields = by_source.get(source, [])
            tags = next((self.tags[each] for each in fields if each in self.tags), None)
            summary = next((self.summaries[each] for each in fields if each in self.summaries), None)
            if tags or summary:
                styles[name] = Style(tuple(fields), tags, summary)
        return styles


def _field_named(definition: Definition, name: bytes) -> Field:
    found = definition.by_name.get(name) or next((each for each in definition.fields if each.identifier == name), None)
    if found is None:
        raise ClientError(f"Property {quoted(name)} is not in schema")
    return found


def _short_word(arguments: Arguments, option: str) -> bytes:
    word = arguments.word(option)
    if len(word) > TAG_BYTES_MAX:
        raise ClientError(f"an argument of {option} is limited to {TAG_BYTES_MAX} bytes")
    return word
