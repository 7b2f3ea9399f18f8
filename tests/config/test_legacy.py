"""Directives of earlier releases: in files, on the command line, and in CONFIG SET and CONFIG REWRITE."""

from __future__ import annotations

import pytest

from respkv.config import legacy, shared_config
from respkv.config.changes import Staged, stage
from respkv.config.conf_file import configure, rewrite, with_directives
from respkv.config.settings import Settings
from respkv.errors import ClientError, ConfigurationError


def loaded(text, *options):
    return configure(["respkv.conf", *options], read=lambda path: [(path, text)]).settings


def staged(settings, *words):
    encoded = [word.encode() for word in words]
    return stage(settings, list(zip(encoded[::2], encoded[1::2], strict=True)))


@pytest.mark.parametrize(
    ("lines", "window_s", "interval_ms"),
    [
        (["hinted-handoff NO", "max-hint-window 10800"], 0, 200),
        (["hinted-handoff yes", "max-hint-window 0"], 0, 200),
        (["hinted-handoff yes", "max-hint-window 5"], 5, 200),
        (["failure-detector wan", "gossip-interval 200"], 10800, 1000),
        (["failure-detector laptop", "gossip-interval 2000"], 10800, 2000),
        (["failure-detector lan", "gossip-interval 700"], 10800, 700),
        (["failure-detector lan", "gossip-interval 50"], 10800, 50),
    ],
)
def test_a_file_may_name_a_directive_and_its_successor_in_any_order(lines, window_s, interval_ms):
    for order in (lines, lines[::-1]):
        settings = loaded("\n".join(order))
        assert (settings.max_hint_window, settings.gossip_interval) == (window_s, interval_ms)


def test_an_option_takes_back_what_the_file_says():
    assert loaded("max-hint-window 5\nhinted-handoff no", "--hinted-handoff", "yes").max_hint_window == 5


def test_config_set_changes_the_successor_only_if_it_means_something_else():
    settings = loaded("max-hint-window 5\ngossip-interval 600")
    same = staged(settings, "hinted-handoff", "yes", "failure-detector", "laptop")
    assert same == Staged(cluster={"gossip-interval": "600"}, node={"max-hint-window": "5"})
    other = staged(settings, "hinted-handoff", "no", "failure-detector", "wan")
    assert other == Staged(cluster={"gossip-interval": "1000"}, node={"max-hint-window": "0"})
    settings.update(other.cluster | other.node)
    assert (settings.show("hinted-handoff"), settings.show("failure-detector")) == ("no", "wan")
    assert staged(settings, "hinted-handoff", "yes").node == {"max-hint-window": "10800"}


def test_an_ignored_directive_keeps_its_value_on_this_node_only():
    settings = loaded("turn-bytes-max 1mb", "--gossip-fanout", "5")
    assert (settings.show("turn-bytes-max"), settings.show("gossip-fanout")) == ("1048576", "5")
    assert staged(settings, "gossip-fanout", "7") == Staged(cluster={}, node={"gossip-fanout": "7"})
    assert shared_config.founding_config(settings, {}) == shared_config.founding_config(Settings(), {})


@pytest.mark.parametrize("name", legacy.BY_NAME)
def test_bad_values_are_refused(name):
    with pytest.raises(ConfigurationError, match="argument"):
        loaded(f"{name} -1")
    with pytest.raises(ClientError, match=name):
        staged(Settings(), name, "-1")


def test_rewrite_puts_successors_in_place_and_keeps_ignored_directives():
    text = "hinted-handoff no\nfailure-detector wan\ngossip-fanout 5\nmax-hint-window 10800\n"
    settings = loaded(text)
    settings.update({"hinted-handoff": "yes", "causal-context-ttl": "9"})
    written = rewrite(text, settings)
    assert written.startswith("max-hint-window 10800\ngossip-interval 1000\ngossip-fanout 5\n")
    assert loaded(written) == settings


def test_respkv_up_replaces_an_old_line_by_either_name():
    assert with_directives("hinted-handoff no\n", {"hinted-handoff": ["yes"]}) == "hinted-handoff yes\n"
    assert with_directives("hinted-handoff no\n", {"max-hint-window": ["5"]}) == "max-hint-window 5\n"


def test_translate_leaves_only_present_directives():
    old = {
        "hinted-handoff": "no",
        "failure-detector": "laptop",
        "gossip-interval": "200",
        "gossip-fanout": "4",
        "read-quorum": "1",
    }
    assert legacy.translate(old) == {"max-hint-window": "0", "gossip-interval": "500", "read-quorum": "1"}
