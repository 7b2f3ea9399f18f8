"""Seeds in which an operator changes files and nodes, rightly and wrongly."""

from __future__ import annotations

from dataclasses import replace

import pytest

from respkv.simulation.operator.operator_run import OperatorRun
from respkv.simulation.operator.operator_scenario import ACTIONS, LONG_ACTIONS, draw_operator
from respkv.simulation.verdict import play

STORIES = {
    "one of three members gets the files of another cluster": (1, [("wrong_files", 1)]),
    "a member with such files reaches nobody": (51, [("wrong_files", 51)]),
    "one edited file is enough by default": (11, [("edit_one", 11)]),
    "a file with a revoked password is loaded": (7, [("command", 7), ("load", 7)]),
    "empty files, with the majority": (5, [("wrong_files", 5)]),
    "empty files, by default": (13, [("wrong_files", 13)]),
    # In most races, neither command overtakes the other.
    "two commands for one user at once": (1, [("race", number) for number in range(1, 13)]),
    "a node is down during a revocation": (1, [("revoke", 1)]),
    "a node is cut off during a revocation, and gets a command": (2, [("revoke", 2)]),
    "after a revocation, the links of one direction open first": (72, [("revoke", 72)]),
    "an emergency command on a node that has not noticed that it is cut off": (24, [("revoke", 24)]),
    "a node hears nothing for so long that it closes all its clients": (
        643936334,
        [("join", 397240595), ("join", 495768446), ("revoke", 1059707636)],
    ),
    "a saved password of the default user overrides an edited requirepass": (
        877464891,
        [("command", 145034959), ("leave", 490856005), ("save", 712888014), ("roll_out", 693983289)],
    ),
    "commands during a rollout": (3, [("overrule", 3)]),
    "a rollout that changes no file undoes no command, although a member has foreign files": (
        616446667,
        [
            ("save", 829560745),
            ("heal", 825397536),
            ("command", 828716283),
            ("overrule", 49757454),
            ("wrong_files", 629354416),
            ("roll_out", 51886105),
        ],
    ),
}
"""The seed of a cluster, and the few actions that replace its own. A change of the node does not shift them."""


@pytest.mark.quick
@pytest.mark.slow_cases
@pytest.mark.parametrize("name", STORIES)
def test_story(name):
    seed, actions = STORIES[name]
    assert play(replace(draw_operator(seed), actions=tuple(actions))).violations == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, 11])
def test_a_whole_seed(seed):
    assert play(draw_operator(seed)).violations == []


def test_seeds_draw_every_action_with_both_settings_with_and_without_regions():
    actions = {name for name in vars(OperatorRun) if not name.startswith("_")} - {"play"}
    drawn = {
        (name, scenario.directives["edit-quorum"], bool(scenario.regions))
        for scenario in map(draw_operator, range(200))
        for name, _ in scenario.actions
    }
    assert actions == {*ACTIONS, *LONG_ACTIONS}
    assert len(drawn) == 4 * len(actions)
