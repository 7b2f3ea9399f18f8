"""Planted bugs in the expiry of the fields of hashes."""

from __future__ import annotations

from respkv.datatypes.elements.cells import entries_of
from respkv.datatypes.types import deadlines
from respkv.datatypes.types.unexpired import Unexpired
from respkv.keyspace.endings import Endings
from respkv.leader.runner import CommandRunner
from respkv.versions.records import FOREVER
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
