"""Planted bugs that break the rules of shortcuts. Most leave one on in a linearizable database."""

from __future__ import annotations

from typing import Any

from respkv.coordinator import writes
from respkv.coordinator.routes import Route
from respkv.errors import NoMajorityError
from respkv.leader.batching import CommandBatch
from respkv.leader.executor import Executor
from respkv.leader.jobs import Job
from respkv.leader.runner import CommandRunner
from respkv.linearizable.leadership import NO_MAJORITY, _Leadership
from respkv.node.clients import dispatch, shortcuts
from respkv.storage.store import Store
from tests.simulation.bug import Patch, bug


def _fast_path() -> Patch:
    return shortcuts, "is_linearizable", lambda prefix: False


def _blind_writes() -> Patch:
    """The coordinator refuses blind writes as well, so the bugs about these remove both guards."""
    return writes, "_check_available", lambda route: None


@bug("plain GET left on")
def plain_get_left_on() -> list[Patch]:
    """GET reads the stores of a majority."""
    return [_fast_path()]


@bug("plain SET left on")
def plain_set_left_on() -> list[Patch]:
    """SET writes to the stores of a majority."""
    return [_fast_path(), _blind_writes()]


@bug("blind write hides an expiry")
def blind_write_hides_an_expiry() -> list[Patch]:
    """The leader does not notice that a plain SET replaces a value whose `expired` event is still due."""
    return [(Store, "take_in", Store.merge)]


@bug("expired value repaired")
def expired_value_repaired() -> list[Patch]:
    """A plain GET brings an expired value back to the leader, from a replica that has not removed it yet."""
    return [(Store, "_only_restores", lambda self, old, new: False)]


@bug("blind MSET left on")
def blind_mset_left_on() -> list[Patch]:
    """MSET writes to the stores of a majority."""
    are_linearizable = dispatch._are_linearizable

    def but_mset(command: Any, keys: list[bytes]) -> bool:
        return command.shown_name != "mset" and are_linearizable(command, keys)

    return [(dispatch, "_are_linearizable", but_mset), _blind_writes()]


@bug("run_now left on")
def run_now_left_on() -> list[Patch]:
    """A single replica runs commands at once. Both the session and the route have to allow that."""
    compute = Route._compute_reads

    def instantly(self: Route, *arguments: Any, **named: Any) -> None:
        compute(self, *arguments, **named)
        self.instant_read = self.local_read and self.quorum.r <= 1

    return [_fast_path(), (Route, "_compute_reads", instantly)]


@bug("forwarded versions left on")
def forwarded_versions_left_on() -> list[Patch]:
    """A command runs without a round if the replica that has forwarded it holds the same record."""
    kind_of = Executor._kind_of

    def trusting(self: Executor, queue: Any, route: Route) -> Any:
        is_confirmed = all(self._is_confirmed_by_sender(job, route) for job in queue.waiting)
        kind = kind_of(self, queue, route)
        kind.is_confirmed = is_confirmed
        return kind

    return [(Executor, "_kind_of", trusting)]


@bug("blind commands run unasked")
def blind_commands_run_unasked() -> list[Patch]:
    """If no majority answers about its key, SET is written nevertheless."""
    ask = _Leadership._ask

    def or_blindly(self: _Leadership, batch: CommandBatch) -> Any:
        try:
            yield from ask(self, batch)
        except NoMajorityError:
            if not all(job.is_blind for job in batch.jobs):
                raise
            self._merge(self._rehearse(batch))
            batch.failed(NO_MAJORITY)

    return [(_Leadership, "_ask", or_blindly)]


@bug("script runs on after its restarts")
def script_runs_on() -> list[Patch]:
    """A script that has restarted too often uses further keys as this node holds them."""
    execute = CommandRunner.execute

    def run_on(self: CommandRunner, job: Job) -> None:
        if not job.restarts_left:
            self._host.scripts.has_restarted = True
        execute(self, job)

    return [(CommandRunner, "execute", run_on)]
