"""Parses FT.CREATE.

The result is a `Definition`: which keys the index covers, and the type and options of each field.

Rule: This file imports neither numpy nor the stemmer. Every node parses definitions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from respkv.datatypes.json.paths import Path, parse_path
from respkv.errors import ClientError, as_text
from respkv.search.arguments import Arguments, quoted, unsupported

TAG: Final = "TAG"
NUMERIC: Final = "NUMERIC"
TEXT: Final = "TEXT"
VECTOR: Final = "VECTOR"
GEO: Final = "GEO"

ENGLISH: Final = "english"
LANGUAGES: Final = frozenset(
    b"arabic armenian basque catalan danish dutch english finnish french german greek hindi hungarian indonesian irish "
    b"italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish "
    b"yiddish".split()
)
"""The languages for which both Redis and PyStemmer have a stemmer."""

APPROXIMATE: Final = b"APPROXIMATEVECTORS"
EXACT: Final = b"EXACTVECTORS"
SKIP_SCAN: Final = b"SKIPINITIALSCAN"
START: Final = b"_STARTSTAMP"
"""An option that respkv adds to a definition with SKIPINITIALSCAN. See `initial_scan`."""

FIELDS_MAX: Final = 256
DIMENSIONS_MAX: Final = 32_768
DEFINITION_BYTES_MAX: Final = 16 * 1024
NAME_BYTES_MAX: Final = 256
NUMBER_BYTES: Final = {"FLOAT32": 4, "FLOAT64": 8, "FLOAT16": 2, "BFLOAT16": 2, "INT8": 1, "UINT8": 1}
"""The types of the numbers in a vector."""
STOP_WORDS: Final = frozenset(
    b"a an and are as at be but by for if in into is it no not of on or such that the their then there these they "
    b"this to was will with".split()
)

_INDEX_OPTIONS_LEFT_OUT: Final = frozenset(
    b"FILTER LANGUAGE_FIELD SCORE_FIELD PAYLOAD_FIELD TEMPORARY NOFIELDS INDEXALL".split()
)
_INDEX_FLAGS: Final = frozenset([b"NOHL", b"NOOFFSETS", b"NOFREQS", b"MAXTEXTFIELDS", SKIP_SCAN, APPROXIMATE])
_FLAGS: Final = {
    TAG: frozenset(b"CASESENSITIVE WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING SORTABLE UNF NOINDEX".split()),
    TEXT: frozenset(b"NOSTEM WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING SORTABLE UNF NOINDEX".split()),
    NUMERIC: frozenset(b"INDEXMISSING SORTABLE UNF NOINDEX".split()),
    GEO: frozenset(b"INDEXMISSING SORTABLE UNF NOINDEX".split()),
    VECTOR: frozenset([b"INDEXMISSING"]),
}
_OPTIONS_WITH_VALUES: Final = frozenset([(TAG, b"SEPARATOR"), (TEXT, b"WEIGHT"), (TEXT, b"PHONETIC")])
_TUNING: Final = {
    b"FLAT": (b"INITIAL_CAP", b"BLOCK_SIZE"),
    b"HNSW": (b"INITIAL_CAP", b"BLOCK_SIZE", b"M", b"EF_CONSTRUCTION", b"EF_RUNTIME", b"EPSILON"),
    b"SVS-VAMANA": tuple(
        b"GRAPH_MAX_DEGREE CONSTRUCTION_WINDOW_SIZE SEARCH_WINDOW_SIZE EPSILON TRAINING_THRESHOLD REDUCE".split()
    ),
}
_COMPRESSIONS: Final = ("LVQ8", "LVQ4", "LVQ4X4", "LVQ4X8", "LEANVEC4X8", "LEANVEC8X8")


@dataclass(frozen=True, slots=True)
class Space:
    """The parameters of a vector field."""

    algorithm: str
    number_type: str
    dimensions: int
    metric: str
    tuning: dict[bytes, float]
    """Options such as M and EF_RUNTIME. Only those of `breadth` have an effect."""
    is_approximate: bool = False

    @property
    def breadth(self) -> float:
        """How many rows of a segment an approximate search has to measure at least."""
        return self.tuning.get(b"EF_RUNTIME", self.tuning.get(b"SEARCH_WINDOW_SIZE", 0.0))


@dataclass(frozen=True, slots=True, eq=False)
class Field:
    """One attribute of the schema."""

    position: int
    name: bytes
    identifier: bytes
    """The field of a hash, or the text of a path."""
    path: Path | None
    kind: str
    flags: frozenset[bytes]
    separator: bytes
    """The separator of tags. If it is empty, each value is a single tag."""
    weight: float
    space: Space | None

    @property
    def is_sorted_in_lower_case(self) -> bool:
        return b"SORTABLE" in self.flags and b"UNF" not in self.flags


@dataclass(frozen=True, slots=True, eq=False)
class Definition:
    """An index as FT.CREATE has described it."""

    name: bytes
    words: tuple[bytes, ...]
    is_json: bool
    prefixes: tuple[bytes, ...]
    score: float
    stop_words: frozenset[bytes]
    fields: tuple[Field, ...]
    by_name: dict[bytes, Field]
    language: str
    allows_highlights: bool
    has_offsets: bool
    """Whether phrases, SLOP and INORDER compare the positions of words."""
    has_frequencies: bool
    """Whether scores count how often a document has a word."""
    skips_scan: bool
    start_stamp: int | None
    """Documents whose last write is older are left out. See `initial_scan`."""

    @property
    def options_since_0_8_0(self) -> list[str]:
        """The options of this definition that release 0.7.0 cannot parse."""
        given = {"NOFREQS": not self.has_frequencies, "NOOFFSETS": not self.has_offsets}
        return [option for option, is_given in (given | {SKIP_SCAN.decode(): self.skips_scan}).items() if is_given]

    @property
    def is_approximate(self) -> bool:
        """Whether some vector field is. See `approximation`."""
        return any(field.space and field.space.is_approximate for field in self.fields)

    @property
    def needs_newer_format(self) -> bool:
        """Whether release 0.6.0 would refuse or misread the definition. See `formats.NEWER_INDEXES`."""
        if self.options_since_0_8_0:
            return True
        if self.is_approximate or any(field.space and field.space.algorithm == "SVS-VAMANA" for field in self.fields):
            return True
        if any((one.kind, after.identifier.upper()) in _OPTIONS_WITH_VALUES for one, after in pairwise(self.fields)):
            return True
        has_regex = any(field.path and field.path.has_regex for field in self.fields)
        return has_regex or self.language != ENGLISH or any(field.kind == GEO for field in self.fields)

    def covers(self, key: bytes) -> bool:
        """Return whether a key, as clients know it, has one of the prefixes."""
        return key.startswith(self.prefixes)


def parse_definition(name: bytes, words: Sequence[bytes]) -> Definition:
    """Parse the words of FT.CREATE that follow the name."""
    if len(name) > NAME_BYTES_MAX:
        raise ClientError(f"the name of an index is limited to {NAME_BYTES_MAX} bytes")
    if sum(map(len, words)) + len(words) > DEFINITION_BYTES_MAX:
        raise ClientError(f"the definition of an index is limited to {DEFINITION_BYTES_MAX} bytes")
    arguments = Arguments(words)
    is_json, score, stop_words = False, 1.0, STOP_WORDS
    language = ENGLISH
    prefixes: tuple[bytes, ...] = ()
    flags: set[bytes] = set()
    starts: list[int] = []
    while not arguments.skip(b"SCHEMA"):
        if not arguments:
            raise ClientError("No schema found")
        word = arguments.word("FT.CREATE")
        option = word.upper()
        if option == b"ON":
            kind = arguments.word("ON")
            if kind.upper() not in {b"HASH", b"JSON"}:
                raise ClientError(f"Invalid index type {quoted(kind)}: ON takes HASH or JSON")
            is_json = kind.upper() == b"JSON"
        elif option == b"PREFIX":
            prefixes += tuple(arguments.counted("PREFIX", most=DEFINITION_BYTES_MAX))
        elif option == b"SCORE":
            score = arguments.number("SCORE", most=1)
        elif option == b"STOPWORDS":
            stop_words = frozenset(map(lowered, arguments.counted("STOPWORDS", most=1024)))
        elif option == b"LANGUAGE":
            language = parse_language(arguments.word("LANGUAGE"))
        elif option in _INDEX_FLAGS:
            flags.add(option)
        elif option == START and SKIP_SCAN in flags:
            starts.append(_parse_stamp(arguments.word(START.decode())))
        elif option in _INDEX_OPTIONS_LEFT_OUT:
            raise unsupported(f"{option.decode()} in FT.CREATE")
        else:
            raise ClientError(f"Unknown argument {quoted(word)}")
    by_name = _parse_schema(arguments, is_json=is_json)
    by_name = _with_approximate_vectors(by_name) if APPROXIMATE in flags else by_name
    fields = tuple(by_name.values())
    return Definition(
        *(name, tuple(words), is_json, prefixes or (b"",), score, stop_words, fields, by_name, language),
        allows_highlights=flags.isdisjoint([b"NOHL", b"NOOFFSETS"]),
        has_offsets=b"NOOFFSETS" not in flags,
        has_frequencies=b"NOFREQS" not in flags,
        skips_scan=SKIP_SCAN in flags,
        start_stamp=min(starts, default=None),
    )


def _parse_stamp(word: bytes) -> int:
    if not word.isdigit() or len(word) > 20:
        raise ClientError(f"Bad arguments for {START.decode()}: {quoted(word)} is not a stamp")
    return int(word)


def lowered(text: bytes) -> bytes:
    """Return UTF-8 in lower case. Other bytes stay as they are."""
    if text.isascii():
        return text.lower()
    # The lower case of a sigma depends on its neighbours, which differ between a text and a query.
    return as_text(text).lower().replace("\u03c2", "\u03c3").encode("utf-8", "surrogateescape")


def parse_language(word: bytes) -> str:
    language = word[:100].lower()
    if language not in LANGUAGES:
        choices = b", ".join(sorted(LANGUAGES)).decode()
        raise ClientError(f"LANGUAGE {quoted(word)} is not supported, only {choices}")
    return language.decode()


def _parse_schema(arguments: Arguments, *, is_json: bool) -> dict[bytes, Field]:
    fields: dict[bytes, Field] = {}
    while arguments:
        if len(fields) == FIELDS_MAX:
            raise ClientError(f"Schema is limited to {FIELDS_MAX} fields")
        field = _parse_field(arguments, len(fields), is_json=is_json)
        if fields.setdefault(field.name, field) is not field:
            raise ClientError(f"Duplicate field in schema - {as_text(field.name)}")
    if not fields:
        raise ClientError("Fields arguments are missing")
    return fields


def _parse_field(arguments: Arguments, position: int, *, is_json: bool) -> Field:
    identifier = arguments.word("SCHEMA")
    name = arguments.word("AS") if arguments.skip(b"AS") else identifier
    if not arguments:
        raise ClientError(f"Field {quoted(name)} does not have a type")
    kind = as_text(arguments.word("SCHEMA").upper())
    if kind == "GEOSHAPE":
        raise unsupported(f"the field type {kind}")
    if kind not in _FLAGS:
        raise ClientError(f"Invalid field type for field {quoted(name)}")
    space = _parse_space(arguments) if kind == VECTOR else None
    flags, separator, weight = set(), b"" if is_json else b",", 1.0
    while True:
        if arguments.peek() in _FLAGS[kind]:
            flags.add(arguments.word("SCHEMA").upper())
        elif as_text(arguments.peek(ahead=1)) in {"AS", *_FLAGS}:
            break  # The next field may be called weight or separator.
        elif kind == TAG and arguments.skip(b"SEPARATOR"):
            separator = arguments.word("SEPARATOR")
            if len(separator) != 1:
                raise ClientError(f"Tag separator must be a single character. Got {quoted(separator)}")
        elif kind == TEXT and arguments.skip(b"WEIGHT"):
            weight = arguments.number("WEIGHT")
        elif kind == TEXT and arguments.skip(b"PHONETIC"):
            raise unsupported("PHONETIC")
        else:
            break
    if b"SORTABLE" in flags and (kind == NUMERIC or is_json or b"CASESENSITIVE" in flags):
        flags.add(b"UNF")
    path = parse_path(identifier) if is_json else None
    return Field(position, name, identifier, path, kind, frozenset(flags), separator, weight, space)


def _with_approximate_vectors(fields: dict[bytes, Field]) -> dict[bytes, Field]:
    changed = {
        name: replace(field, space=replace(field.space, is_approximate=True))
        for name, field in fields.items()
        if field.space and field.space.algorithm != "FLAT"
    }
    if not changed:
        raise ClientError(f"{APPROXIMATE.decode()} needs a vector field with HNSW or SVS-VAMANA")
    return fields | changed


def _parse_space(arguments: Arguments) -> Space:
    algorithm = arguments.word("VECTOR").upper()
    if algorithm not in _TUNING:
        problem = f"{quoted(algorithm)} is not FLAT, HNSW or SVS-VAMANA"
        raise ClientError(f"Bad arguments for vector similarity algorithm: {problem}")
    options = Arguments(arguments.counted("VECTOR", most=100))
    number_type, dimensions, metric, tuning = "", 0, "", {}
    while options:
        option = options.word("VECTOR").upper()
        if option == b"TYPE":
            number_type = _one_of(options, "TYPE", tuple(NUMBER_BYTES))
        elif option == b"DIM":
            dimensions = options.integer("DIM", least=1, most=DIMENSIONS_MAX)
        elif option == b"DISTANCE_METRIC":
            metric = _one_of(options, "DISTANCE_METRIC", ("COSINE", "IP", "L2"))
        elif option == b"COMPRESSION" and algorithm == b"SVS-VAMANA":
            _one_of(options, "COMPRESSION", _COMPRESSIONS)
        elif option in _TUNING[algorithm]:
            tuning[option] = options.number(option.decode())
        else:
            raise ClientError(f"Bad arguments for algorithm {algorithm.decode()}: {quoted(option)}")
    for needed, value in (("TYPE", number_type), ("DIM", dimensions), ("DISTANCE_METRIC", metric)):
        if not value:
            raise ClientError(f"Missing mandatory parameter: cannot create a vector field without {needed}")
    return Space(algorithm.decode(), number_type, dimensions, metric, tuning)


def _one_of(arguments: Arguments, option: str, choices: tuple[str, ...]) -> str:
    word = arguments.word(option)
    choice = as_text(word.upper())
    if choice not in choices:
        raise ClientError(f"Bad arguments for {option}: {quoted(word)} is not one of {', '.join(choices)}")
    return choice
