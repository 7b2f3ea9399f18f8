"""Choose the next ring by a majority of the nodes that hold partitions. Pure.

Which ring follows the present one is decided once, by the two rounds of Paxos (Lamport, "Paxos Made Simple", 2001):

    promise   The proposer asks the voters to accept no lower ballot. They answer with the ring that they have
              accepted, if any.
    accept    It asks them to accept its ring. If any voter has accepted one, it proposes the one with the highest
              ballot instead.

Rule 1: the voters are those of the present ring.
Rule 2: a voter answers once its vote is on the disk.
Rule 3: a node whose directory was copied may have forgotten its votes. So it counts towards a majority only once the
ring names its new directory. A node that has lost its disk is another node.
Rule 4: if all active members answer, copies count as well. A member with a later ring would refuse to answer, so no
forgotten vote has had an effect on any of them. A recovery asks all members but the lost ones in the same way.
Rule 5: a recovery leaps over some epochs, but competes for the same votes. So it finishes a ring first that a remaining
node has accepted.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from respkv.cluster.advice import IF_GONE
from respkv.cluster.state import ClusterState
from respkv.errors import ClientError, NoQuorumError, Outcome, PeerProtocolError, QuorumTimeoutError
from respkv.ids import NodeId
from respkv.placement import next_ring
from respkv.placement.decoding import decode_ring
from respkv.placement.ring import Ring
from respkv.resp.writer import OK
from respkv.transport.rpc_methods import RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, Rpc, RpcRequest, Steps

ATTEMPTS_MAX = 10
CHANGES_MAX = 5
PAUSE_S = 0.05
"""The first pause after another proposer was faster. It grows, and is random, so that one of two proposers succeeds."""
ANSWER_S_MAX = 5.0
PATIENCE_MAX = 64
UNFINISHED_S = 2.0
"""An accepted ring that is not in force after this time has lost its proposer."""

Ballot = tuple[int, str]
"""A number and the actor that proposes. Higher ballots win. A restarted node is another actor, so it never uses a
ballot again."""
NO_BALLOT: Ballot = (0, "")


class Votes(msgspec.Struct, frozen=True, array_like=True):
    """What a node has promised and accepted for the ring after the present one. This is a small file."""

    disk: str
    epoch: int = 0
    """The epoch that these votes are for: the epoch of the current ring, plus 1."""
    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    ring: bytes = b""


class Proposal(msgspec.Struct, array_like=True):
    """A proposer asks for a promise, or if it names a ring, to accept that."""

    epoch: int
    """As in `Votes`."""
    ballot: Ballot
    ring: bytes = b""


_VOTES: Final = packed(Votes)
VOTE: Final = RpcMethod("ring-vote", argument=packed(Proposal), answer=_VOTES)


class RingChangedError(ClientError):
    """Another ring was chosen meanwhile."""


class Electorate(NamedTuple):
    """The nodes that are asked, and how many of them must agree."""

    nodes: frozenset[NodeId]
    needed: int
    disks: Mapping[NodeId, str]
    """The nodes that count only with a certain directory."""

    def counted(self, answers: Mapping[NodeId, Votes]) -> dict[NodeId, Votes]:
        return {node: votes for node, votes in answers.items() if self.disks.get(node, votes.disk) == votes.disk}

    def follows(self, answers: Mapping[NodeId, Votes], ballot: Ballot) -> bool:
        """Return whether enough nodes have followed a proposal."""
        return sum(votes.promised == ballot for votes in self.counted(answers).values()) >= self.needed

    def decisive_copies(self, answers: Mapping[NodeId, Votes]) -> frozenset[NodeId]:
        """Return the nodes that have answered from copied directories, if the other answers are too few."""
        counted = self.counted(answers)
        return frozenset(answers.keys() - counted.keys() if len(counted) < self.needed <= len(answers) else ())


def _majority(ring: Ring) -> Electorate:
    disks = {member.node: member.disk for member in ring.members if member.disk}
    return Electorate(ring.voters, len(ring.voters) // 2 + 1, disks)


def _all_of(nodes: frozenset[NodeId]) -> Electorate:
    return Electorate(nodes, len(nodes), {})


class CopiedVotersError(NoQuorumError):
    """There is no majority without nodes whose directories are copies, and a member is away."""


class RingPaxos:
    """The votes of this node, and the rings that it proposes."""

    def __init__(self, cluster: ClusterState, *, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self.votes = Votes(f"{rng.getrandbits(64):016x}")
        self._voted_at = 0.0
        self._highest = 0
        """The highest number of a ballot that this node has seen."""
        self._patience = 1
        """How many times longer than usual it waits for votes. It doubles when a vote is late, because each is written
        to a disk first."""

    def restore(self, content: bytes) -> None:
        """Load the small file of the last process. Without one, this directory is new."""
        if content:
            self.votes = _VOTES.decode(content)
        else:
            self._cluster.votes_file.write(_VOTES.encode(self.votes))

    def forget_votes(self) -> None:
        """Vote as another directory from now on, because this one may lack votes (rule 3)."""
        self.votes = Votes(f"{self._rng.getrandbits(64):016x}")
        self._cluster.votes_file.write(_VOTES.encode(self.votes))

    # --- Voting.

    def rpc_handlers(self) -> list[RpcHandler]:
        return [VOTE.served_by(self._vote)]

    def _vote(self, request: RpcRequest, proposal: Proposal) -> None:
        """Answer with the votes of this node, after it has followed the proposal if it can."""
        votes, cluster = self.votes, self._cluster
        if proposal.epoch != cluster.ring.epoch + 1 or not cluster.is_bootstrapped:
            request.answer(b"-ERR this node knows another ring, or none\r\n")
            return
        if votes.epoch != proposal.epoch:
            votes = Votes(votes.disk, proposal.epoch)
        if proposal.ballot >= votes.promised:
            votes = msgspec.structs.replace(votes, promised=proposal.ballot)
            if proposal.ring:
                _check_ring(proposal.ring, present=cluster.ring)
                votes = msgspec.structs.replace(votes, accepted=proposal.ballot, ring=proposal.ring)
            self._voted_at = cluster.turn.now
        if votes != self.votes:
            self.votes = votes
            cluster.votes_file.write(_VOTES.encode(votes))
        cluster.votes_file.when_saved(lambda: request.answer(VOTE.encode_answer(votes)))

    # --- Proposing.

    def change(self, make: Callable[[Ring], Ring], *, lost: frozenset[NodeId] = frozenset()) -> Steps:
        """Have the ring chosen that `make` returns for the present one.

        It is called again if the ring changes meanwhile.
        """
        for _ in range(CHANGES_MAX):
            with contextlib.suppress(RingChangedError):
                return (yield from self.choose(make(self._cluster.ring), lost=lost))
        raise RingChangedError(
            "the ring changes all the time", outcome=Outcome.NOTHING_CHANGED, tail=" by this command"
        )

    def choose(self, wanted: Ring, *, lost: frozenset[NodeId] = frozenset()) -> Steps:
        """Have a ring chosen as the next one. Returns OK, or raises a ClientError.

        If nodes are `lost` for ever, or too many directories are copies, all other members have to agree instead of a
        majority of the voters.
        """
        cluster, present = self._cluster, self._cluster.ring
        epoch = present.epoch + 1
        electorate = _all_of(present.active - lost) if lost else _majority(present)
        copies: frozenset[NodeId] = frozenset()
        proposed = b""
        """What this call has proposed of its own."""
        give_up_at = cluster.turn.now + cluster.settings.request_timeout / 1000
        for attempt in range(ATTEMPTS_MAX):
            if cluster.ring.encoded == proposed:
                # Another proposer has finished it.
                return OK
            if cluster.ring is not present or not _can_follow(wanted, present):
                msg = f"the ring is now of epoch {cluster.ring.epoch}, and this change was meant for an earlier one"
                raise RingChangedError(f"{msg}; look again")
            self._highest += 1
            ballot = (self._highest, cluster.actor.hex())
            asked = [node for node in cluster.live_peers() if node in electorate.nodes]
            if len(asked) < electorate.needed or cluster.turn.now >= give_up_at:
                break
            promises = yield from self._ask(asked, Proposal(epoch, ballot))
            copies = electorate.decisive_copies(promises) or copies
            if copies and electorate.disks and present.active.issubset(cluster.live_peers()):
                electorate = _all_of(present.active)
                continue
            if electorate.follows(promises, ballot):
                counted = electorate.counted(promises)
                ring = max(counted.values(), key=lambda votes: votes.accepted).ring
                if not ring:
                    disks = {node: votes.disk for node, votes in counted.items() if not present.is_outsider(node)}
                    ring = proposed = next_ring.with_disks(wanted, disks).encoded
                if electorate.follows((yield from self._ask(asked, Proposal(epoch, ballot, ring))), ballot):
                    chosen = decode_ring(ring)
                    if cluster.ring.epoch < chosen.epoch:
                        cluster.use_chosen(chosen)
                    if ring == proposed:
                        return OK
                    continue
            yield Pause(cluster.turn.now + self._rng.uniform(0.5, 1.0) * PAUSE_S * 2**attempt)
        if proposed:
            raise QuorumTimeoutError("too few nodes have answered; the change may still be carried out")
        raise self._no_quorum(electorate, copies)

    def _no_quorum(self, electorate: Electorate, copies: frozenset[NodeId]) -> NoQuorumError:
        unreachable = self._cluster.ring.active.difference(self._cluster.live_peers())
        if copies and unreachable:
            return CopiedVotersError(
                f"the ring cannot change while {_names(unreachable)} is away, "
                f"because {_names(copies)} started with a copied "
                f"directory and may have forgotten votes. Start all members. {IF_GONE}",
                outcome=Outcome.NOTHING_CHANGED,
            )
        return NoQuorumError(
            f"{electorate.needed} of the {len(electorate.nodes)} nodes that choose the ring have to answer, "
            "and fewer do",
            outcome=Outcome.NOTHING_CHANGED,
        )

    def _ask(self, voters: Sequence[NodeId], proposal: Proposal) -> Generator[Rpc, Any, dict[NodeId, Votes]]:
        """Ask some voters. Returns the votes of those that answer."""
        # Operators wait for the two rounds of an attempt, and get an error after about twice the timeout of other
        # commands.
        turn, usual_s = self._cluster.turn, self._cluster.settings.request_timeout / 2000
        asked_at = turn.now
        answers = yield from VOTE.ask(voters, proposal, timeout_s=min(usual_s * self._patience, ANSWER_S_MAX))
        if answers.missing:
            self._patience = min(2 * self._patience, PATIENCE_MAX)
        elif turn.now - asked_at < usual_s / 2:
            # Only after quick answers. Otherwise the second round with far voters would always time out.
            self._patience = 1
        found = {node: votes for node, votes in answers.good.items() if votes.epoch == proposal.epoch}
        self._highest = max(self._highest, *(votes.promised[0] for votes in found.values()), 0)
        return found

    def unfinished(self) -> Ring | None:
        """Return a ring that this node accepted some time ago and that is not in force. Propose it again."""
        votes, cluster = self.votes, self._cluster
        is_open = (
            votes.ring and votes.epoch == cluster.ring.epoch + 1 and cluster.turn.now - self._voted_at >= UNFINISHED_S
        )
        return decode_ring(votes.ring) if is_open else None


def _names(nodes: frozenset[NodeId]) -> str:
    return ", ".join(sorted(node[:8] for node in nodes))


def _can_follow(ring: Ring, present: Ring) -> bool:
    return ring.epoch - present.epoch in {1, next_ring.RECOVERY_LEAP}


def _check_ring(data: bytes, *, present: Ring) -> None:
    try:
        ring = decode_ring(data)
    except msgspec.MsgspecError as error:
        raise PeerProtocolError(str(error)) from None
    if not _can_follow(ring, present):
        raise PeerProtocolError("a proposed ring of another epoch")
