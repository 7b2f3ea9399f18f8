"""Bugs in the rule by which files change a cluster."""

from __future__ import annotations

from respkv.config.last_start import LastStart
from respkv.config.revocations import Revocations
from respkv.node.edits import polling
from respkv.node.edits.tally import Proposal
from tests.simulation.bug import Patch, bug


@bug("one file is a majority")
def one_file_is_a_majority() -> list[Patch]:
    """A single proposal is carried out, whatever `edit-quorum` says and however doubtful it is."""
    return [(polling, "Proposal", lambda _, read_after_ms: Proposal(False, read_after_ms))]


@bug("one file is never enough")
def one_file_is_never_enough() -> list[Patch]:
    """Every proposal waits for the majority."""
    return [(polling, "Proposal", lambda _, read_after_ms: Proposal(True, read_after_ms))]


@bug("lone node decides on its files")
def lone_node_decides_on_its_files() -> list[Patch]:
    """A node carries out its proposals before another member has answered."""
    verdict = polling.verdict
    return [(polling, "verdict", lambda *votes, **counts: verdict(*votes, **counts | {"has_met_member": True}))]


@bug("revoked password returns from a file")
def revoked_password_returns_from_a_file() -> list[Patch]:
    """No revocation holds against an edit or ACL LOAD."""
    return [(Revocations, "forbids", lambda *_, **__: False)]


@bug("password goes with its line")
def password_goes_with_its_line() -> list[Patch]:
    """A node keeps no password for the case that `requirepass` is missing."""
    return [(LastStart, "note_password", lambda *_: None)]


@bug("empty file counts as an edit")
def empty_file_counts_as_an_edit() -> list[Patch]:
    """Lines that have vanished together are proposed for removal."""
    return [(LastStart, "silent", lambda *_: set())]
