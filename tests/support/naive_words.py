"""Draws queries with fuzzy words, stems, SLOP and INORDER, and answers them by trying every choice of places.

This file imports nothing of `respkv.search`, which it checks. A term is its text with a function. The function gets a
document's words as (field, word) by place, and returns the places at which the term matches, or None if it does not.
"""

from __future__ import annotations

import itertools
import re

STOP_WORDS = ("the", "and")


def distance(left, right):
    """Return the Levenshtein distance, from the whole table."""
    row = list(range(len(right) + 1))
    for number, letter in enumerate(left, 1):
        above, row = row, [number]
        for place, other in enumerate(right):
            row.append(min(above[place] + (letter != other), above[place + 1] + 1, row[-1] + 1))
    return row[-1]


def places_of(texts):
    """Number the words of a document, which is a list of texts for each field."""
    words, place = {}, 0
    for field, several in texts.items():
        for number, text in enumerate(several):
            place += 100 * bool(number)
            for word in re.findall(r"\w+", text.lower()):
                if word not in STOP_WORDS:
                    words[place] = field, word
                    place += 1
    return words


def are_close(terms, slop, is_in_order):
    if not terms or (slop is None and not is_in_order):
        return True
    slop = 10**9 if slop is None else slop
    return any(
        (not is_in_order or list(chosen) == sorted(chosen)) and max(chosen) - min(chosen) + 1 - len(chosen) <= slop
        for chosen in itertools.product(*terms)
        if len(set(chosen)) == len(chosen)
    )


class WordQuery:
    """A random query. `families` are groups of words with one stem, and `stemmed` says which fields have stems."""

    def __init__(self, rng, families, stemmed):
        self._rng, self._families, self._stemmed = rng, families, stemmed
        self._slop, self._is_in_order = rng.choice((None, None, 0, 1, 3, 101)), rng.random() < 0.3
        self._parameters = [b"unused", b"x"]
        text, self._find = self._intersection(2) if rng.random() < 0.8 else self._word()
        self.words = [text.encode(), b"PARAMS", b"%d" % len(self._parameters), *self._parameters]
        self.words += [b"INORDER"] * self._is_in_order + ([] if self._slop is None else [b"SLOP", b"%d" % self._slop])

    def matches(self, texts):
        return self._find(places_of(texts)) is not None

    def _term(self, depth):
        choice = self._rng.random()
        if not depth or choice < 0.6:
            return self._word()
        if choice < 0.72:
            return self._intersection(depth - 1)
        text, find = self._term(depth - 1)
        if choice < 0.8:
            return f"-({text})", lambda words: set() if find(words) is None else None
        if choice < 0.84:
            return f"~({text})", lambda _: set()
        other_text, find_other = self._term(depth - 1)

        def find_either(words):
            found = [places for places in (find(words), find_other(words)) if places is not None]
            return set().union(*found) if found else None

        return f"({text} | {other_text})", find_either

    def _intersection(self, depth):
        rng, slop, is_in_order, attributes = self._rng, self._slop, self._is_in_order, ""
        texts, finds = zip(*[self._term(depth) for _ in range(rng.choice((2, 2, 3)))], strict=True)
        if rng.random() < 0.4:
            slop = rng.randrange(4)
            attributes += f"$slop: {slop};"
        if rng.random() < 0.3:
            is_in_order = rng.random() < 0.7
            attributes += f"$inorder: {str(is_in_order).lower()}; $weight: 2"

        def find(words):
            terms = [each(words) for each in finds]
            if None in terms or not are_close(list(filter(None, terms)), slop, is_in_order):
                return None
            return set().union(*terms)

        return f"({' '.join(texts)})" + (attributes and f"=>{{{attributes}}}"), find

    def _word(self):
        rng, family = self._rng, self._rng.choice(self._families)
        name = rng.choice([*self._stemmed, "", "", ""])
        word, second, most = rng.choice(family), rng.choice(rng.choice(self._families)), rng.choice((1, 1, 2, 3))
        cut = rng.randrange(len(word))
        misspelt = word[:cut] + rng.choice(("x", "\u00e9", "\u65e5\u672c")) + word[cut + rng.randrange(3) :]
        form = rng.choice(("word", "word", "prefix", "phrase", "fuzzy", "fuzzy", "parameter"))
        parameter = f"p{len(self._parameters)}"
        self._parameters += [parameter.encode(), misspelt.upper().encode()]

        def find(words):
            places = set()
            for place, (field, each) in words.items():
                if form == "word":
                    is_found = each in family if self._stemmed[field] else each == word
                elif form == "prefix":
                    is_found = each.startswith(word[:2])
                elif form == "phrase":
                    is_found = each == word and words.get(place + 1) == (field, second)
                else:
                    is_found = distance(each, misspelt) <= most
                if is_found and name in {"", field}:
                    places |= {place, place + (form == "phrase")}
            return places or None

        texts = {"word": word, "prefix": f"{word[:2]}*", "phrase": f'"{word} {second}"'}
        text = texts.get(form) or "%" * most + (misspelt if form == "fuzzy" else f"${parameter}") + "%" * most
        return f"@{name}:{text}" if name else text, find
