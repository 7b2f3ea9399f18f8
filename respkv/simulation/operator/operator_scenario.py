"""What a seed means with `--operator`: a small cluster without load, and a list of an operator's actions.

These seeds have no load. One to five nodes read their configuration and their users from texts, with the node's own
parsers. Half of the seeds have `edit-quorum majority`, and about a quarter have two regions. An operator then takes up
to 20 actions:

- nodes: restart one or all, kill one, partition and heal the network, add, remove or rebuild a member.
- commands: `CONFIG SET`, `ACL SETUSER` and `ACL DELUSER`, and `CONFIG REWRITE`, `ACL SAVE` and `ACL LOAD` on some
  nodes, from the node's machine or from another one.
- access: send two commands for one user at once, or revoke a login of open connections while some nodes miss it.
- edits: change or remove a line in one file or in all, roll it back, or replace what nodes have saved by a template.
  Send commands between the restarts of a rollout.
- wrong files: start one member or a new node with stale, empty or sample files, or with those of another cluster, and
  mend them later. With the last kind, the node may reach no member.

The seeds leave out included files, earlier releases, and opening a cluster on purpose.
"""

from __future__ import annotations

import random
from typing import Final

from respkv.simulation.scenario import Scenario

ACTIONS: Final = {
    "restart": 5,
    "stop": 1,
    "partition": 1,
    "heal": 2,
    "command": 3,
    "set_password": 1,
    "save": 2,
    "load": 1,
    "roll_out": 4,
    "edit_one": 1,
    "redeploy": 1,
    "wrong_files": 3,
    "mend": 2,
    "join": 1,
    "leave": 1,
    "rebuild": 0.5,
    "rolling_restart": 1,
    "rest": 1,
}
"""The methods of `OperatorRun`, and how often each is drawn on average."""
LONG_ACTIONS: Final = ("race", "revoke", "overrule")
"""These methods play several steps each, so a seed takes them in place of twice as many others."""
ACTIONS_COUNT: Final = 20
SPARE_MACHINES: Final = 2


def draw_operator(seed: int) -> Scenario:
    rng = random.Random(f"operator scenario {seed}")
    founders = rng.choice((1, 2, 2, 3, 3, 3, 3, 3, 4, 4, 5))
    nodes = founders + SPARE_MACHINES
    has_regions = founders > 1 and rng.random() < 0.25
    # A seed that leaves some actions out plays longer sequences of the others.
    weights = [weight * rng.choice((0, 1, 1, 3)) + 0.01 for weight in ACTIONS.values()]
    names = rng.choices(list(ACTIONS), weights, k=ACTIONS_COUNT)
    edit_quorum = rng.choice(("one", "majority"))
    for name in rng.sample(LONG_ACTIONS, rng.randint(0, len(LONG_ACTIONS))):
        del names[rng.choice([index for index, each in enumerate(names) if each in ACTIONS])]
        names[rng.choice([index for index, each in enumerate(names) if each in ACTIONS])] = name
    return Scenario(
        seed=seed,
        nodes=nodes,
        newcomers=SPARE_MACHINES,
        regions=tuple(("eu", "us")[index % 2] for index in range(nodes)) if has_regions else (),
        round_trip_s=0.04,
        look_s=0.25,
        directives={"edit-quorum": edit_quorum},
        actions=tuple((name, rng.randrange(1 << 30)) for name in names),
    )
