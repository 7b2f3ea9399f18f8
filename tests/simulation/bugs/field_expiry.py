"""Planted bugs in the expiry of the fields of hashes and the members of sets."""

from __future__ import annotations

from respkv.datatypes.elements.cells import entries_of
from respkv.datatypes.kinds.hidden import DeadlineKind
from respkv.datatypes.types import deadlines
from respkv.datatypes.types.deadlines import FIELD_DEADLINES, Members, Times
from respkv.datatypes.types.unexpired import Unexpired
from respkv.keyspace import expiring
from respkv.keyspace.endings import Endings
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.runner import CommandRunner
from respkv.node.upkeep.change_streams import ChangeStreams
from respkv.repair.rebuilding.lowest_quorums import LowestQuorums
from respkv.versions.records import FOREVER, HASH, SET
from tests.simulation.bug import Patch, bug


@bug("first deadline stays", faults=(), rare="fields")
def first_deadline_stays() -> list[Patch]:
    """A field that has a deadline gets no other one."""
    set_expiry = Unexpired.set_expiry
    return [
        (Unexpired, "set_expiry", lambda self, name, *rest: self.expire_at_ms(name) or set_expiry(self, name, *rest))
    ]


@bug("deadline lost", faults=(), rare="fields")
def deadline_lost() -> list[Patch]:
    """No field ever expires."""
    set_expiry = Unexpired.set_expiry
    return [(Unexpired, "set_expiry", lambda self, name, *_: set_expiry(self, name, FOREVER))]


@bug("deadline covers unseen values")
def deadline_covers_unseen_values() -> list[Patch]:
    """The latest deadline is in force, whatever another leader has written meanwhile."""
    return [(deadlines, "in_force", lambda field, cell: max(entries_of(cell)[0]) if field and cell else b"")]


@bug("expired fields overtake far writes")
def expired_fields_overtake_far_writes() -> list[Patch]:
    """An expired field is removed while another region's later deadline is on its way."""
    return [(Endings, "elements_until_ms", lambda self: FOREVER)]


@bug("expired fields not decided")
def expired_fields_not_decided() -> list[Patch]:
    """The leader of a linearizable database only hides them."""
    return [(CommandRunner, "_delete_expired_elements", lambda self, job: True)]


@bug("cutoff not written")
def cutoff_not_written() -> list[Patch]:
    """A command runs after one step of the removal, and the key does not record that the rest has expired too."""

    def decide(db, key, features):
        expiring.delete_expired_elements(db, key, until_ms=db.now_ms)
        return True

    return [(expiring, "make_expiry_final", decide)]


@bug("members share the deadlines of fields")
def members_share_the_deadlines_of_fields() -> list[Patch]:
    """Both types have the same hidden type. In a key that is both, it belongs to the hash."""

    def link(self, parts):
        if self.code in parts:
            parts[self.code].link(parts.get(HASH, parts.get(SET)))

    return [(deadlines, "DEADLINES_OF", dict.fromkeys((HASH, SET), FIELD_DEADLINES)), (DeadlineKind, "link", link)]


@bug("added member renews its old deadline")
def added_member_renews_its_old_deadline() -> list[Patch]:
    """SADD writes a new version of a member that expires, with the deadline that its leader knows."""

    def add_member(self, name):
        is_new = name not in self.cells
        self.rewrite(name, b"")
        return is_new

    return [(Unexpired, "add_member", add_member)]


@bug("bulk removal bypasses deadlines")
def bulk_removal_bypasses_deadlines() -> list[Patch]:
    """A replica removes many members at once, and leaves them in the order of expiries."""
    remove = Times.remove
    return [
        (Members, "remove_listed", lambda self, gone, at: self.cells.remove_listed(gone, at)),
        # Their deadlines then look stale. Removing them from that empty order would raise at once.
        (Times, "remove", lambda self, member: self.count and remove(self, member)),
    ]


@bug("expiry waits for a single node")
def expiry_waits_for_a_single_node() -> list[Patch]:
    """Nothing is removed while one replica is down, although it cannot acknowledge a write alone."""
    return [(LowestQuorums, "lowest_beside", lambda self, w: 1)]


@bug("expiry ignores the other side")
def expiry_ignores_the_other_side() -> list[Patch]:
    """Elements are removed although a connection with W=1 may have extended them."""
    return [(LowestQuorums, "lowest_beside", lambda self, w: w)]


@bug("overdue expiry is not named")
def overdue_expiry_is_not_named() -> list[Patch]:
    """A change stream learns of an expiry only from the removal."""
    return [(ChangeStreams, "note_expired", lambda self, key: None)]


@bug("offered elements expire")
def offered_elements_expire() -> list[Patch]:
    """The take of a blocked client finds nothing if the key has expired since the offer."""
    return [(Keyspace, "run_before_expiry", lambda self, key, run, words: run(self, words))]
