"""Runs the batches of commands of a group (see `databases`) on its leader, one batch at a time. Pure.

    take over   get a ballot unless this node has one, or finish a late round (see `consensus.proposer`)
    ask         read the keys that were not used under this ballot from a majority (see also `lagging`)
    check       ask the nodes of blocked clients whether they still run (see `waiting_nodes`)
    rehearse    run the commands, collect their changes as one write, and undo them in the same turn
    decide      have a majority store that write, and merge it. Without a write, have the ballot confirmed
    reply

Rule 1: A write enters the store when it is decided, never before.
Rule 2: Commands whose write was proposed but not decided get -TIMEOUT. All other commands of a failed batch have had no
effect, and are retried, here or on the next leader. They get -NOQUORUM when their time is up, or at once if they came
before an undecided write. The node of the client may then find their replies in a ledger (see `kept_replies`).
Rule 3: An idle leader proposes empty writes, until its last write is in the stores and no proposal names a key. Only
then are tombstones reaped.
Rule 4: A new leader lets the former leader finish its batch, if that node is reachable. So moving a group, or the
return of a node, causes no error.
Rule 5: If a node sees itself as the leader, but the replicas follow another one, it passes its commands to one of those
replicas.
Rule 6: If a node can reach the leader, but the leader is cut off from the other replicas, the node sends its commands
to the next replica.
Rule 7: A round that is only late fails its commands, but the leader keeps its ballot and finishes the round with the
next batch. Dropping the ballot would cost four further rounds, each of which may be late too.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

from respkv.background.local_node import LocalNode
from respkv.cluster.members import MemberState
from respkv.cluster.published import ABSTAINS, REFUSES, STOPPING
from respkv.consensus.ballots import Request, Write, ballot_of, node_of
from respkv.consensus.leaders import find_detours
from respkv.consensus.ledgers import WINDOW_BYTES
from respkv.consensus.proposer import Learning, Proposer
from respkv.consensus.rounds import Rounds
from respkv.coordinator.route_table import RouteTable
from respkv.databases import is_shard, key_of_group, name_of_group
from respkv.errors import ClientError, NoMajorityError, NoQuorumError, Outcome, OverloadedError, QuorumTimeoutError
from respkv.ids import NodeId
from respkv.leader.batching import CommandBatch
from respkv.leader.executor import Executor
from respkv.leader.internal_names import BARRIER, CLOSE, ELSEWHERE, WAIT
from respkv.leader.jobs import HOPS_MAX, NO_ITEMS, Job, extra_time_s, is_deletion
from respkv.linearizable import kept_replies
from respkv.linearizable.abstention import WRONG_CLOCK, Abstention
from respkv.linearizable.lagging import Lagging
from respkv.linearizable.majority_read import ask_majority
from respkv.linearizable.waiting_nodes import FRESH_S, check_nodes
from respkv.repair.anti_entropy.collection_sync import CollectionSyncs
from respkv.resp.writer import INTERNAL_ERROR, OK
from respkv.transport.backoff import Backoff
from respkv.transport.bounds import bytes_in
from respkv.transport.rpc_methods import RAW, RpcHandler, RpcMethod, packed
from respkv.transport.steps import Pause, RpcRequest, Step, Steps
from respkv.versions.records import holds_value

RESIGN: Final = RpcMethod("resign", argument=packed(int), answer=RAW)
"""The leader of a group answers OK once it has no batch under way, and has dropped its ballot."""
RESIGN_TIMEOUTS, RESIGN_UNFIT_TIMEOUTS = 0.5, 0.1
"""In units of `request-timeout`: how long a new leader waits for that answer of a fit node, and of an unfit one."""
LATE_TIMEOUTS: Final = 0.5
"""In the same unit: after a round that takes this long, the others may have replaced this node as the leader."""
IDLE_S: Final = 0.05
"""How long a leader is idle before it proposes an empty write, or takes over without a client's command."""
IDLE_ROUND_TRIPS: Final = 1.5
"""With several regions, an empty write is delayed by this many more round trips. Otherwise the next command of a client
in another region would have to wait for it."""
KNOWN_BYTES_MAX: Final = 32 << 20
"""The memory for `Proposer.known`, of all groups on a node together."""
LOOK_S: Final = 0.25
PAUSE_MIN_S, PAUSE_MAX_S = 0.02, 0.25
"""The shortest and the longest pause of a leader after a failed round."""
OUTVOTED_S: Final = 0.3
"""If the replicas follow another leader for this long, their view is not merely lagging. This node then passes its
commands to one of them (rule 5)."""
DEFERRED_S: Final = 0.005
"""The pause after a batch whose commands all have to wait for an acknowledgement (rule 6 of `consensus.ledgers`)."""
GATHER_SHARE: Final = 0.25
"""After closing a series, a leader waits for this share of a round, so that the retries of near nodes share a batch."""
WRITES_PER_PROPOSAL: Final = 2
SYNCS_MAX: Final = 3
"""How often a batch fetches the collections that it lacks. No leader writes meanwhile, so one sync is enough unless
different replicas answer the next time."""

