"""The alerting rules in conf/alerts.yml."""

from __future__ import annotations

import re

import pytest

from tests.support.markdown import leads_somewhere
from tools.chart import objects_in
from tools.generate_readme import README, ROOT

ALERTS = (ROOT / "conf/alerts.yml").read_text()


@pytest.mark.stock("helm")
def test_the_file_parses_and_each_rule_says_what_to_do() -> None:
    # Helm is the only YAML parser of the tests, and `objects_in` expects a kind and a name.
    (group,) = objects_in(f"kind: Rules\nmetadata: {{name: all}}\n{ALERTS}")["Rules/all"]["groups"]
    assert len({rule["alert"] for rule in group["rules"]}) == ALERTS.count("- alert:")
    for rule in group["rules"]:
        assert rule.keys() - {"for"} == {"alert", "expr", "labels", "annotations"}
        assert rule["labels"]["severity"] in {"critical", "warning"}
        assert rule["annotations"].keys() == {"summary", "description", "runbook"}
        assert leads_somewhere(rule["annotations"]["runbook"], README)


def test_the_rules_use_only_metrics_that_exist() -> None:
    # The tests of upgrades compare this list with running nodes.
    offers = (ROOT / "tests/upgrades/offers.txt").read_text()
    types = dict(re.findall(r"^metric (\w+) (\w+)", offers, re.MULTILINE))
    assert set(re.findall(r"respkv_\w+", ALERTS)) - types.keys() == set()
    assert {types[name] for name in re.findall(r"(?:rate|increase)\((\w+)", ALERTS)} == {"counter"}


def test_a_write_that_two_metrics_count_is_one_alert() -> None:
    # `or` keeps both series unless their compared labels are the same.
    offers = (ROOT / "tests/upgrades/offers.txt").read_text()
    rule = ALERTS.partition("alert: RespkvCommandsRefused")[2].partition("labels:")[0]
    labels = [
        set(re.findall(rf"^label {name} (\w+)", offers, re.MULTILINE)) for name in re.findall(r"respkv_\w+", rule)
    ]
    assert set(re.findall(r"or ignoring \((\w+)\)", rule)) == set.union(*labels) - set.intersection(*labels)
