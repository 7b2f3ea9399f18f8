"""More hits than one round has: deep pages, large aggregations and cursors. The limits are lowered to a few hits."""

import random

import pytest

from respkv.search import aggregation, requests, results, sinks
from respkv.search.cluster import walks
from respkv.simulation.clients import Reader
from tests.simulation.scene import Scene, both_ways

pytestmark = pytest.mark.slow
COUNT = 45
KEYS = sorted(b"d:%d" % number for number in range(COUNT))
AGGREGATIONS = [
    "* LOAD 1 @__key",
    "* LOAD 2 @__key size",
    "* LOAD 1 @__key LIMIT 13 20",
    "* LOAD 2 @__key size FILTER @size>1 LIMIT 3 17",
    "* LOAD 1 @__key SORTBY 2 @n DESC LIMIT 9 100",
    "* LOAD 1 @__key FILTER @n!=1 SORTBY 2 @n ASC MAX 100 APPLY @n*2 AS m FILTER @m!=4",
    "* LOAD 1 @__key SORTBY 4 @t DESC @n ASC LIMIT 11 30",
    "* LOAD 2 @__key size SORTBY 2 @size DESC MAX 100",
    "* LOAD 2 @__key size SORTBY 2 @size DESC MAX 3",
    "* LOAD 1 size GROUPBY 1 @size REDUCE COUNT 0 AS c",
    "* GROUPBY 1 @__key REDUCE SUM 1 @n AS s SORTBY 2 @s DESC MAX 100",
    "unicorn",
]
SEARCHES = [
    "* LIMIT 0 100",
    "dog WITHSCORES NOCONTENT LIMIT 12 20",
    "* SORTBY n DESC LIMIT 20 100",
    "* SORTBY n NOCONTENT LIMIT 30 9",
    "* SORTBY t DESC RETURN 1 size LIMIT 5 33",
    "* LIMIT 50 5",
]


def filled(nodes=3, **scenario):
    scene, rng = Scene(nodes=nodes, **scenario), random.Random(1)
    writes = [
        f"HSET {key.decode()} size {rng.randrange(4)} t {rng.choice(['dog', 'dog,cat', 'dog,dog', 'ant'])}"
        + f" n {rng.randrange(4)}" * (rng.random() < 0.7)
        for key in KEYS
    ]
    scene.ask(0, "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC t TEXT", *writes)
    scene.wait_for_rest()
    return scene


def lower_limits(monkeypatch):
    for module in (results, sinks, requests, aggregation):
        monkeypatch.setattr(module, "HITS_MAX", 8)
    monkeypatch.setattr(walks, "ROUND", 7)
    monkeypatch.setattr(walks, "READ_AT_ONCE", 3)


def keys_in(page):
    return [row[1] for row in page[1:]]


def walked(scene, words, count):
    """Return all rows of a cursor. Each page is read on another node."""
    (page, cursor), turn = scene.ask(0, f"FT.AGGREGATE i {words} WITHCURSOR COUNT {count}")[0], 0
    rows = page[1:]
    while cursor:
        assert len(page) - 1 == count
        assert cursor < 2**53
        turn += 1
        page, cursor = scene.ask(turn % 3, f"FT.CURSOR READ i {cursor}")[0]
        rows += page[1:]
    return rows


def test_rounds_and_cursors_give_what_one_round_gives(monkeypatch):
    scene = filled()
    lines = [*(f"FT.AGGREGATE i {words}" for words in AGGREGATIONS), *(f"FT.SEARCH i {words}" for words in SEARCHES)]
    expected = scene.ask(0, *lines)
    assert [reply for reply in expected if not isinstance(reply, list)] == []
    lower_limits(monkeypatch)
    for line, reply in zip(lines, expected, strict=True):
        (found,) = scene.ask(1, line)
        assert found[1:] == reply[1:], line
        assert found[0] == reply[0] or "FILTER @size" in line, line
    for words, reply in zip(AGGREGATIONS, expected, strict=False):
        for count in (4, 10):
            assert walked(scene, words, count) == reply[1:], words


def test_a_deep_page_by_score_has_each_hit_once_while_scores_change(monkeypatch):
    scene = filled()
    expected = sorted(scene.ask(0, "FT.SEARCH i dog NOCONTENT LIMIT 0 100")[0][1:])
    lower_limits(monkeypatch)
    reader = scene.send(0, "FT.SEARCH i dog NOCONTENT LIMIT 0 100")
    for number in range(40):
        scene.ask(1, f"HSET d:new{number} t other")
    scene.run(1)
    assert sorted(reader.history.requests[-1].reply[1:]) == expected