NO_MAJORITY: Final = NoQuorumError(
    "no majority of the replicas of this database follows its leader", outcome=Outcome.NOTHING_DONE
)
UNDECIDED: Final = QuorumTimeoutError(
    "no majority of the replicas has confirmed the write in time", outcome=Outcome.ALL_OR_NONE
)
_NOT_SENT: Final = NoQuorumError(
    "the leader has not got a large collection from the others yet", outcome=Outcome.NOTHING_DONE
)
_TOO_LONG: Final = ClientError(
    "the write is too long for a linearizable database (proto-max-bulk-len, peer-queue-limit)",
    outcome=Outcome.NOTHING_DONE,
)


class _Upkeep(Job):
    """The empty command that an idle leader runs to take over, or to get its last write into the stores (rule 3).

    It is never passed to another node.
    """

    def __init__(self, group: int) -> None:
        key = key_of_group(group)
        super().__init__(lambda *_: OK, [BARRIER, key], [key], is_write=False, is_blind=False, resp=2, quorum=None)
        self.hops_count, self.write_by = HOPS_MAX, math.inf

    def finish(self) -> None:
        """Do nothing: no client waits for this command."""


class _Leadership:
    """This node as the leader of one group."""

    def __init__(self, group: int, owner: Leaderships) -> None:
        local = self._local = owner.local
        self._owner = owner
        self._executor = owner.executor
        self._turn = local.turn
        self._coordinator = local.coordinator
        self._group = group
        self._home = local.store.layout.first(group)
        self.proposer = Proposer(local.me, local.coordinator.clock, lambda: local.coordinator.actor)
        self._rounds = Rounds(group, local.operations, local.acceptor)
        self._abstention = Abstention(group, local, announce=owner.announce)
        self._lagging = Lagging(group, local, owner.collection_syncs, self._abstention)
        self._backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)
        self._open: tuple[Learning, Request | None] | None = None
        """The proposer's unfinished work, and its open request. If set between batches, a round was late (rule 7)."""
        self.is_busy = False
        self._idle_since = local.turn.now
        self._last_batch_s = 0.0
        """How long the last batch took to be decided. Commands that arrived meanwhile have waited as long."""
        self._fresh_since = 0.0
        """The present batch pops only for nodes that were heard since then."""
        self._resigning: list[RpcRequest] = []
        self._follower: NodeId = ""
        self._outvoted_since = math.inf

    @property
    def is_ready(self) -> bool:
        """Whether this node has a ballot, and no round to finish."""
        return bool(self.proposer.ballot) and self._open is None

    def _leads(self) -> bool:
        """Return whether this node is the leader in its own view, and a present replica with all its data."""
        table, me = self._coordinator.table, self._coordinator.me
        if table.first_live[self._home] != me:
            return False
        route = table.routes[self._home]
        is_whole = route.local_confirms and me in table.primaries(self._home)
        return route.is_linearizable and is_whole and not self._rounds.are_over

    def retire(self) -> None:
        """Never lead again, because the shards have changed. The executor has ended the waits."""
        self._rounds.are_over = True

    def _give_up(self) -> None:
        """Drop the ballot, and end the blocked commands and reservations, which are valid only under that ballot."""
        if self.proposer.ballot:
            self._executor.end_waits(self._home)
        self.proposer.give_up()
        self._open = None

    # --- While no batch runs.

    def upkeep_at(self) -> float:
        if self.is_busy:
            return math.inf
        if self.is_ready and self.proposer.is_at_rest:
            trim_at = self.proposer.ledgers.trim_at
            return max(trim_at, self._idle_since + IDLE_S) if trim_at < math.inf and self._leads() else math.inf
        if not self._leads():
            return math.inf
        is_far = self.is_ready and self._coordinator.table.has_regions
        round_trip_s = max(self._local.membership.far_peers.values(), default=0.0) if is_far else 0.0
        return self._idle_since + IDLE_S + IDLE_ROUND_TRIPS * round_trip_s

    def tick(self, *, has_abstentions: bool) -> None:
        """`has_abstentions` tells whether this node has published any."""
        # A leader with a wrong clock would refuse all writes, and let keys expire at the wrong time.
        is_clock_wrong = self._coordinator.writes.is_clock_wrong
        if is_clock_wrong or has_abstentions or self._abstention.reasons:
            self._abstention.follow(WRONG_CLOCK, applies=is_clock_wrong)
        self._abstention.follow_majority()
        self.proposer.ledgers.drop_dead(self._is_dead)
        if self.is_busy:
            return
        if (self.proposer.ballot or self._open is not None) and (not self._leads() or self._is_outbid()):
            self._give_up()
        if self.upkeep_at() <= self._turn.now:
            self._idle_since = self._turn.now + LOOK_S
            try:
                self._executor.submit(_Upkeep(self._group))
            except ClientError:
                self._give_up()

    def _is_dead(self, node: NodeId) -> bool:
        """Return whether a node is down, and other nodes get no answers from it either."""
        membership = self._local.membership
        return membership.state_of(node) is MemberState.DOWN and membership.fitness.has_failed(node)

    def _is_outbid(self) -> bool:
        """Return whether any replica has promised a higher ballot.

        That replica would refuse all proposals, even if the others accept them.
        """
        ballot = self.proposer.ballot
        return bool(ballot) and (
            self._local.acceptor.ballot(self._group) > ballot or ballot_of(self._rounds.highest_refusal) > ballot
        )

    def resign(self, request: RpcRequest) -> None:
        self._resigning.append(request)
        if not self.is_busy:
            self._answer_resigning()

    def _answer_resigning(self) -> None:
        if self._resigning:
            self._give_up()
        while self._resigning:
            self._resigning.pop().answer(OK)

    # --- A batch.

    def begin(self, batch: CommandBatch) -> None:
        assert not self.is_busy, "one batch at a time"
        self.is_busy = True
        self._local.operations.start(self._run(batch), on_done=partial(self._ended, batch))

    def _ended(self, batch: CommandBatch, reply: bytes) -> None:
        if reply == INTERNAL_ERROR:
            self._give_up()
            batch.failed(UNDECIDED)
        self.is_busy = False
        self._idle_since = max(self._idle_since, self._turn.now)
        self._answer_resigning()
        self._executor.go_on(batch)

    def _run(self, batch: CommandBatch) -> Steps:
        leads = self._leads()
        if not leads or self._is_outbid():
            self._give_up()
        if not leads:
            self._executor.others.redirect(self._take_unstarted(batch))
            return b""
        self._pass_on(batch)
        if not batch.jobs:
            return b""
        try:
            if not self.is_ready:
                yield from self._get_ready()
                self._refill(batch)
            yield from self._ask(batch)
            waits, self._fresh_since = self._executor.waits, self._turn.now - self._last_batch_s - FRESH_S
            if unheard := waits.unheard_nodes(batch.jobs, since=self._fresh_since):
                yield from check_nodes(unheard, batch, waits=waits, coordinator=self._coordinator)
            if self.proposer.ballot:
                began, closes_series = self._turn.now, any(job.words[0] == CLOSE for job in batch.jobs)
                yield from self._decide(batch)
                self._last_batch_s = self._turn.now - began
                if closes_series:
                    yield Pause(self._turn.now + GATHER_SHARE * self._last_batch_s)
        except NoMajorityError as failure:
            follower, is_late = failure.follower, failure.is_late
        else:
            self._backoff.reset()
            self._idle_since = self._turn.now
            return b""
        # Compiled code must not yield inside `except` (rule 4 of `compilation.py`).
        yield from self._try_again(batch, follower=follower, is_late=is_late)
        return b""

    def _take_unstarted(self, batch: CommandBatch) -> list[Job]:
        """Remove and return the commands of a batch, behind the earlier ones that wait for a reservation."""
        jobs, batch.jobs = batch.jobs, []
        return self._executor.waits.take_held(batch.queues[0]) + jobs

    def _refill(self, batch: CommandBatch) -> None:
        """Fail the commands that have timed out by now, and add those that have arrived meanwhile.

        Otherwise a slow leader spends its rounds on commands whose clients have given up, while the next ones time out.
        """
        batch.keep_only(batch.jobs + batch.queues[0].take_until_script())
        self._end_late(batch, self._turn.now)

    def _pass_on(self, batch: CommandBatch) -> None:
        """Pass the commands to a replica that follows another leader (rule 5). `_Upkeep` still tries to take over."""
        if self._turn.now >= self._outvoted_since + OUTVOTED_S and self._follower in self._local.live.links:
            passed = [job for job in batch.jobs if job.hops_count < HOPS_MAX - 1]
            batch.keep_only([job for job in batch.jobs if job.hops_count >= HOPS_MAX - 1])
            for job in passed:
                self._owner.pass_on(job, self._follower)

    def _get_ready(self) -> Generator[Step, Any]:
        had_ballot, late = bool(self.proposer.ballot), self._open
        self._open = None
        yield from self._take_over() if late is None else self._learn(late[0], late=late[1])
        if not had_ballot:
            self._follower, self._outvoted_since = "", math.inf
            self._owner.takeovers_total += 1
            self._turn.events.append(("verbose", f"this node leads {name_of_group(self._group)} now"))

    def _take_over(self) -> Generator[Step, Any]:
        local, acceptor, group = self._local, self._local.acceptor, self._group
        former = yield from local.when_loaded(acceptor.hidden_keys(group), lambda: node_of(acceptor.promise(group)))
        if former != local.me and former in local.table.usable - local.table.suspects:
            share = RESIGN_UNFIT_TIMEOUTS if former in local.table.unfit else RESIGN_TIMEOUTS
            yield RESIGN.to([former], group, timeout_s=share * local.coordinator.request_timeout_s)
        highest = yield from local.when_loaded(acceptor.hidden_keys(group), lambda: acceptor.ballot(group))
        yield from self._learn(self.proposer.take_over(highest))

    def _learn(self, learning: Learning, *, late: Request | None = None) -> Generator[Step, Any]:
        """Carry out the proposer's requests, and merge the decided writes. `late` is a request to finish first."""
        step = next(learning, None) if late is None else late
        while step is not None:
            answers: list[bytes] = []
            if isinstance(step, Request):
                self._open = learning, step
                answers = yield from self._rounds.run(step)
                self._open = None
            elif step and self._coordinator.load_queue.is_unneeded():
                self._merge(step)
            elif step:
                yield from self._local.when_loaded(step[::2], partial(self._merge, step))
            try:
                step = learning.send(answers)
            except StopIteration:
                return

    def _merge(self, write: Write) -> None:
        assert self._open is None, "rule 1: a write enters the store after its round"
        # The write is logged with the next proposal. Until then it is durable as part of the last proposal.
        if self._local.replica.holds[self._home]:
            self._local.store.merge_pairs(write)

    def _ask(self, batch: CommandBatch) -> Generator[Step, Any]:
        """Read the keys that were not used under this ballot. Commands that still lack a key leave the batch."""
        unknown = self.proposer.unknown(batch.keys)
        if unknown and self._owner.limit_known_keys(self):
            unknown = self.proposer.unknown(batch.keys)
        # BARRIER and CLOSE use their key only to find the leader.
        if not unknown or all(job.words[0] in {BARRIER, CLOSE} for job in batch.jobs):
            return
        lacking = yield from self._ask_about(unknown)
        for _ in range(SYNCS_MAX):
            is_complete = bool(lacking) and (yield from self._lagging.complete(lacking))
            # Even without a sync, the last proposals of the former leader may have arrived by now.
            lacking = yield from self._ask_about(list(lacking))
            if not is_complete:
                break
        if lacking and self._lagging.has_deputy(lacking):
            yield Pause(self._turn.now)
            self._lagging.abstain(lacking)
        if lacking and self._coordinator.table.first_live[self._home] != self._local.me:
            self._pass_all(batch)
        elif lacking:
            failed = [job for job in batch.jobs if not lacking.keys().isdisjoint(job.keys)]
            batch.keep_only([job for job in batch.jobs if lacking.keys().isdisjoint(job.keys)])
            for job in failed:
                job.fail(_NOT_SENT)

    def _ask_about(self, keys: list[bytes]) -> Generator[Step, Any, dict[bytes, set[NodeId]]]:
        """Read keys from a majority. Returns the large collections that are incomplete here, with their sources."""
        if not keys:
            return {}
        differing = yield from ask_majority(self._local, keys)
        for key, inequality in differing.items():
            for peer in sorted(inequality.behind):
                self._owner.collection_syncs.repair(peer, key)
        lacking = {key: inequality.ahead for key, inequality in differing.items() if inequality.ahead}
        self.proposer.note_asked([key for key in keys if key not in lacking])
        return lacking

    def _pass_all(self, batch: CommandBatch) -> None:
        """Send all commands to the next leader, even those that have reached the limit of hops."""
        self._give_up()
        for job in self._take_unstarted(batch) + batch.queues[0].take_all():
            if not isinstance(job, _Upkeep):
                job.hops_count = HOPS_MAX - 1
                self._owner.pass_on(job, self._coordinator.table.first_live[self._home])

    def _decide(self, batch: CommandBatch) -> Generator[Step, Any]:
        proposer = self.proposer
        if self._coordinator.load_queue.is_unneeded():
            write = self._rehearse(batch)
        else:
            write = yield from self._local.when_loaded(batch.keys, partial(self._rehearse, batch))
        assert self.is_ready, "rule 7: a late round is finished before the next one"
        if write is None:
            raise NoMajorityError(was_stored=False)
        self._check_length(batch, write)
        if write:
            self._check_room(batch, write)
        if extra_s := extra_time_s(batch.jobs):
            self._rounds.not_late_before = self._turn.now + extra_s
        if write or self._needs_empty_write(batch):
            self._fill_ledgers(batch, write)
            late_at = self._turn.now + LATE_TIMEOUTS * self._coordinator.request_timeout_s
            try:
                yield from self._learn(proposer.propose(write))
            except NoMajorityError as failure:
                if failure.was_stored and write:
                    self._fail_earlier_reads(batch)
                    self._fail_writes(batch, UNDECIDED)
                raise
            self._owner.proposals_total += 1
            kept_replies.settle_messages(batch, is_late=self._turn.now >= late_at)
        elif batch.jobs:
            yield from self._learn(proposer.confirm())
            kept_replies.keep_replies(batch.jobs)
        elif batch.queues[0].waiting and proposer.ledgers.larger_than(WINDOW_BYTES):
            yield Pause(self._turn.now + DEFERRED_S)
        batch.written()

    def _needs_empty_write(self, batch: CommandBatch) -> bool:
        is_untidy = not self.proposer.is_at_rest or self.proposer.ledgers.trim_at <= self._turn.now
        has_barrier = is_untidy and any(job.words[0] == BARRIER for job in batch.jobs)
        return has_barrier or kept_replies.need_proposal(batch.jobs)

    def _fill_ledgers(self, batch: CommandBatch, write: Write) -> None:
        """Bring the ledgers into the state that the proposal of a write carries."""
        ledgers, now = self.proposer.ledgers, self._turn.now
        kept_replies.keep_replies(batch.jobs)
        room_bytes = self._turn.record_bytes_max - self.proposer.carried_bytes() - bytes_in(write)
        ledgers.trim(now, members=self._coordinator.table.ring.places, room_bytes=room_bytes)
        kept_replies.close_series(batch.jobs, ledgers, now)

    def _check_length(self, batch: CommandBatch, write: Write) -> None:
        """If a write is too long for a proposal, run its commands again one by one, and refuse only the long ones."""
        queue = batch.queues[0]
        is_single, queue.singles_count = queue.singles_count > 0, max(queue.singles_count - 1, 0)
        if bytes_in(write) <= self._turn.record_bytes_max // WRITES_PER_PROPOSAL:
            return
        self._give_up()
        if is_single:
            self._fail_writes(batch, _TOO_LONG)
        else:
            queue.singles_count = sum(job.count() for job in batch.jobs)
        raise NoMajorityError(was_stored=False)

    def _check_room(self, batch: CommandBatch, write: Write) -> None:
        """Refuse a write that too few replicas would store. Once it is proposed, its clients can only get -TIMEOUT."""
        route, value = self._coordinator.table.routes[self._home], self._local.membership.application_value
        # A node that is stopping still accepts proposals.
        reasons = [why for node in route.counting if (why := value(node, REFUSES)) and why != STOPPING]
        if not reasons or len(route.counting) - len(reasons) >= route.quorum.pw:
            return
        adding = [job for job in batch.jobs if job.is_write and not is_deletion(job.words)]
        if adding and any(map(holds_value, write[1::2])):
            batch.keep_only([job for job in batch.jobs if not job.is_write or is_deletion(job.words)])
            for job in adding:
                job.has_replaced = False
                job.fail(
                    OverloadedError(f"too few replicas store writes: {min(reasons)}", outcome=Outcome.NOTHING_DONE)
                )
            raise NoMajorityError(was_stored=False)

    def _rehearse(self, batch: CommandBatch) -> Write | None:
        """Return what the commands would change, or None if this node may have lost its copy meanwhile."""
        if not self._leads():
            return None
        self._end_late(batch, self._turn.now)
        kept_replies.admit(batch, self.proposer.ledgers, self._turn.now)
        self._executor.waits.require_heard(since=self._fresh_since)
        if deferred := kept_replies.take_deferred(batch, self.proposer.ledgers):
            self._executor.resume(deferred)
        return self._executor.rehearse(batch, known=self.proposer.known)

    @staticmethod
    def _fail_earlier_reads(batch: CommandBatch) -> None:
        """Fail the reads before the batch's last write. If retried, they could see a later write of their client."""
        last = max([place for place, job in enumerate(batch.jobs) if job.is_write], default=0)
        failed = [job for job in batch.jobs[:last] if not job.is_write]
        batch.keep_only([job for place, job in enumerate(batch.jobs) if job.is_write or place >= last])
        for job in failed:
            job.fail(NO_MAJORITY)

    @staticmethod
    def _fail_writes(batch: CommandBatch, error: ClientError) -> None:
        failed = [job for job in batch.jobs if job.is_write]
        batch.keep_only([job for job in batch.jobs if not job.is_write])
        for job in failed:
            job.has_replaced = False
            job.fail(error)

    @staticmethod
    def _end_refused(batch: CommandBatch) -> None:
        """Send the refusals. If retried here, such a command would overtake earlier ones that wait for a script."""
        refused = [job for job in batch.jobs if job.is_refused()]
        batch.keep_only([job for job in batch.jobs if not job.is_refused()])
        for job in refused:
            job.finish()

    def _end_late(self, batch: CommandBatch, now: float) -> None:
        for job in batch.take_late(now):
            job.fail(NO_MAJORITY)

    def _try_again(self, batch: CommandBatch, *, follower: NodeId, is_late: bool) -> Generator[Step, Any]:
        """Retry the commands that have had no effect, after a pause. The ballot is kept only after a late round."""
        turn = self._turn
        if not is_late:
            self._give_up()
        elif self.proposer.ballot:
            self._executor.end_waits(self._home)
            # Propose no write until a majority has answered again, because a proposed write can only fail with
            # -TIMEOUT.
            self._open = self._open or (self.proposer.confirm(), None)
        self._owner.failed_rounds_total += 1
        self._follower = follower
        self._outvoted_since = min(self._outvoted_since, turn.now) if follower else math.inf
        self._answer_resigning()
        batch.keep_only([job for job in batch.jobs if not isinstance(job, _Upkeep)])
        self._end_refused(batch)
        if follower and not batch.jobs:
            # Do not pause: commands that are only passed on (rule 5) must not wait, and `_Upkeep` has its own timer.
            return
        for job in batch.jobs:
            job.reply, job.events = b"", NO_ITEMS
        yield Pause(turn.now + self._backoff.failed() * self._owner.rng.uniform(0.5, 1.0))
        # Fail commands early, before the client's node times out: that node could only reply -TIMEOUT.
        self._end_late(batch, turn.now + self._local.coordinator.request_timeout_s / 2)
        jobs, batch.jobs = batch.jobs, []
        self._executor.resume([job for job in jobs if job.write_by < math.inf])
        for job in [job for job in jobs if job.write_by == math.inf]:
            # A job without a deadline is a blocked command that had been served.
            job.reply = ELSEWHERE if job.words[0] == WAIT else NO_MAJORITY.reply()
            job.finish()


