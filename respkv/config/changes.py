"""CONFIG SET: check several pairs together, and change all of them or none. Errors use Redis's words.

`stage` validates the pairs of directive and value, and returns them as `Staged` changes for the caller to apply.

Rule 1: `stage` changes nothing. It checks every pair, and the combination of all.
Rule 2: Changes of shared directives take effect when the cluster accepts the new shared config, not before.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from respkv.config import change_streams
from respkv.config.checks import combination_problems, culprit, replicas_problem
from respkv.config.directive import AnyDirective, InvalidArgumentError
from respkv.config.directives import ACCEPTED, lookup
from respkv.config.legacy import SUCCESSORS
from respkv.config.settings import Settings
from respkv.errors import ClientError


class WrongValueError(ClientError):
    """A directive cannot have a value."""

    reason = ""
    """The part of the text that does not speak of CONFIG SET."""


@dataclass(frozen=True, slots=True)
class Staged:
    """Changes that have passed the checks: current names of directives (no aliases), and what CONFIG GET will print."""

    cluster: dict[str, str]
    """Changes for all nodes."""
    node: dict[str, str]
    """Changes for this node."""
    warnings: tuple[str, ...] = ()
    """For the log: the arguments that do not have the effect that they have in Redis."""


def stage(settings: Settings, pairs: Sequence[tuple[bytes, bytes]], *, members: int | None = None) -> Staged:
    """Check the pairs of one CONFIG SET. Raises `ClientError`.

    Args:
        settings: What is set now.
        pairs: The names and arguments, as the client wrote them.
        members: The number of nodes in the ring, if it is known. N cannot be more.
    """
    chosen = _choose(pairs)
    trial = settings.copy()
    for directive, name, text in chosen:
        try:
            trial.assign(directive, [text])
        except InvalidArgumentError as error:
            raise refusal(name, str(error)) from None
    given = [directive.name for directive, _, _ in chosen]
    if trial.fit_peer_queue(given=given):
        given.append("peer-queue-limit")
    if moved := change_streams.move_problem(before=settings, after=trial):
        raise refusal(change_streams.HOME, moved)
    # A ring that has shrunk can make quorums impossible. Unrelated changes stay possible then.
    earlier = _problems(settings, members=members)
    for problem in _problems(trial, members=members):
        if problem not in earlier or culprit(problem, given):
            raise refusal(culprit(problem, given) or given[0], problem)
    warnings = [directive.warning(text) for directive, _, text in chosen]
    staged = Staged(cluster={}, node={}, warnings=tuple(filter(None, warnings)))
    for name in (SUCCESSORS.get(each, each) for each in given):
        (staged.cluster if ACCEPTED[name].is_shared else staged.node)[name] = trial.show(name)
    return staged


def _problems(settings: Settings, *, members: int | None) -> list[str]:
    problems = [*combination_problems(settings, members=members), replicas_problem(settings, members=members)]
    return [problem for problem in (*problems, change_streams.problem_of(settings)) if problem]


def refusal(name: str, reason: str) -> WrongValueError:
    error = WrongValueError(f"CONFIG SET failed (possibly related to argument '{name}') - {reason}")
    error.reason = reason
    return error


def _choose(pairs: Sequence[tuple[bytes, bytes]]) -> list[tuple[AnyDirective, str, str]]:
    """Return each directive with the name and the argument that the client gave.

    Like Redis, check all names before any argument.
    """
    chosen: list[tuple[AnyDirective, str, str]] = []
    for name_bytes, argument in pairs:
        name = name_bytes.decode("utf-8", "surrogateescape")
        directive = lookup(name)
        if directive is None:
            raise ClientError(f"Unknown option or number of arguments for CONFIG SET - '{name}'")
        if directive.at_start:
            raise refusal(name, f"can't set {'protected' if directive.protected else 'immutable'} config")
        if any(directive is other for other, _, _ in chosen):
            raise refusal(name, "duplicate parameter")
        chosen.append((directive, name.lower(), argument.decode("utf-8", "surrogateescape")))
    return chosen