@pytest.mark.parametrize("victim", range(4))
@pytest.mark.parametrize("steps", ["LOAD 1 @__key", "GROUPBY 1 @__key"])
def test_a_walk_goes_on_while_a_node_dies_and_other_documents_change(victim, steps):
    scene = filled(4)
    page, cursor = scene.ask(0, f"FT.AGGREGATE i * {steps} WITHCURSOR COUNT 10")[0]
    keys, other = keys_in(page), (victim + 1) % 4
    scene.ask(other, "DEL d:0", "HSET d:00 n 1")
    scene.process(victim).kill(power_lost=False)
    scene.run(0.05)
    for _ in range(50):
        (reply,) = scene.ask(other, f"FT.CURSOR READ i {cursor}")
        if not isinstance(reply, list):
            scene.run(0.5)
            continue
        keys += keys_in(reply[0])
        if not (cursor := reply[1]):
            break
    assert keys == KEYS


def first_id(scene):
    return scene.ask(0, "FT.AGGREGATE i * LOAD 1 @__key WITHCURSOR COUNT 10")[0][1]


def read_and_disconnect(scene, node, line):
    reader = Reader(scene.world, scene.process(node))
    (reply,) = reader.ask(line.encode().split())
    reader.close()
    scene.run(0.05)
    return reply


def test_a_lost_page_can_be_read_again_and_a_constant_id_goes_on():
    scene = filled()
    read = f"FT.CURSOR READ i {first_id(scene)}"
    pages = [read_and_disconnect(scene, 0, read)[0], *[scene.ask(node, read)[0][0] for node in (1, 1, 2)]]
    assert list(map(keys_in, pages)) == [KEYS[10:20], KEYS[10:20], KEYS[20:30], KEYS[30:40]]
    read = f"FT.CURSOR READ i {first_id(scene)} COUNT 99"
    for page, end in (read_and_disconnect(scene, 0, read), *scene.ask(1, read)):
        assert (keys_in(page), end) == (KEYS[10:], 0)
    assert "Cursor not found" in str(scene.ask(1, read))


def test_a_client_that_follows_ids_can_repeat_a_page_while_its_old_connection_looks_open():
    scene = filled()
    _, second = scene.ask(0, f"FT.CURSOR READ i {first_id(scene)}")[0]
    assert [keys_in(scene.ask(node, f"FT.CURSOR READ i {second}")[0][0]) for node in (0, 1)] == [KEYS[20:30]] * 2


@pytest.mark.parametrize("other", [0, 1])
def test_a_pool_that_always_sends_the_first_id_gets_no_page_twice(other):
    scene = filled()
    read = f"FT.CURSOR READ i {first_id(scene)}"
    assert keys_in(scene.ask(0, read)[0][0]) == KEYS[10:20]
    assert "Send the ID of the latest reply" in str(read_and_disconnect(scene, other, read))
    assert keys_in(scene.ask(0, read)[0][0]) == KEYS[20:30]
    assert keys_in(read_and_disconnect(scene, other, read)[0]) == KEYS[30:40]


def test_one_id_on_ever_new_connections_ends_with_an_error():
    scene = filled()
    read = f"FT.CURSOR READ i {first_id(scene)}"
    *replies, last = [read_and_disconnect(scene, turn % 3, read) for turn in range(7)]
    assert [keys_in(page) for page, _ in replies] == [KEYS[10:20]] * 6
    assert "Send the ID of the latest reply" in str(last)
    assert keys_in(scene.ask(1, f"FT.CURSOR READ i {replies[-1][1]}")[0][0]) == KEYS[20:30]


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_the_cursors_of_a_deleted_user_end(is_cut_off):
    """A node that is cut off learns only of the second user, and still has its copy."""
    scene, create = filled(), "ACL SETUSER ada on >secret ~d:* +@all"
    scene.ask(0, create)
    _, cursor = scene.ask(1, "AUTH ada secret", "FT.AGGREGATE i * WITHCURSOR COUNT 1")[1]
    kept, links = first_id(scene), both_ways(2, 0, 1) if is_cut_off else []
    scene.cut(*links, breaks=True)
    scene.ask(0, "ACL DELUSER ada", create)
    scene.run(35)
    scene.mend(*links, breaks=True)
    scene.wait_for_one_config()
    scene.wait_for_rest()
    assert "Cursor not found" in str(scene.ask(2, "AUTH ada secret", f"FT.CURSOR READ i {cursor}")[1])
    assert keys_in(scene.ask(0, f"FT.CURSOR READ i {kept}")[0][0]) == KEYS[10:20]