class Leaderships:
    """This node's leadership of each group."""

    def __init__(
        self,
        local: LocalNode,
        executor: Executor,
        collection_syncs: CollectionSyncs,
        *,
        pass_on: Callable[[Job, NodeId], None],
        announce: Callable[[], None],
        detours: dict[int, NodeId],
        rng: random.Random,
    ) -> None:
        """`pass_on` sends a command to another node, which forwards it to the leader in its own view.

        `announce` is for `Abstention`. This object keeps `detours` up to date: it maps each group to which rule 6
        applies to the node that gets its commands.
        """
        self.local = local
        self.executor = executor
        self.collection_syncs = collection_syncs
        self.pass_on = pass_on
        self.announce = announce
        self.rng = rng
        self._detours = detours
        self._leaderships: dict[int, _Leadership] = {}
        self._coordinator = local.coordinator
        self._shards = 0
        self._routed_here: list[_Leadership] = []
        """The leaderships of the groups whose commands `_table` routes to this node. No other group needs upkeep."""
        self._table: RouteTable | None = None
        self._look_at = 0.0
        local.membership.publish(ABSTAINS, 0)
        self.takeovers_total = self.proposals_total = self.failed_rounds_total = 0

    def _of(self, group: int) -> _Leadership:
        if group not in self._leaderships:
            self._leaderships[group] = _Leadership(group, self)
            self._table = None
        return self._leaderships[group]

    def begin(self, batch: CommandBatch) -> None:
        """Run a batch of one group, and end it."""
        self._of(self._coordinator.table.ring.group_of(batch.queues[0].partition)).begin(batch)

    def follow_routes(self) -> None:
        if self._shards != self.local.table.ring.shards:
            self._shards = self.local.table.ring.shards
            for group in [each for each in self._leaderships if is_shard(each)]:
                self._leaderships.pop(group).retire()
        self._table = None

    def led(self) -> list[int]:
        """Return the groups for which this node has a ballot."""
        return sorted(group for group, each in self._leaderships.items() if each.proposer.ballot)

    def next_due(self) -> float:
        table = self._coordinator.table
        if not table.ring.linearizable:
            return self._look_at if self._detours or (self._leaderships and self.led()) else math.inf
        if table is not self._table:
            self._list_routed_here(table)
        due = self._look_at
        for each in self._routed_here:
            due = min(due, each.upkeep_at())
        return due

    def _list_routed_here(self, table: RouteTable) -> None:
        layout, me = table.ring.layout, self._coordinator.me
        groups = [group for group in self._leaderships if table.first_live[layout.first(group)] == me]
        self._table, self._routed_here = table, [self._leaderships[group] for group in groups]

    def limit_known_keys(self, asking: _Leadership) -> bool:
        """Forget the known keys if they take too much memory, and return whether they were forgotten.

        Another group that is in the middle of a batch keeps its keys, because the batch relies on them.
        """
        leaderships = self._leaderships.values()
        if sum(each.proposer.known_bytes for each in leaderships) <= KNOWN_BYTES_MAX:
            return False
        for each in leaderships:
            if each is asking or not each.is_busy:
                each.proposer.forget_keys()
        return True

    def tick(self) -> None:
        local = self.local
        self._look_at = local.turn.now + LOOK_S
        has_abstentions = bool(local.membership.application_value(local.me, ABSTAINS))
        for group in sorted({*local.table.ring.deciding, *self._leaderships}):
            self._of(group).tick(has_abstentions=has_abstentions)
        self._detours.clear()
        self._detours.update(find_detours(local.table, local.membership, me=local.me))

    def rpc_handlers(self) -> list[RpcHandler]:
        return [RESIGN.served_by(self._serve_resign)]

    def _serve_resign(self, request: RpcRequest, group: int) -> None:
        if group in self._leaderships:
            self._leaderships[group].resign(request)
        else:
            request.answer(OK)
