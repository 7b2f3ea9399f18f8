"""`respkv ready --wait`: waits until the next node may be restarted.

In a rolling restart, stopping the next node too early can cost a quorum. This command polls all members in rounds, and
prints what it is still waiting for.

Rule 1: Each member is asked for its own view. Gossip may still show the hints and states from before a restart.
Rule 2: One good round is not enough. A node that does not see the restarted one yet can leave hints on a node that was
asked earlier in the round. So all rounds have to pass for some time.
Rule 3: Only INFO, CLUSTER INFO and RESPKV STATUS are used, which the nodes of earlier releases answer too.
Rule 4: Present health is not enough. The cluster must work during the stop, and the node must be able to return.
"""

from __future__ import annotations

import copy
import re
import sys
import time
from collections.abc import Container, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

import msgspec

from respkv.cli.node_lists import show_names
from respkv.cli.output import say, warning
from respkv.cli.probe import NO_ANSWER, NOT_READY, READY, fields_of
from respkv.cli.probe_connection import CommandRefusedError, NoAnswerError, PasswordRefusedError, ProbeConnection
from respkv.cli.probe_target import Target, target_of
from respkv.cli.restart_risks import risks_in
from respkv.cli.status_warnings import unused_node_problems
from respkv.client.replies import why_not_ready
from respkv.cluster.fitness import PROBATION
from respkv.cluster.published import GOSSIP_S
from respkv.commands.cluster.reports import Node, Status
from respkv.config.quoting import printable, printable_lines
from respkv.errors import RespkvError

LOOK_S: Final = 0.5
STEADY_S: Final = 2.0
"""How long all rounds have to pass (rule 2). Nodes note who is behind once a second."""
REMINDER_S: Final = 10.0
"""How often a reason is printed again if only its numbers have changed."""
CONNECTIONS_MAX: Final = 16
_NUMBER: Final = re.compile(r"\d+|(\d+[ms])+\.")
"""A count, or a short duration at the end of a sentence."""


class View(NamedTuple):
    """What one node says about itself and its cluster."""

    fields: Mapping[str, str]
    status: Status

    @property
    def node(self) -> str:
        return self.fields["respkv_node_id"]


class Round(NamedTuple):
    """The result of asking all members once."""

    obstacle: str
    """Empty if all checks have passed."""
    unasked: Mapping[str, str] = {}
    """Why some members could not be asked, by their names. They are judged by the gossip that the others have."""
    has_answer: bool = True
    """Whether the node that the options name has answered."""
    accepted_risks: Sequence[str] = ()


def wait_for_next_restart(options: Mapping[str, str], *, timeout_s: float, accepts_risks: bool) -> int:
    """Print what is awaited, and return the exit code. Checks that pass at the timeout are still confirmed."""
    deadline, passed_at = time.monotonic() + timeout_s, None
    said, remind_at = "", 0.0
    while True:
        began_at = time.monotonic()
        try:
            # The file is read again, because a node creates its Unix socket only when it has started.
            found = _ask_all(target_of(options), accepts_risks=accepts_risks)
        except NoAnswerError as error:
            print(printable_lines(f"respkv: {error}"), file=sys.stderr, flush=True)
            return NO_ANSWER
        now = time.monotonic()
        if not found.obstacle:
            passed_at = now if passed_at is None else passed_at
            if began_at - passed_at >= STEADY_S + (GOSSIP_S if found.unasked else 0.0):
                for name, reason in found.unasked.items():
                    say(printable(f"node {name} was checked by gossip, because it cannot be asked: {reason}"))
                for risk in found.accepted_risks:
                    say(printable(warning(risk).plain))
                say("ready: the next node may be restarted")
                return READY
        elif now >= deadline:
            say(printable(f"not ready after {timeout_s:g} s: {found.obstacle}"))
            return NOT_READY if found.has_answer else NO_ANSWER
        else:
            passed_at = None
            if found.obstacle != said and (now >= remind_at or _words(found.obstacle) != _words(said)):
                said, remind_at = found.obstacle, now + REMINDER_S
                say(printable(f"waiting: {said}"))
        time.sleep(LOOK_S)


