"""Which members of a cluster may write to the archive, by the roles that they hear of each other."""

from __future__ import annotations

import pytest

from respkv.cluster import published
from respkv.engine.archiving import CLAIM_S, Archiving, Report, Role
from respkv.errors import ClientError
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow
GOSSIP_S = 3.0


def archiving_of(scene: Scene, index: int) -> Archiving:
    """The simulator runs no shippers, so the tests send their reports."""
    archiving = scene.node(index).context.archiving
    archiving._is_on = True
    return archiving


def report(scene: Scene, *roles: Role, urls: str = "aaa") -> list[bool]:
    nodes = [archiving_of(scene, index) for index in range(len(roles))]
    for archiving, role, url in zip(nodes, roles, urls, strict=False):
        archiving.on_report(Report(role=role, url_digest=url))
    scene.run(GOSSIP_S)
    return [archiving.may_write() for archiving in nodes]


def test_members_write_while_no_more_of_those_with_their_url_are_copies_than_originals() -> None:
    scene = Scene(nodes=3)
    assert report(scene, Role.NEW, Role.NEW, Role.UNKNOWN) == [True] * 3
    assert report(scene, Role.COPY, Role.ORIGINAL, Role.UNKNOWN) == [True] * 3
    assert report(scene, Role.COPY, Role.RIVAL, Role.ORIGINAL) == [False] * 3
    assert report(scene, Role.COPY, Role.NEW, Role.NEW) == [False] * 3
    assert report(scene, Role.COPY, Role.ORIGINAL, Role.ORIGINAL, urls="abb") == [False, True, True]


def test_a_member_of_an_earlier_release_counts_as_an_original_while_its_archive_is_written() -> None:
    scene = Scene(nodes=3)
    for problem in ("", "AccessDenied"):
        state = published.Archive(1, is_begun=True, problem=problem)
        archiving_of(scene, 1)._membership.publish(published.ARCHIVE, published.encode_archive(state))
        assert report(scene, Role.COPY) == [not problem]


def test_a_claim_reaches_all_members_and_ends_by_itself() -> None:
    scene = Scene(nodes=3)
    report(scene, Role.COPY, Role.COPY, Role.RIVAL)
    with pytest.raises(ClientError, match="still write"):
        archiving_of(scene, 0).claim()
    copies = [Role.COPY] * 3
    report(scene, *copies)
    assert scene.ask(0, "RESPKV CLAIM-ARCHIVE") == [b"OK"]
    assert report(scene, *copies) == [True] * 3
    scene.run(CLAIM_S)
    assert report(scene, *copies) == [False] * 3
