"""Sends commands again after their leader has failed, where no command can run twice because of that. Pure.

In an eventually consistent database, only reads are repeated.

A linearizable database, or a shard of one, is a *group* with one leader. This node numbers its commands to each group
in a *series*, and the group keeps their replies in a *ledger* until this node acknowledges them (`consensus.ledgers`).
When a command fails, this node asks the current leader to *close* the series. None of its commands can run after that,
so the ledger shows the `Fate` of each: it gets its kept reply, is sent again in the next series, or fails.

Rule 1: After a failure, the group gets no new command until the series is closed. The next series would erase its
ledger.
Rule 2: While a series is closing, replies are not delivered: a later read may have run before a write that has to be
repeated. Afterwards the commands that have not run are sent again in their order.
Rule 3: A read that is repeated must not see the later writes of its connection. So the ledger keeps its reply if there
are any. In an eventually consistent database, it fails if one of them has the same key (`Job.is_repeatable`).
Rule 4: A command is not sent again if a later one of its connection has run in its group. It fails without an effect.
Rule 5: A command of a linearizable database is retried for up to `RETRY_S` while its client is connected and a majority
of its group answers this node. Otherwise it gets only `WAIT_TIMEOUTS`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from enum import Enum, auto
from typing import Any, Final

from respkv import formats
from respkv.config.settings import Settings
from respkv.consensus.ledgers import REPEATABLE, SMALL_BYTES, WINDOW_BYTES, Fate, Numbered, fate_in, replies_bytes
from respkv.consensus.tickets import Ledger, Ticket
from respkv.coordinator.operations import Operations
from respkv.coordinator.refusals import blames_cluster, denies_effect
from respkv.coordinator.rpc import DISK_BUSY, TIMED_OUT, TOO_LATE
from respkv.databases import is_shard, key_of_group
from respkv.engine.effects import may_write
from respkv.errors import ClientError, NoQuorumError, Outcome, QuorumTimeoutError
from respkv.ids import NodeId
from respkv.keyspace.events import Event, Message
from respkv.leader.internal_names import BARRIER, CLOSE, ELSEWHERE, WAIT
from respkv.leader.jobs import Job
from respkv.leader.waits import decode_wait
from respkv.resp.replies import blobs_in
from respkv.transport import codec
from respkv.transport.steps import Lead, Pause, Step, Steps

WAIT_TIMEOUTS: Final = 2.5
"""How long a command waits for a leader, in units of `request-timeout`. That covers the slowest failover: three
seconds, if the peers of a silent leader cannot agree that it has failed."""
RETRY_S: Final = 20.0
"""How long a linearizable command is retried at most. It must be less than `ledgers.AGE_MAX_S`."""
PAUSE_S: Final = 0.01
"""The pause before each retry. A broken link may not have changed the leader yet."""
QUIET_S: Final = 0.1
UNACKNOWLEDGED_BYTES_MAX: Final = SMALL_BYTES
"""If no command acknowledges this many bytes of replies within `QUIET_S`, an empty command does."""
SILENT_LEADER: Final = NoQuorumError("the key's leader has been silent for too long", outcome=Outcome.NOTHING_DONE)
_NOT_KEPT: Final = QuorumTimeoutError("its reply was lost with the leader", outcome=Outcome.COMMAND_CARRIED_OUT).reply()
_OVERTAKEN: Final = NoQuorumError("a later command of the pipeline has run first", outcome=Outcome.NOTHING_DONE).reply()
_NOT_HELD: Final = 0.0
"""The `Job.held_since` of a command whose wait for a leader has not begun."""
_decode_ledger: Final = codec.decoder(Ledger)
LONG_GAP_MIN_S: Final = 2.5


def long_gap_s(settings: Settings) -> float:
    """Return after how long any client may have given up. That is as long as a command may wait for a leader."""
    return max(WAIT_TIMEOUTS * settings.request_timeout / 1000, LONG_GAP_MIN_S)


class _Attempt(Job):
    """One try of a command in a linearizable database. It may linger in some queue after its series is over."""

    __slots__ = ("_retries", "answer", "began", "is_overtaken", "job", "place", "previous", "series")

    def __init__(self, retries: Retries, job: Job, series: _Series, now: float) -> None:
        super().__init__(
            job.run, job.words, job.keys, is_write=job.is_write, is_blind=job.is_blind, resp=job.resp, quorum=job.quorum
        )
        assert not job.joined, "connections to a linearizable database take no shortcuts"
        self.seen, self.held_since = job.seen, job.held_since
        self._retries = retries
        self.job = job
        """The client's command, which only `deliver` finishes."""
        self.answer = b""
        """What this attempt has got from its leader, and empty until then. The inherited `reply` will not do: if this
        node leads, that is set when the command runs, before a majority has decided it."""
        self.series = series
        self.began = job.retried_since or job.held_since or now
        """When the command first had to wait or failed, or else when this attempt began."""
        self.place = 0
        """Its number in the series, from 1 on. The leader sees it in `numbered` only if it has to keep the reply."""
        self.previous: _Attempt | None = None
        """The command before it in its connection's pipeline."""
        self.is_overtaken = False
        """Whether a later command of its pipeline may have run. If so, it is never sent again."""

    def finish(self) -> None:
        self.answer = self.reply
        self._retries.on_reply(self)

    def has_client_left(self) -> bool:
        return self.job.has_client_left()

    def is_stale(self, *, is_delayed: bool) -> bool:
        return self.job.is_stale(is_delayed=is_delayed)

    def has_result(self) -> bool:
        """Return whether the command's own reply has arrived, and not an error about the cluster."""
        return bool(self.answer) and not blames_cluster(self.answer)

    def deliver(self, reply: bytes) -> None:
        job = self.job
        job.reply, job.last, job.has_replaced = reply, self.last, self.has_replaced
        job.finish()

    def keep_earlier_reads(self) -> None:
        """Have the ledger keep the replies of the reads before this write. If repeated, they would see its effect."""
        earlier = self.previous
        while earlier is not None and earlier.numbered is not None and not earlier.numbered.keeps_reply():
            earlier.numbered.number = earlier.place
            earlier = earlier.previous

    def overtake_earlier(self) -> None:
        """Note that this command may have run, so that the earlier ones of its pipeline cannot run after it."""
        earlier, self.previous = self.previous, None
        while earlier is not None and not earlier.is_overtaken:
            earlier.is_overtaken = True
            earlier = earlier.previous


