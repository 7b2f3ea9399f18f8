"""Decides which stop words of a query are skipped.

Stop words are very common words, such as "the". The functions here rewrite the parsed query. A stop word is *bare* if
it is written as a plain term.

Rule 1: A bare stop word is skipped beside a required word of its intersection, or as an alternative to other words.
Everywhere else it is looked up as a `Literal`, and so is a phrase, a parameter or a field filter of only stop words.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from respkv.search.query_tree import (
    AllOf,
    AnyOf,
    Fuzzy,
    Literal,
    Maybe,
    Node,
    Not,
    PartOfWord,
    Phrase,
    Weighted,
    Word,
)


def literals_in(node: Node) -> Iterator[Literal]:
    if isinstance(node, (AllOf, AnyOf)):
        for child in node.children:
            yield from literals_in(child)
    elif isinstance(node, (Not, Maybe, Weighted)):
        yield from literals_in(node.child)
    elif isinstance(node, Literal):
        yield node


def is_bare(node: Node) -> bool:
    """Return whether a node has only bare stop words, none of them negated."""
    if isinstance(node, (AllOf, AnyOf)):
        return bool(node.children) and all(map(is_bare, node.children))
    if isinstance(node, (Maybe, Weighted)):
        return is_bare(node.child)
    return isinstance(node, Literal) and node.is_bare


def _has_word(node: Node, of_choices: Callable[[Iterable[bool]], bool]) -> bool:
    """Return whether a node requires an indexed word, in `all` or in `any` of the alternatives of a union."""
    if isinstance(node, (AllOf, AnyOf)):
        combine = any if isinstance(node, AllOf) else of_choices
        return bool(node.children) and combine(_has_word(child, of_choices) for child in node.children)
    if isinstance(node, Weighted):
        return _has_word(node.child, of_choices)
    return isinstance(node, (Word, PartOfWord, Fuzzy, Phrase))


def skip_stop_words(nodes: list[Node], of_choices: Callable[[Iterable[bool]], bool]) -> list[Node]:
    """Drop the bare stop words among some children, if another child has a word (rule 1).

    `of_choices` is `all` for the children of an intersection, and `any` for the children of a union.
    """
    others = [node for node in nodes if not is_bare(node)]
    return others if len(others) < len(nodes) and any(_has_word(node, of_choices) for node in others) else nodes
