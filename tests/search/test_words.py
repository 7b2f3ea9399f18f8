"""Fuzzy words, languages, SLOP and INORDER."""

from __future__ import annotations

import random
import re

import pytest

from respkv.errors import ClientError
from respkv.search import fuzzy, proximity
from respkv.search.definitions import LANGUAGES
from respkv.search.effort import Effort, finish
from respkv.search.matching import recheck
from respkv.search.postings import Postings
from respkv.search.requests import parse_search
from respkv.search.results import Hit, Upgrade
from respkv.search.words import stem_of, words_by_piece, words_of
from tests.support.naive_words import WordQuery, distance
from tests.support.search import Shards, words_in

FAMILIES = {
    "german": (("kind", "kinder", "kindern"), ("haus", "häuser"), ("katze", "katzen"), ("rind",)),
    "french": (("cheval", "chevaux"), ("chanter", "chantées"), ("maison", "maisons"), ("raison",)),
    "russian": (("книга", "книги", "книгами"), ("люди", "людям"), ("флаг", "флаги")),
}


def holding(*texts, options=""):
    shards = Shards(f"{options} SCHEMA t TEXT u TEXT g TAG")
    for number, text in enumerate(texts):
        shards.put(b"%d" % number, dict(zip((b"t", b"u", b"g"), text.encode().split(b"/"), strict=False)))
    return shards


def found(shards, words):
    return sorted(map(int, shards.ask(b"FT.SEARCH", f"{words} NOCONTENT")[1:]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_similar_words_are_those_of_the_whole_table_of_distances(monkeypatch, seed):
    monkeypatch.setattr(fuzzy, "PIECE_BYTES", 400)
    rng, count = random.Random(seed), 0
    for length in (1, 2, 3, 5, 9, 63, 64):
        letters = "ab\u00e9\u65e5\U0001f600\udc80"
        word, terms = "".join(rng.choices(letters, k=length)), {"", "a" * 500}
        for _ in range(25):
            term = word
            for _ in range(rng.randrange(6)):
                cut = rng.randint(0, len(term))
                term = term[:cut] + rng.choice(("", "z", *letters)) + term[cut + rng.randrange(2) :]
            terms.add(term)
        distances = {term.encode(errors="surrogateescape"): distance(term[:80], word) for term in sorted(terms)}
        postings = Postings()
        postings.add(list(distances), 0, 1, [])
        for most in (1, 2, 3):
            similar = finish(fuzzy.similar_words(postings, word.encode(errors="surrogateescape"), most, Effort()))
            assert similar == [term for term, each in distances.items() if term and each <= most]
            count += len(similar)
    assert count > 100


@pytest.mark.slow
@pytest.mark.parametrize("language", FAMILIES)
def test_random_queries_in_other_languages_agree_with_the_naive_filter(monkeypatch, language):
    monkeypatch.setattr(proximity, "WORDS_AT_ONCE", 50)
    rng, families, totals = random.Random(language), FAMILIES[language], set()
    shards, documents = Shards(f"LANGUAGE {language} SCHEMA t TEXT u TEXT NOSTEM"), {}
    for number in range(20):
        texts = {name: [" ".join(map(rng.choice, rng.choices(families, k=rng.randrange(6))))] for name in "tu"}
        documents[b"%d" % number] = texts
        shards.put(b"%d" % number, {name.encode(): text.title().encode() for name, (text,) in texts.items() if text})
    for _ in range(30):
        query = WordQuery(rng, families, {"t": True, "u": False})
        expected = {key for key, texts in documents.items() if query.matches(texts)}
        assert set(shards.ask(b"FT.SEARCH", [*query.words, *words_in("NOCONTENT LIMIT 0 99")])[1:]) == expected
        search, hit = parse_search(shards.definition, query.words), Hit(False, 0.0, b"0", b"", 0.0, ())
        assert bool(finish(recheck(search, hit, shards.documents[b"0"]))) == (b"0" in expected)
        totals.add(len(expected))
    assert len(totals) > 4


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("%cafe%", [0, 1]),
        ("%%cafe%%", [0, 1, 2]),
        ("%acfe%", []),
        ("@u:%cafe%", [1]),
        ("'-%cafe%'", [2, 3]),
        ("'the %$w%' PARAMS 2 w CAFF", [0]),
        ("%$w% PARAMS 2 w ''", []),
    ],
)
def test_fuzzy_words(words, expected):
    assert found(holding("Café", "x/cave", "cafés", "tea"), words) == expected


def test_a_fuzzy_word_adds_to_the_score():
    reply = holding("dog cat", "dog dig", "cat cat").ask(b"FT.SEARCH", "%dug% NOCONTENT WITHSCORES")
    assert reply[1::2] == [b"1", b"0"]
    assert float(reply[2]) > float(reply[4]) > 0


def test_the_language_of_a_query_stems_only_its_own_words():
    german, english = holding("Kinder", "Kindern", options="LANGUAGE German"), holding("Kinder", "Kind")
    assert found(german, "Kindern") == found(german, "Kindern LANGUAGE german") == [0, 1]
    assert found(german, "Kindern LANGUAGE english") == found(german, "Kindern VERBATIM") == [1]
    assert found(english, "Kindern") == []
    assert found(english, "Kindern LANGUAGE german") == [1]


def test_a_stem_can_have_many_forms():
    forms = "kitaplar kitapları kitaplarım kitaplarımız kitaplarda kitaplardan kitapta kitaptan kitabı kitaplarımızda"  # noqa: RUF001
    assert found(holding(*forms.split(), options="LANGUAGE turkish"), "kitap") == list(range(10))


