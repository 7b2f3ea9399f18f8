"""DIALECT 1 groups terms as it does in Redis."""

from __future__ import annotations

import itertools
import random
import re

import pytest

from respkv.errors import ClientError
from respkv.search.definitions import parse_definition
from respkv.search.query_tree import AllOf, AnyOf, Maybe, Not
from respkv.search.requests import parse_search
from respkv.search.results import Upgrade
from respkv.simulation.search.naive_search import draw_aggregation, draw_document, draw_schema, draw_search
from tests.support.search import Shards, words_in

SCHEMA = "SCHEMA t TEXT u TEXT g TAG n NUMERIC"
DEFINITION = parse_definition(b"i", words_in(SCHEMA))
PIECE = re.compile(rb"""=>\s*\{.*?\}|ismissing\(.*?\)|@\w+:(?:\{.*?\}|\[.*?\])?|".*?"|[-~()|]|[^\s()|]+""")


def query_of(text, dialect):
    return parse_search(DEFINITION, [text.encode(), b"DIALECT", b"%d" % dialect]).query


def flattened(node):
    """Return a tree without the nesting that has no meaning."""
    if isinstance(node, (Not, Maybe)):
        return type(node)(flattened(node.child))
    if not isinstance(node, (AllOf, AnyOf)):
        return node
    children = map(flattened, node.children)
    return type(node)(
        [each for child in children for each in (child.children if type(child) is type(node) else [child])]
    )


@pytest.mark.parametrize(
    ("text", "meaning"),
    [
        ("@t:james brown", "@t:(james brown)"),
        ("@t:x y the z", "@t:(x y z)"),
        ("@t:x y z*", "@t:(x y) z*"),
        ("@t:x the y -z w", "@t:x y -(z w)"),
        ("@t:the x", "x"),
        ("@t:x | y", "@t:(x | y)"),
        ("@t:x y | z w (v)", "@t:(x y | z w) v"),
        ("@t:x y @u:z w", "@t:(x y) @u:(z w)"),
        ("@t:-x y", "@t:(-(x y))"),
        ("-hello world", "-(hello world)"),
        ("-x | y", "-(x | y)"),
        ("-x y -z w", "-(x y) -(z w)"),
        ('-x y "z" w', '-(x y) "z" w'),
        ("-@g:{x} @n:[1 2]", "-(@g:{x} @n:[1 2])"),
        ("(-x y) z", "-(x y) z"),
        ("~x y -z ~w", "~(x y -z) ~w"),
        ("x | -y z", "x | -(y z)"),
        ('hello world | "goodbye" moon', '(hello world | "goodbye") moon'),
        ("@g:{x} @g:{y} | @n:[1 2] z", "@g:{x} (@g:{y} | @n:[1 2]) z"),
        ("@g:{x} AND @g:{y} | @n:[1 2]", "@g:{x} (@g:{y} | @n:[1 2])"),
        ("@t:x y=>{$weight: 2}", "@t:(x y)=>{$weight: 2}"),
    ],
)
def test_dialect_1_groups_terms_in_its_own_way(text, meaning):
    query = query_of(text, 1)
    assert flattened(query.root) == flattened(query_of(meaning, 2).root)
    assert query.upgrade is Upgrade.REQUIRED


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("@t:x y | @u:z", "not supported for a text field within the reach of another"),
        ("covid-19 test", "not supported for a number behind `-`"),
        ("-x 'y z'", "not supported for a phrase in single quotes"),
        ("x | -y " * 70, "limited to 64 levels"),
    ],
    ids=["fields", "number", "quotes", "depth"],
)
def test_what_dialect_1_cannot_group_is_refused(text, error):
    with pytest.raises(ClientError, match=error):
        query_of(text, 1)


def draw_grouping(rng, depth):
    """Return a filter of tags with only the parentheses that dialect 1 needs, its kind, and its test."""
    kind = rng.choice(["tag", "not", "all", "any"]) if depth else "tag"
    if kind == "tag":
        tag = rng.choice("pqrs")
        return f"@g:{{{tag}}}", kind, lambda tags: tag in tags
    parts = [draw_grouping(rng, depth - 1) for _ in range(1 if kind == "not" else rng.randint(2, 3))]
    texts = []
    for place, (text, inner, _) in enumerate(parts, 1):
        reaches_too_far = "-" in text and (place < len(parts) or kind == "not")
        texts.append(f"({text})" if reaches_too_far or (kind, inner) == ("any", "all") else text)
    if kind == "not":
        return "-" + texts[0], kind, lambda tags: not parts[0][2](tags)
    separator, combine = (" ", all) if kind == "all" else (" | ", any)
    return separator.join(texts), kind, lambda tags: combine(test(tags) for _, _, test in parts)


@pytest.mark.slow
def test_random_groupings_agree_with_a_naive_filter():
    rng, shards, differing = random.Random(1), Shards(SCHEMA), 0
    documents = ["x" + "".join(tags) for count in range(5) for tags in itertools.combinations("pqrs", count)]
    for tags in documents:
        shards.put(tags.encode(), {b"g": ",".join(tags).encode()})
    for _ in range(200):
        text, _, test = draw_grouping(rng, 3)
        first, second = (
            set(shards.ask(b"FT.SEARCH", f"'{text}' NOCONTENT LIMIT 0 99 DIALECT {dialect}")[1:]) for dialect in (1, 2)
        )
        assert first == {tags.encode() for tags in documents if test(tags)}, text
        differing += first != second
    assert differing > 20


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_queries_have_the_same_terms_in_dialect_1(seed):
    """The drawn filter is enclosed in a query that only dialect 1 reads as that filter."""
    rng = random.Random(seed)
    schema = draw_schema(rng)
    shards = Shards(schema.words(b""), 2)
    for number in range(40):
        shards.put(b"%d" % number, draw_document(rng, schema))
    for draw in [draw_search, draw_aggregation] * 15:
        question = draw(rng, schema)
        words = list(question.words)
        words[words.index(b"DIALECT") + 1] = b"1"
        text, arrow, clause = words[0].partition(b"=>[KNN")
        words[0] = b"((%b) @g:{none} | *)%b%b" % (rendered_in_dialect_1(text), arrow, clause)
        assert question.understood(shards.ask(question.command, words)) == question.expected(shards.documents), words


def rendered_in_dialect_1(text):
    """Add the parentheses that keep the meaning of a query of dialect 2."""
    pieces = iter([*PIECE.findall(text), b")"])

    def term(piece):
        if piece == b"(":
            return union()
        if piece in {b"-", b"~"} or piece.endswith(b":"):
            return b"(%b%b)" % (piece, term(next(pieces)))
        return b"(%b)" % piece

    def union():
        choices = [[]]
        while (piece := next(pieces)) != b")":
            if piece == b"|":
                choices.append([])
            elif piece.startswith(b"=>"):
                choices[-1][-1] += piece
            else:
                choices[-1].append(term(piece))
        return b"(%b)" % b"|".join(b"(%b)" % b" ".join(terms) for terms in choices)

    return union()
