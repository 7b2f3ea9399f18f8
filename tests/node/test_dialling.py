"""Whom a node dials."""

from __future__ import annotations

import dataclasses

import pytest

from respkv.node.membership.addresses import GUEST_S
from tests.support.harness import World


@pytest.mark.slow
def test_the_addresses_of_the_last_process_are_dialled_until_gossip_brings_those_of_all_members() -> None:
    # Three nodes restarted together whose `cluster-nodes` was out of date. Each link was closed as soon as it made a
    # majority.
    world = World(3)
    world.run(GUEST_S)
    node = world.nodes[0]
    assert node.live.has_majority()
    assert node.addresses.to_dial() == node.membership.addresses()
    member = node.membership._members[node.addresses.seeds[0].node]
    member.address = dataclasses.replace(member.address, host="", port=0, cluster_port=0)
    assert node.addresses.seeds[0] in node.addresses.to_dial()