class _State(Enum):
    """The states of a series. It passes through them once, in this order."""

    ACTIVE = auto()
    """New commands are numbered and sent, and replies are delivered."""
    CLOSING = auto()
    """A command has failed, and this node waits for the ledger. New commands are held, and no reply is delivered."""
    ENDED = auto()
    """The ledger has arrived, or the wait for it has timed out. New commands begin the next series."""


class _Series:
    """The commands of this node to one group, from one failure to the next."""

    def __init__(self, origin: NodeId, *, group: int, number: int, shards: int) -> None:
        self._origin = origin
        self.group = group
        self.number = number
        """Higher than that of every earlier series of this process."""
        self.shards = shards
        """The number of shards when it began, or 0 if the group is no shard. Other shards have other ledgers."""
        self.state = _State.ACTIVE
        self.open: dict[int, _Attempt] = {}
        """The commands that were sent and whose clients have no reply, by ascending number. Empty once ENDED."""
        self.held: list[Job] = []
        """The commands that wait for the next series. Empty unless CLOSING."""
        self._last_number = 0
        self._ticket = Ticket(origin, number, 0, [])
        """Names the series to the leader, and acknowledges replies. The commands of a turn share one."""
        self._turn_number, self._is_ticket_new = -1, False
        """The turn of the last command, and whether the ticket was made in it."""
        self._last_of: dict[int, _Attempt] = {}
        """By connection, its last command of this turn. Earlier turns do not matter: a connection sends no further
        commands to the group until those have their replies."""
        self._received: list[int] = []
        self.received_bytes = 0
        """The kept replies that the next ticket acknowledges, and their length."""

    def add(self, attempt: _Attempt, turn_number: int) -> None:
        """Give a command its number and its ticket, and decide whether the ledger keeps its reply."""
        number = attempt.place = self._last_number = self._last_number + 1
        self.open[number] = attempt
        if turn_number != self._turn_number:
            self._turn_number, self._is_ticket_new = turn_number, False
            self._last_of.clear()
        if (not self._is_ticket_new and needs_ticket(attempt)) or attempt.words[0] == BARRIER:
            self._ticket, self._is_ticket_new = self._next_ticket(), True
        writes = attempt.is_write and (not attempt.words[0].startswith(b"@") or _may_write(attempt.words))
        attempt.numbered = Numbered(self._ticket, number if writes else REPEATABLE)
        if connection := attempt.job.connection_id():
            attempt.previous = self._last_of.get(connection)
            self._last_of[connection] = attempt
            if writes:
                attempt.keep_earlier_reads()

    def _next_ticket(self) -> Ticket:
        received, self._received, self.received_bytes = self._received, [], 0
        floor = next(iter(self.open))
        return Ticket(self._origin, self.number, floor, [number for number in received if number > floor])

    def begin_closing(self) -> None:
        assert self.state is _State.ACTIVE
        self.state = _State.CLOSING

    def end(self) -> tuple[list[_Attempt], list[Job]]:
        """Remove and return the open and the held commands, each in their order."""
        assert self.state is _State.CLOSING
        attempts, held = list(self.open.values()), self.held
        self.state, self.open, self.held, self._last_of = _State.ENDED, {}, [], {}
        return attempts, held

    def remove(self, attempt: _Attempt) -> None:
        del self.open[attempt.place]
        if attempt.numbered is not None and attempt.numbered.keeps_reply():
            self._received.append(attempt.place)
            self.received_bytes += len(attempt.answer)
        if not self.open:
            self._last_of.clear()


