"""What node a concludes from its own complaints and from the reports of b, c and d."""

from __future__ import annotations

import pytest

from respkv.cluster import published
from respkv.cluster.detector import Symptom
from respkv.cluster.fitness import CLOCK, DISK, Fitness
from respkv.cluster.liveness import Peer
from respkv.cluster.members import Member, MemberState
from respkv.cluster.messages import Report
from respkv.config.founders import MemberAddress


class View:
    """The view of node a. Each step changes it, and is followed by a review."""

    def __init__(self) -> None:
        self.members = {
            name: Member(MemberAddress(host="127.0.0.1", port=1, cluster_port=2, node=name * 40)) for name in "abcd"
        }
        for member in self.members.values():
            member.state, member.generation = MemberState.UP, 1
        self.peers = {each.node: Peer(each, now=0.0) for name, each in self.members.items() if name != "a"}
        self.fitness = Fitness(self.members["a"], {each.node: each for each in self.members.values()}, self.peers)
        self.fitness.use_members({})
        self.complaints: dict[str, Symptom] = {}
        self.now = 0

    def play(self, step: str) -> None:
        self.now += 1
        name, verb, *words = step.split()
        member = self.members[name]
        match verb:
            case "accuses" if name == "a":
                self.complaints = {self.members[each].node: Symptom.SILENT for each in words}
            case "accuses":
                complaints = [(self.members[each].short_id, 1, Symptom.SILENT.value) for each in words]
                self.fitness.take_report(member.node, Report(1, self.now, complaints, [], {}))
            case "reports":
                terms = [(self.members[words[0]].short_id, 1, int(words[-1]))]
                self.fitness.take_report(member.node, Report(1, self.now, [], terms, {}))
            case "answers":
                self.peers[member.node].confirmed_at = self.now
            case "restarts":
                member.generation += 1
            case "dies":
                member.state = MemberState.DOWN
            case "stops":
                member.application[published.REFUSES] = published.STOPPING
            case "runs":
                member.application |= {published.CONFIG_HASH: b"", published.RELEASE: words[0], published.FORMAT: 8}
            case "faults":
                self.fitness.set_fault(words[0], "it is broken")
            case "hangs":
                self.fitness.set_disk_hung(is_hung=True)
            case _:
                assert verb == "recovers"
                self.fitness.end_probation()
        self.fitness.review(self.complaints, self.now)


@pytest.mark.parametrize(
    ("steps", "unfit"),
    [
        ("a accuses d", ""),
        ("a accuses d; b accuses d", "d"),
        ("b accuses a; c accuses a", "a"),
        ("b accuses d; b accuses; a accuses d", ""),
        ("b accuses d; b dies; a accuses d", ""),
        ("b accuses d; b restarts; a accuses d", ""),
        ("b accuses d; d restarts; a accuses d", ""),
        ("d stops; a accuses d; b accuses d", ""),
        # Only a higher term or a new process ends a verdict.
        ("a accuses d; b accuses d; a accuses; b accuses", "d"),
        ("b reports d in term 1", "d"),
        ("b reports d in term 1; d reports d in term 2", ""),
        ("d reports d in term 2; b reports d in term 1", ""),
        ("b reports d in term 1; d restarts", ""),
        ("b reports a in term 1", "a"),
        ("b reports a in term 1; a recovers", ""),
        # A link is broken only if both of its ends have answered since.
        ("b accuses c; c accuses b; b answers", ""),
        ("b answers; c answers; b accuses c; c accuses b; a accuses", ""),
        ("b accuses c; c accuses b; b answers; c answers", "bc"),
        (f"a faults {CLOCK}", "a"),
        (f"a faults {DISK}", ""),
        (f"a faults {DISK}; a hangs", "a"),
        # Release 0.7 ignores terms.
        ("c runs 0.7.0; a accuses d; b accuses d", ""),
        ("c runs 0.7.0; a accuses d; b accuses d; c dies", "d"),
        ("c runs 0.10.0; a accuses d; b accuses d", "d"),
    ],
)
def test_who_is_unfit(steps: str, unfit: str) -> None:
    view = View()
    for step in steps.split("; "):
        view.play(step)
    assert view.fitness.unfit == {name * 40 for name in unfit}


def test_only_a_new_term_must_be_told_to_all_peers() -> None:
    view = View()
    view.play("b reports d in term 1")
    assert view.fitness.has_news
    assert view.fitness.take_news().terms == [(view.members["d"].short_id, 1, 1)]
    view.play("c reports d in term 1")
    assert not view.fitness.has_news