def test_the_two_forms_of_sigma_have_one_stem():
    assert found(holding("άνθρωποι", options="LANGUAGE greek"), "άνθρωπος") == [0]


@pytest.mark.parametrize("language", sorted(map(bytes.decode, LANGUAGES)))
def test_each_language_has_a_stemmer_and_all_but_english_need_the_newer_format(language):
    shards = holding("words", options=f"LANGUAGE {language}")
    assert found(shards, "words") == [0]
    assert shards.definition.needs_newer_format == (language != "english")
    assert stem_of(b"word\xc3s", language) == b"word\xc3s"


def test_the_limit_on_stemmed_words_counts_characters():
    word = "ж" * 40 + "книга"
    assert stem_of(word.encode(), "russian") == word[:-1].encode()
    assert stem_of(("ж" * 20 + word).encode(), "russian").endswith("книга".encode())


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("'red fox' SLOP 0", [0, 1, 3, 4]),
        ("'red fox' SLOP 0 INORDER", [0, 3, 4]),
        ("'red fox' SLOP 1 INORDER", [0, 2, 3, 4]),
        ("'fox red' INORDER", [1]),
        ("'red fox' SLOP -1", [0, 1, 2, 3, 4]),
        ("'@t:(red fox)=>{$slop: $n}' PARAMS 2 n 0", [0, 1, 3]),
        ("'(red fox)=>{$slop: 1; $inorder: false}' SLOP 0 INORDER", [0, 1, 2, 3, 4]),
        ("'(fox | \"to be\") red' INORDER", [1]),
        ("'red (@g:{x} | dog) fox' SLOP 0", [4]),
        ("'\"red fox\"' SLOP 5", [0, 3]),
    ],
)
def test_distance_and_order(words, expected):
    assert found(holding("red fox", "fox red", "red old fox", "red and the fox", "red/fox/x"), words) == expected


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("'hello hello'", [0, 1, 2, 3, 4]),
        ("'hello hello' SLOP 0", [1]),
        ("'hello hello' SLOP 1", [1, 2]),
        ("'hello hello' INORDER", [1, 2]),
        ("'hello hello hello' SLOP 9", []),
        ("'hello hellos' SLOP 0", [1]),
        ("'hel* hello' SLOP 0", [1, 3]),
        ("'(hello | help) (hello | old)' SLOP 0", [1, 2, 3]),
    ],
)
def test_each_term_needs_a_word_of_its_own(words, expected):
    assert found(holding("hello", "hello hello", "hello old hello", "hello help", "hello world"), words) == expected


@pytest.mark.parametrize("words", ["'\"red fox\"'", "'red fox' SLOP 0 INORDER", "'-(-(red fox)=>{$slop: 0})'"])
def test_without_offsets_the_words_may_stand_anywhere(words):
    assert found(holding("red fox", "fox old red", "red", options="NOOFFSETS"), words) == [0, 1]


def test_an_aggregation_obeys_slop():
    reply = holding("red fox", "red old fox").ask(b"FT.AGGREGATE", "'red fox' SLOP 0 GROUPBY 0 REDUCE COUNT 0 AS n")
    assert reply == [1, [b"n", b"1"]]


@pytest.mark.parametrize("words", ["%dog%", "'(red fox)=>{$slop: 1}'", "'(red fox)=>{$inorder: true}'"])
def test_new_forms_are_sent_to_upgraded_replicas(words):
    assert parse_search(holding().definition, words_in(words)).query.upgrade is Upgrade.REQUIRED


REFUSED = {
    "offset 0 near %%dog%: a fuzzy word needs the same number of %": "%%dog%",
    "from one to three": "%%%%dog%%%%",
    "a fuzzy word is limited to 64 characters": "%" + "é" * 65 + "%",
    "limited to 64 fuzzy words": "%dog%|" * 64 + "-%dog%",
    "LANGUAGE `chinese` is not supported, only arabic, armenian": "dog LANGUAGE chinese",
    "SLOP: `-2` is not a number of words": "dog SLOP -2",
    "$slop: `x` is not a number of words": "'dog=>{$slop: x}'",
    "$inorder: `yes` is not true or false": "'(x y)=>{$inorder: yes}'",
    "limited to 32 words and phrases": "'" + "x " * 33 + "' INORDER",
    "limited to 4 levels of intersections": "'x (x (x y -(x (x y))))' SLOP 1",
}


@pytest.mark.parametrize("error", REFUSED)
def test_refusals(error):
    with pytest.raises(ClientError, match=re.escape(error)):
        found(holding(), REFUSED[error])


@pytest.mark.parametrize("overhang", [1, 3])
def test_the_pieces_of_a_text_have_the_words_of_the_whole(monkeypatch, overhang):
    monkeypatch.setattr("respkv.search.words.OVERHANG_BYTES", overhang)
    rng, stop_words = random.Random(overhang), frozenset({b"a", b"aa"})
    parts = [*(each.encode() for each in "aA\\\\\\ -ÉΣ€𐐀"), b"\xff", b"\x80", b"\xe2"]
    for _ in range(500):
        text, size = b"".join(rng.choices(parts, k=rng.randrange(30))), rng.randint(1, 5)
        pieces = list(words_by_piece(text, size, stop_words))
        assert b"".join(piece for piece, _ in pieces) == text
        assert all(len(piece) <= size + overhang + 4 for piece, _ in pieces)
        assert [word for _, words in pieces for word in words] == words_of(text, stop_words)
