"""`tools/benchmark.py --sweep` covers every command, and its cases work."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from respkv.engine.table import all_entries
from tests.support.harness import World
from tools.benchmarks.sweep import data_cases, server_cases, table
from tools.benchmarks.sweep.calls import Case, Clients, ReplyError, commands_in
from tools.benchmarks.sweep.meter import Costs
from tools.benchmarks.sweep.table import CASES, SMALL

LENGTHS = {b"string": "STRLEN", b"hash": "HLEN", b"list": "LLEN", b"set": "SCARD", b"zset": "ZCARD", b"stream": "XLEN"}


def clients_of(world: World) -> Clients:
    connections = [world.connect(index) for index in range(len(world.nodes))]
    tags = {world.leader_of(b"{%d}" % number): f"{{{number}}}" for number in range(20)}
    wires = [SimpleNamespace(send=each.send, reply=each.receive) for each in connections]
    return Clients(wires, size=SMALL, tags={"a:": tags[0], "b:": tags[len(tags) - 1]})


def test_each_command_has_a_case_or_a_reason():
    entries = {entry.name: entry for entry in all_entries()}
    measured = {
        "|".join(words[:2]) if entries[words[0]].subcommands else words[0]
        for case in CASES.values()
        for words in commands_in(case.measured)
    }
    left_out = {name for names in server_cases.LEFT_OUT.values() for name in names.split()}
    # A container such as CLIENT is no command without a subcommand, but COMMAND is.
    callable_names = {
        name
        for name, entry in entries.items()
        if not entry.unsupported and not (entry.subcommands and entry.arity < -1)
    }
    assert measured | left_out == callable_names
    assert not measured & left_out


def test_names_are_unique_and_refer_to_cases():
    assert len(CASES) == len(data_cases.CASES) + len(server_cases.CASES)
    assert not [case.name for case in CASES.values() if case.like and CASES[case.like].like]
    assert {name for name, _ in (*table.GOALS, *table.WITHOUT_FLOOR)} | set(table.LEVEL) <= set(CASES)


@pytest.mark.slow
def test_each_case_runs_without_an_error_and_keeps_the_size_of_its_keys():
    world = World(3)
    clients, ask = clients_of(world), world.connect()

    def lengths(case: Case) -> list[int]:
        keys = [clients.tagged(key) for key in case.keys]
        return [ask(command, key) for key in keys if (command := LENGTHS.get(ask("TYPE", key)))]

    failures = {}
    for name, case in CASES.items():
        try:
            clients.write_keys(case)
            before = lengths(case)
            measured, after = clients.prepare(case, 2)
            clients.send(measured, may_be_empty=case.may_be_empty)
            clients.send(after)
        except ReplyError as error:
            failures[name] = str(error)
        else:
            if lengths(case) != before:
                failures[name] = "it changes the size of a key"
    assert failures == {}


@pytest.mark.slow_cases
@pytest.mark.parametrize("text", ["GET missing", "SCARD missing", "NOSUCH", "MULTI; SET k v; LPOP k; EXEC"])
def test_an_error_or_a_miss_fails_a_case(text):
    with pytest.raises(ReplyError):
        clients_of(World()).send([commands_in(text)], may_be_empty=False)


def test_verdicts_follow_the_floor_and_the_goals(tmp_path):
    def costs(_name: str, size: int, _logs: object) -> Costs:
        return Costs(respkv_us=1000 if size == SMALL else 3000, valkey_us=30)

    tables = table.tables(SimpleNamespace(costs=costs), ["RENAME", "DIGEST", "INFO", "ZDIFF of three members"])
    verdicts = [[figure.is_met for row in each.rows.values() for figure in row(tmp_path)] for each in tables]
    assert verdicts == [[True, None, True, True], [None, None, False, False], [False, False]]
