"""Checks the replies of queries against docs/search.md#what-a-query-sees and docs/reference/search.md#guarantees.

These are the queries that ran during the load. Each reply is compared with the states that its documents may have had
at that time (see `search_story`).

Rule 1: always, a reply has no key twice, and each document in it matches the query and is as fresh as a read.
Rule 2: always, a query about the old documents gets the exact answer, or an error.
Rule 3: without faults, and while nodes join, leave or restart in order, a query gets no error, and sees every write
that was acknowledged in its region. Its answer is uncertain only about the documents that change while it runs.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from respkv.simulation.history import NEVER, Outcome, Request
from respkv.simulation.search.naive_search import Document, Question
from respkv.simulation.search.search_story import Query, States, Story, has_old_documents, is_calm, states_of
from respkv.simulation.world import World

NO_INDEX = "ERR Unknown index name"


def check_queries(world: World, story: Story) -> Iterator[str]:
    for query in story.queries:
        for text in _check(world, story, query):
            yield f"{text}: {query.request}, in full {query.question.words}"


def _check(world: World, story: Story, query: Query) -> Iterator[str]:
    request, question = query.request, query.question
    yield from _check_outcome(world, story, request)
    if not isinstance(request.reply, list):
        return
    keys = [*story.old, *(() if query.is_about_old else story.changes)]
    states = {key: states_of(world, story, key, request) for key in keys}
    total, rows = question.understood(request.reply)
    is_search = question.command == b"FT.SEARCH"
    if is_search:
        yield from _check_hits(question, rows, states)
    if _sees_all(world, story, request) or (query.is_about_old and has_old_documents(world, story, request)):
        settled, open_keys = _settled(question, states)
        if not open_keys:
            yield from check_answer(question, request.reply, settled)
        elif is_search and b"KNN" not in question.words[0]:
            if not len(settled) <= total <= len(settled) + len(open_keys):
                yield f"a query counts {total}, but {sorted(settled)} match, and perhaps {open_keys}"
            elif total == len(rows) and (missing := settled.keys() - dict(rows)):
                yield f"a query misses {sorted(missing)}"


def _sees_all(world: World, story: Story, query: Request) -> bool:
    """Return whether a query must see all acknowledged writes (rule 3).

    After a restart, a linearizable database can get a leader that was away, and has no hints for that time.
    """
    if story.database == world.scenario.linearizable:
        restarts = [when for process in world.processes for when in process.starts[1:]]
        return is_calm(world, "") and query.replied < min(restarts, default=NEVER)
    return is_calm(world, query.region)


def check_answer(question: Question, reply: object, documents: Mapping[bytes, Document]) -> Iterator[str]:
    found, expected = question.understood(reply) if isinstance(reply, list) else reply, question.expected(documents)
    if found != expected:
        yield f"a query returns {found!r:.700} and not {expected!r:.700}"


def _settled(question: Question, states: Mapping[bytes, States | None]) -> tuple[dict[bytes, Document], list[bytes]]:
    """Return the documents that surely match, and the keys of those that may."""
    settled, open_keys = {}, []
    for key, possible in states.items():
        matching = [each for each in possible or () if each is not None and question.matches(each)]
        if possible is None or (matching and len(possible) > 1):
            open_keys.append(key)
        elif matching:
            settled[key] = matching[0]
    return settled, open_keys


def _check_hits(
    question: Question, hits: list[tuple[bytes, dict[bytes, Any]]], states: Mapping[bytes, States | None]
) -> Iterator[str]:
    """Check that a reply has no key twice, and that each hit matches the query and is as fresh as a read."""
    if len(dict(hits)) < len(hits):
        yield f"a reply has a key twice: {[key for key, _ in hits]}"
    for key, shown in hits:
        possible = states.get(key, [None])
        # Each document has `x`, so a hit with `x` is a whole document.
        document = shown.get(b"$") or (b"x" in shown and {name: shown[name] for name in shown if name != b"d"})
        if document and not question.matches(document):
            yield f"a reply has {key!r}, which does not match: {document}"
        elif document and possible is not None and document not in possible:
            yield f"a reply has {key!r} as {document}, but a read would find one of {possible}"
        elif possible is not None and not any(each is not None and question.matches(each) for each in possible):
            yield f"a reply has {key!r}, but a read would find one of {possible}, which do not match"


def _check_outcome(world: World, story: Story, query: Request) -> Iterator[str]:
    earlier = [each for each in story.definitions if each.invoked <= query.replied]
    if query.replied == NEVER or not is_calm(world, query.region) or not earlier:
        return
    last = earlier[-1]
    if any(each.outcome is not Outcome.DONE for each in earlier) or last.replied >= query.invoked:
        return
    if last.region != query.region and (world.scenario.faults or world.scenario.newcomers):
        return
    if world.scenario.newcomers and "this node belongs to no cluster yet" in str(query.reply):
        return
    if last.words[0] != b"FT.CREATE":
        if query.outcome is Outcome.DONE:
            yield f"an index answers after {last}"
    elif query.outcome is not Outcome.DONE:
        # The key of a hit can be held by a long script.
        can_read = _has_quorums(world, story) and not world.scripts_between(query.invoked, query.replied)
        if can_read or str(query.reply).startswith(NO_INDEX):
            yield f"a query fails without a fault, with {query.reply!r}"


def _has_quorums(world: World, story: Story) -> bool:
    """Return whether quorums stay reachable: no node restarts, or reads and writes can do without one replica."""
    scenario = world.scenario
    if story.database == scenario.linearizable:
        return scenario.expects_no_errors
    return not scenario.faults or all(max(quorum.r, quorum.w) < quorum.n for quorum in scenario.all_quorums)