def needs_ticket(job: Job) -> bool:
    """Return False for a read whose reply is not kept. It does no harm if it runs late, so it travels without one."""
    return job.is_write or job.words[0] == BARRIER or (job.numbered is not None and job.numbered.keeps_reply())


def _may_write(words: list[bytes]) -> bool:
    """Return whether an internal command can write. `is_write` is set for all of them, even for a blocked XREAD."""
    if words[0] == WAIT:
        return any(may_write(inner) for inner in decode_wait(words[1]).commands.values())
    return may_write(words)


class Retries:
    """The retries of this node's own commands."""

    def __init__(
        self,
        operations: Operations,
        features: formats.Features,
        *,
        start: Callable[[Job], None],
        publish: Callable[[list[Event | Message]], None],
    ) -> None:
        """`start` brings a command to its leader, or raises ClientError."""
        self._operations = operations
        self._coordinator = operations.coordinator
        self._turn = operations.coordinator.turn
        self._features = features
        self._start = start
        self._publish = publish
        self._series: dict[int, _Series] = {}
        """The current series of each group. None of them is ENDED."""
        self._last_series = 0
        """The highest number that this node is known to have given a series."""
        self._has_ledgers = False
        """Whether the cluster's format has ledgers. Until then, commands are not numbered and not retried."""
        self._is_acknowledging = False
        """Whether `_acknowledge` is waiting to run."""
        self.running_count = 0
        """How many series and reads wait for a retry."""

    def patience_s(self) -> float:
        return WAIT_TIMEOUTS * self._coordinator.request_timeout_s

    def _run(self, job: Job, *, refusal: bytes = b"") -> None:
        """Start a command again. If its time is up, it fails with the leader's last refusal, if there was one."""
        if job.held_since and job.held_since + self.patience_s() <= self._turn.now:
            job.reply = refusal or SILENT_LEADER.reply() * job.count()
            job.finish()
            return
        try:
            self._start(job)
        except ClientError as error:
            job.fail(error)

    # --- Eventually consistent databases.

    def try_repeat_read(self, job: Job, *, reply: bytes, leader: NodeId) -> bool:
        """Send a read again that has failed at another node, if that is safe and may help. Returns whether it does."""
        table = self._coordinator.table
        if not job.is_repeatable() or table.routes[job.partition].is_linearizable:
            return False
        has_other_leader = table.first_live[job.partition] != leader
        if not (reply.startswith((TIMED_OUT, TOO_LATE)) or (has_other_leader and blames_cluster(reply))):
            return False
        job.held_since = job.held_since or self._turn.now
        self.running_count += 1
        self._operations.start(self._read_again(job, reply))
        return True

    def _read_again(self, job: Job, failure: bytes) -> Steps:
        yield Pause(self._turn.now + PAUSE_S)
        self.running_count -= 1
        if job.is_repeatable():
            job.hops_count, job.write_by = 0, math.inf
            self._run(job, refusal=failure)
        else:
            job.reply = failure
            job.finish()
        return b""

    # --- Linearizable databases.

    def try_start(self, job: Job) -> bool:
        """Number a command of this node for its group, and start or hold it. Returns False if it gets no number."""
        if job.numbered is not None or job.hops_count or job.words[0] == CLOSE:
            return False
        if not self._has_ledgers:
            self._has_ledgers = self._features.want(formats.LEDGERS)
            if not self._has_ledgers:
                return False
        series = self._series_of(self._coordinator.table.ring.group_of(job.partition))
        if series.state is _State.CLOSING:
            job.retried_since = job.retried_since or job.held_since or self._turn.now
            series.held.append(job)
            return True
        attempt = _Attempt(self, job, series, self._turn.now)
        series.add(attempt, self._turn.number)
        try:
            self._start(attempt)
        except ClientError:
            series.remove(attempt)
            raise
        return True

    def _series_of(self, group: int) -> _Series:
        series, coordinator = self._series.get(group), self._coordinator
        shards = coordinator.table.ring.shards if is_shard(group) else 0
        if series is None or series.shards != shards:
            # The first number comes from the clock, so that it is above those of this node's earlier processes.
            number = self._last_series = (self._last_series or coordinator.clock.next()) + 1
            series = self._series[group] = _Series(coordinator.me, group=group, number=number, shards=shards)
        return series

    def on_reply(self, attempt: _Attempt) -> None:
        """Deliver the reply of an attempt, or begin to close its series if a retry may succeed."""
        series, reply = attempt.series, attempt.answer
        if series.state is not _State.ACTIVE:
            return  # The ledger decides what the client gets.
        if reply.startswith(b"-") and self._is_worth_retry(attempt):
            series.begin_closing()
            self.running_count += 1
            self._operations.start(self._recover(series, since=self._since(attempt)))
            return
        series.remove(attempt)
        if attempt.previous is not None and not denies_effect(reply):
            attempt.overtake_earlier()
        if series.received_bytes > WINDOW_BYTES // 2 and series.open:
            self._acknowledge_now(series.group)  # The leader would soon hold the open commands back.
        elif series.received_bytes > UNACKNOWLEDGED_BYTES_MAX and not self._is_acknowledging:
            self._is_acknowledging = True
            self._operations.start(self._acknowledge())
        attempt.deliver(reply)

    def _since(self, attempt: _Attempt) -> float:
        """Return from when the time for retries counts: from the first refused try, or from the first lost reply."""
        return attempt.began if denies_effect(attempt.answer) else attempt.job.retried_since or self._turn.now

    def _is_worth_retry(self, attempt: _Attempt) -> bool:
        is_transient = blames_cluster(attempt.answer) or attempt.answer == DISK_BUSY
        if not is_transient or not self._may_have_leader(attempt.series):
            return False
        if not denies_effect(attempt.answer) or self._turn.now < attempt.began + self.patience_s():
            return True
        return self._may_retry_for_long(attempt.job, since=attempt.began)

    def _may_retry_for_long(self, job: Job, *, since: float) -> bool:
        """Return whether a command may be retried beyond `WAIT_TIMEOUTS` (rule 5)."""
        return self._turn.now < since + RETRY_S and not job.has_client_left() and self._hears_majority(job.partition)

    def _hears_majority(self, partition: int) -> bool:
        table = self._coordinator.table
        route = table.routes[partition]
        return route.is_linearizable and len(route.counting - table.suspects) >= route.quorum.pw

    def _retry(self, job: Job, *, refusal: bytes = b"") -> None:
        """Start a command in the next series. While it may be retried for long, its timeouts begin anew."""
        job.held_since = _NOT_HELD if self._may_retry_for_long(job, since=job.retried_since) else job.retried_since
        self._run(job, refusal=refusal)

    def _may_have_leader(self, series: _Series) -> bool:
        """Return whether a group still exists, and this node sees a majority of its replicas."""
        table = self._coordinator.table
        partitions = table.ring.deciding.get(series.group)
        if partitions is None or (is_shard(series.group) and table.ring.shards != series.shards):
            return False
        return table.routes[partitions[0]].has_quorum()

    def _recover(self, series: _Series, *, since: float) -> Steps:
        """Find out which commands of a series have run, and send the others again."""
        ledger = yield from self._close(series, since=since)
        self.running_count -= 1
        if self._series.get(series.group) is series:
            del self._series[series.group]
        if ledger is not None and ledger.series != series.number:
            # An earlier process of this node had a faster clock. So the group has run no command of this series.
            self._last_series, ledger = max(self._last_series, ledger.series), Ledger(series.number)
        attempts, held = series.end()
        for attempt in attempts:
            attempt.job.retried_since = attempt.job.retried_since or max(since, attempt.began)
            if ledger is not None and attempt.place in ledger.replies:
                attempt.overtake_earlier()
                # A leader that has replied has also published the command's messages.
                if not attempt.has_result():
                    self._publish([*ledger.messages.get(attempt.place, ())])
        for attempt in attempts:
            self._resolve(attempt, ledger)
        for job in held:
            self._retry(job)
        if ledger is not None and replies_bytes(ledger) > UNACKNOWLEDGED_BYTES_MAX:
            self._acknowledge_now(series.group)  # The next series erases that ledger.
        return b""

    def _resolve(self, attempt: _Attempt, ledger: Ledger | None) -> None:
        """Reply to a command of an ended series, or send it again. Without a ledger, its fate is unknown."""
        if ledger is None or (fate := fate_in(ledger, attempt.place)) is Fate.UNKNOWN:
            attempt.deliver(attempt.answer or TIMED_OUT)
        elif fate is Fate.REPLY_KEPT:
            attempt.deliver(ledger.replies[attempt.place])
        elif fate is Fate.REPLY_OMITTED:
            attempt.deliver(attempt.answer if attempt.has_result() else _NOT_KEPT)
        else:
            assert fate is Fate.NO_EFFECT
            if attempt.words[0] == WAIT:
                attempt.deliver(ELSEWHERE)  # A blocked command then waits again at the current leader.
            elif attempt.is_overtaken:
                attempt.deliver(_OVERTAKEN)
            else:
                self._retry(attempt.job, refusal=attempt.answer if denies_effect(attempt.answer) else b"")

    def _close(self, series: _Series, *, since: float) -> Generator[Step, Any, Ledger | None]:
        """Return the ledger of a series, or None if no leader has closed it in time."""
        words = [CLOSE, key_of_group(series.group), self._coordinator.me.encode(), b"%d" % series.number]
        while True:
            yield Pause(self._turn.now + PAUSE_S)
            if not self._may_have_leader(series):
                return None
            (reply,) = yield Lead([words])
            if not reply.startswith(b"-"):
                ledger: Ledger = _decode_ledger(blobs_in(reply)[0])
                return ledger
            is_awaited = any(self._may_retry_for_long(attempt.job, since=since) for attempt in series.open.values())
            if not is_awaited and self._turn.now >= since + self.patience_s():
                return None

    def _acknowledge(self) -> Steps:
        """Let leaders drop long replies. Otherwise each proposal of another node's clients would carry them."""
        yield Pause(self._turn.now + QUIET_S)
        self._is_acknowledging = False
        for group in [each.group for each in self._series.values() if each.received_bytes > UNACKNOWLEDGED_BYTES_MAX]:
            self._acknowledge_now(group)
        return b""

    def _acknowledge_now(self, group: int) -> None:
        """Send a command without an effect, whose ticket acknowledges the replies so far."""
        self._operations.lead([BARRIER, key_of_group(group)], None, lambda _: None, 2)