def test_cursors_are_limited_and_end():
    scene = filled()

    def opened(options=""):
        return scene.ask(0, f"FT.AGGREGATE i * WITHCURSOR COUNT 1 {options}")[0][1]

    def read(cursor, node=1):
        return str(scene.ask(node, f"FT.CURSOR READ i {cursor}"))

    scene.ask(0, "CONFIG SET search-index-cursor-limit 2")
    brief, deleted = opened("MAXIDLE 500"), opened()
    assert "Too many cursors" in str(scene.ask(2, "FT.AGGREGATE i * WITHCURSOR COUNT 1"))
    scene.run(0.6)
    assert "Cursor not found" in read(brief)
    replies = scene.ask(2, *[f"FT.CURSOR DEL i {deleted}"] * 2)
    assert ["Cursor does not exist" in str(reply) for reply in replies] == [False, True]
    assert "Cursor not found" in read(deleted)
    dropped = opened()
    scene.ask(0, "FT.DROPINDEX i", "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC t TEXT")
    assert "Cursor not found" in read(dropped)
    for words, error in [("READ i x", "Bad cursor ID"), ("NEXT i 1", "Unknown subcommand"), ("DEL i 1 2", "syntax")]:
        assert error in str(scene.ask(0, f"FT.CURSOR {words}"))


def test_a_cursor_belongs_to_its_user_whose_rights_are_checked_again():
    scene = filled()
    scene.ask(0, "ACL SETUSER ada on >secret ~d:* +@all")
    _, cursor = scene.ask(1, "AUTH ada secret", "FT.AGGREGATE i * WITHCURSOR COUNT 1")[1]
    assert "Cursor not found" in str(scene.ask(0, f"FT.CURSOR READ i {cursor}"))
    assert "Cursor does not exist" in str(scene.ask(0, f"FT.CURSOR DEL i {cursor}"))
    _, cursor = scene.ask(1, f"FT.CURSOR READ i {cursor}")[0]
    scene.ask(0, "ACL SETUSER ada resetkeys ~other:*")
    assert "NOPERM" in str(scene.ask(1, f"FT.CURSOR READ i {cursor}"))


def test_the_directives_limit_replies_but_not_cursors():
    scene = filled()
    scene.ask(0, "CONFIG SET search-max-search-results 20 search-max-aggregate-results 20")
    assert len(scene.ask(1, "FT.SEARCH i * NOCONTENT LIMIT 10 10")[0]) == 11
    assert "search-max-search-results" in str(scene.ask(1, "FT.SEARCH i * LIMIT 11 10"))
    assert "search-max-aggregate-results" in str(scene.ask(1, "FT.AGGREGATE i *"))
    assert len(walked(scene, "*", 30)) == COUNT


def test_a_new_field_ends_a_walk_with_an_error_unless_its_rows_are_stored():
    """A new field can change which documents match, or leave some out of the index."""
    scene = filled()
    scene.ask(0, "FT.ALIASADD a i")
    _, cursor = scene.ask(0, "FT.AGGREGATE a * LOAD 1 @__key WITHCURSOR COUNT 20")[0]
    _, stored = scene.ask(0, "FT.AGGREGATE a * LOAD 1 @__key GROUPBY 1 @__key WITHCURSOR COUNT 40")[0]
    page, cursor = scene.ask(1, f"FT.CURSOR READ a {cursor}")[0]
    assert keys_in(page) == KEYS[20:40]
    scene.ask(0, "FT.ALTER i SCHEMA ADD size NUMERIC")
    scene.wait_for_rest()
    assert "FT.ALTER has changed the index" in str(scene.ask(1, f"FT.CURSOR READ a {cursor}"))
    page, end = scene.ask(1, f"FT.CURSOR READ a {stored}")[0]
    assert (keys_in(page), end) == (KEYS[40:], 0)
