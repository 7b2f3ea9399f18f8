"""`cluster-nodes` takes ranges of ports."""

from __future__ import annotations

import pytest

from respkv.config.checks import start_problems
from respkv.config.founders import founder_problem, founders_problem, machine_problem, parse_founders
from respkv.config.settings import Settings


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a-1:7001-7003", "a-1:7001@17001 a-1:7002@17002 a-1:7003@17003"),
        ("[::1]:7001-7002/eu-1", "[::1]:7001@17001/eu-1 [::1]:7002@17002/eu-1"),
        ("a:65534-65535@1-2/z", "a:65534@1/z a:65535@2/z"),
        ("a:7001-7001", "a:7001@17001"),
        ("1-2:7001/3-4", "1-2:7001@17001/3-4"),
    ],
)
def test_a_range_names_a_node_for_each_port(text: str, expected: str) -> None:
    assert " ".join(map(str, parse_founders(text))) == expected


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("a:7003-7001", "the range 7003-7001 must begin with its lower port"),
        ("a:7001-7003@8001", "as many cluster ports as ports"),
        ("a:7001@8001-8003", "as many cluster ports as ports"),
        ("a:7001-7003@8003-8001", "as many cluster ports as ports"),
        ("a:1-1001", "has 1001 ports, and at most 1000"),
        ("a:55535-55536", "port 55536 is too high"),
        *((text, "must be HOST:PORT") for text in ("a:1-", "a:0-2", "a:1-2-3", "::1:1-2", "a:1-70000", "a:1-2/")),
    ],
)
def test_a_wrong_range_is_refused(text: str, problem: str) -> None:
    assert problem in founders_problem(text)


def test_a_single_address_takes_no_range() -> None:
    assert founder_problem("a:1-2")


@pytest.mark.parametrize(
    ("items", "problems"),
    [
        ("a:1-3 b:1-3 a:4", []),
        ("a:1-3 a:3-5", ["a:1-3 and a:3-5 overlap in cluster-nodes"]),
        ("a:2 a:1-3", ["a:2 and a:1-3 overlap in cluster-nodes"]),
        ("a:1-600 b:1-600", ["cluster-nodes may name at most 1000 nodes"]),
    ],
)
def test_the_ranges_of_a_list_must_fit_together(items: str, problems: list[str]) -> None:
    settings = Settings()
    settings.cluster_nodes, settings.ring_size = tuple(items.split()), 2048
    assert list(start_problems(settings)) == problems
    assert settings.show("cluster-nodes") == items


def test_the_name_of_a_machine_fits_into_gossip() -> None:
    assert not machine_problem("ip-10-0-0-1.eu-west-1.compute.internal")
    assert machine_problem("a" * 254)
    assert machine_problem("a b")