def _words(text: str) -> list[str]:
    return [word for word in text.split() if not _NUMBER.fullmatch(word)]


def _ask_all(target: Target, *, accepts_risks: bool) -> Round:
    """Raises RespkvError if waiting cannot help."""
    try:
        first = _view_of(target)
    except PasswordRefusedError, CommandRefusedError:
        raise
    except NoAnswerError as error:
        return Round(str(error), has_answer=False)
    if obstacle := _obstacle_in([first], unasked=()):
        return Round(obstacle)
    peers = [node for node in first.status.nodes if node.id != first.node and not node.has_left]
    with ThreadPoolExecutor(CONNECTIONS_MAX) as pool:
        answers = list(pool.map(partial(_view_of_peer, like=target), peers))
    unasked = {node.name: answer for node, answer in zip(peers, answers, strict=True) if isinstance(answer, str)}
    views = [first, *(answer for answer in answers if isinstance(answer, View))]
    return judge(views, unasked=unasked, accepts_risks=accepts_risks)


def judge(views: Sequence[View], *, unasked: Mapping[str, str], accepts_risks: bool) -> Round:
    """Check the present health, and then the next restart (rule 4)."""
    if obstacle := _obstacle_in(views, unasked=unasked):
        return Round(obstacle)
    risks = dict.fromkeys(risk for view in views for risk in risks_in(view.status, view.fields))
    if not accepts_risks and (avoidable := [risk.text for risk in risks if risk.is_avoidable]):
        return Round(f"{avoidable[0]}. To restart anyway, pass --accept-risks")
    return Round("", unasked, accepted_risks=[risk.text for risk in risks])


def _view_of(target: Target) -> View:
    with closing(ProbeConnection(target)) as connection:
        try:
            fields = fields_of(connection, target, "tls")
            return View(fields, msgspec.json.decode(connection.execute_command("RESPKV", "STATUS"), type=Status))
        except (ValueError, LookupError, msgspec.MsgspecError) as error:
            raise connection.strange(repr(error)) from None


def _view_of_peer(node: Node, *, like: Target) -> View | str:
    """Ask a member with the password and the certificates of another one. Returns a reason if that fails."""
    if not node.port:
        return "it announces no port for clients"
    target = copy.copy(like)
    target.host, target.port, target.socket = node.host, node.port, ""
    try:
        view = _view_of(target)
    except RespkvError as error:
        return str(error)
    return view if view.node == node.id else f"another node answers at {target}"


def _obstacle_in(views: Sequence[View], *, unasked: Container[str]) -> str:
    """Return why no node may be stopped now, or an empty string."""
    for view in views:
        name, members = view.node[:8], [node for node in view.status.nodes if not node.has_left]
        if problems := unused_node_problems(view.status):
            return problems[0]
        if reason := why_not_ready(view.fields):
            return f"node {name} is not ready: {reason}"
        for node in members:
            if problem := _problem_of(node):
                return f"node {node.name} {problem}, as {name} sees it"
            if node.name in unasked and (
                unreachable := [each.name for each in members if each.name in node.cannot_reach]
            ):
                return f"node {node.name} cannot reach {show_names(unreachable)}"
        if (counting := int(view.fields["respkv_nodes_counting"])) < len(members):
            return f"node {name} counts only {counting} of {len(members)} nodes for quorums"
    return ""


def _problem_of(node: Node) -> str:
    if node.state != "up":
        return f"is {node.state}"
    if node.rebuilding or node.must_rebuild:
        return "has yet to copy its data from the other replicas"
    if node.survey_percent_left:
        return f"has yet to count {node.survey_percent_left} % of its keys"
    if node.refuses_writes:
        return f"stores no writes: {node.refuses_writes}"
    # A node on probation stores and votes, and leads at once if no other replica can.
    if node.problem is not None and node.problem.kind != PROBATION:
        return f"has a problem: {node.problem.text}"
    if node.hints_held_for:
        return f"has yet to receive {node.hints_held_for} hints"
    return "has missed writes, and waits for anti-entropy or `respkv repair`" if node.behind else ""
