"""The batches of commands that a leader runs together, and the queues that they are taken from. Pure.

Commands on one ring partition, or on one database whose keys all have the same leader, wait in a queue. The commands of
queues with the same replicas form a batch. A batch needs only one *version check*, which asks the replicas for newer
versions of its keys, and one replicated write.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import takewhile

from respkv.config.quorums import Quorums
from respkv.coordinator.batches import WriteBatch
from respkv.coordinator.routes import Route
from respkv.coordinator.rpc import LEADER_TIMED_OUT
from respkv.errors import ClientError, Outcome, QuorumTimeoutError
from respkv.keyspace.events import Event, Message
from respkv.leader.jobs import HOPS_MAX, NO_ITEMS, Job
from respkv.leader.summaries import EqualKeys
from respkv.placement.layout import Layout
from respkv.placement.ring import Ring
from respkv.versions.records import is_identity


def _asks_for_regions(job: Job, default: Quorums) -> bool:
    return (job.quorum or default).regions > 1


class BatchKind:
    """What queues must have in common to share a batch, besides their replicas.

    Reads are kept apart from writes, and keys in memory from keys on disk, so that fast commands do not wait for slow
    ones. Blind writes, which read nothing, run even if the version check fails, so they share a batch only with each
    other.
    """

    __slots__ = ("is_alone", "is_blind", "is_cold", "is_confirmed", "is_write", "piece", "queues", "quorum")

    def __init__(self, queue: PartitionQueue, *, is_alone: bool) -> None:
        self.queues = [queue]
        """The queues of this kind that were found in this turn."""
        self.is_alone = is_alone
        """Whether the batch takes no other queue."""
        self.is_blind = queue.waiting[0].is_blind
        self.is_write = False
        self.is_confirmed = True
        """Whether the commands need no version check, because the replica that forwarded them has the same records as
        this node (rule 6 of `executor`)."""
        self.is_cold = False
        self.piece = 0
        """If keys are on disk: the number of the chunk of keys that is loaded together."""
        self.quorum: Quorums | None = None
        """A quorum that is strict enough for every command."""

    def join_any(self, others: list[BatchKind]) -> bool:
        """Add the queues to an equal kind in `others`, which have the same replicas. Returns whether there was one."""
        for other in reversed(others):
            if (
                other.is_write == self.is_write
                and other.is_confirmed == self.is_confirmed
                and other.is_blind == self.is_blind
                and other.is_cold == self.is_cold
                and other.piece == self.piece
                and (other.quorum is self.quorum or other.quorum == self.quorum)
            ):
                other.queues.extend(self.queues)
                return True
        return False


class CommandBatch:
    """Commands that share a version check and a write."""

    __slots__ = (
        "_doubtful",
        "_fenced",
        "_layout",
        "_publish",
        "_writes_left",
        "asked_at",
        "equal_keys",
        "events",
        "has_run",
        "is_repeated",
        "jobs",
        "keys",
        "partitions",
        "queues",
        "quorum",
        "routes",
        "syncs_count",
    )

    def __init__(
        self,
        queues: list[PartitionQueue],
        quorum: Quorums | None,
        *,
        layout: Layout,
        routes: list[Route],
        doubtful: set[bytes],
        fenced: set[int],
        publish: Callable[[list[Event | Message]], None],
    ) -> None:
        """Take the commands that wait in some queues. All of them go to the same replicas.

        `doubtful` has the keys of a write that is failing, and `fenced` is that of the executor.
        """
        self._layout = layout
        self._doubtful = doubtful
        self._fenced = fenced
        self._publish = publish
        self._writes_left = 1
        self.asked_at = math.inf
        """When its version check was sent."""
        self.is_repeated = False
        """Whether that check repeats one that has crossed a gap."""
        self.has_run = False
        """Whether its commands have begun to run. Until then, any of them may yet be held."""
        self.syncs_count = 0
        """How often the batch has waited because a large collection differed between replicas."""
        self.events: list[Event | Message] = NO_ITEMS
        """Events that belong to no reply: keys of a linearizable database that were found expired."""
        self.equal_keys: EqualKeys | None = None
        """The undeclared keys that the commands may use without a version check, if summaries were compared."""
        self.queues = queues
        self.quorum = quorum
        self.routes = routes
        self.jobs: list[Job] = []
        for queue in queues:
            for job in queue.waiting:
                self.jobs.append(job)
            queue.waiting.clear()
            queue.batch, queue.is_ready = self, False
        self.keys: list[bytes] = []
        self.partitions: list[int] = []
        self._add_keys()

    def _list_keys(self) -> None:
        self.keys, self.partitions = [], []
        self._add_keys()

    def _add_keys(self) -> None:
        listed: set[bytes] = set()
        for job in self.jobs:
            for key in job.keys:
                if key not in listed:
                    listed.add(key)
                    self.keys.append(key)
                    self.partitions.append(job.partition if len(job.keys) == 1 else self._layout.partition(key))

    def unfinished_writes(self) -> list[WriteBatch]:
        """Return the earlier writes of this batch's queues that have no quorum yet, each once."""
        writes: list[WriteBatch] = []
        for queue in self.queues:
            last = queue.last
            if last is not None and last.open and not (writes and writes[-1] is last):
                writes.append(last)
        return list(dict.fromkeys(writes)) if len(writes) > 2 else writes

    def failed(self, error: ClientError) -> None:
        """Fail all commands, because too few replicas have acknowledged the write."""
        self._end(self.jobs, error)

    def _end(self, ended: list[Job], error: ClientError) -> None:
        over = set(ended)
        self.jobs = [job for job in self.jobs if job not in over]
        for job in ended:
            job.fail(error)

    def take_late(self, now: float) -> list[Job]:
        """Remove and return the commands whose deadline has passed. No version check may be in progress."""
        if not any(now >= job.write_by for job in self.jobs):
            return NO_ITEMS
        late = [job for job in self.jobs if now >= job.write_by]
        self.keep_only([job for job in self.jobs if now < job.write_by])
        return late

    def _is_fenced(self, job: Job) -> bool:
        """Return whether another node leads a command's keys, and has not asked this one to be its deputy."""
        return job.partition in self._fenced and job.hops_count <= HOPS_MAX

    def take_fenced(self) -> list[Job]:
        """Remove and return the commands that this node must not run. No version check may be in progress."""
        fenced = [job for job in self.jobs if self._is_fenced(job)]
        if fenced:
            self.keep_only([job for job in self.jobs if not self._is_fenced(job)])
        return fenced

    def keep_first(self, count: int) -> list[Job]:
        """Keep the first `count` commands, and return the others. No version check may be in progress."""
        self.jobs, others = self.jobs[:count], self.jobs[count:]
        self._list_keys()
        return others

    def keep_only(self, jobs: list[Job]) -> None:
        """Remove all commands except `jobs`. No version check may be in progress."""
        self.jobs = jobs
        self._list_keys()

    def split(self) -> list[CommandBatch]:
        """Return one batch for each queue, to replace this batch. No version check may be in progress."""
        if len(self.queues) == 1:
            return [self]
        jobs: dict[int, list[Job]] = {queue.partition: [] for queue in self.queues}
        for job in self.jobs:
            jobs[self._layout.home(job.partition)].append(job)
        batches = []
        for queue in self.queues:
            later, queue.waiting = queue.waiting, jobs[queue.partition]
            batches.append(
                CommandBatch(
                    [queue],
                    self.quorum,
                    layout=self._layout,
                    routes=self.routes,
                    doubtful=self._doubtful,
                    fenced=self._fenced,
                    publish=self._publish,
                )
            )
            queue.waiting = later
        return batches

    def waits_for_regions(self, default: Quorums) -> bool:
        return any(job.is_write and _asks_for_regions(job, default) for job in self.jobs)

    def follow(self, write: WriteBatch) -> None:
        """Note the write that carries the changes of these commands.

        Until the write has its quorum, later batches of the same queues wait for it too.
        """
        for job in self.jobs:
            job.last = write
        if write.instant:
            self.written()
        else:
            for queue in self.queues:
                queue.last = write

    def wait_for(self, writes: list[WriteBatch]) -> None:
        """Reply once all these writes have their quorum."""
        self._writes_left = len(writes)
        for write in writes:
            write.operations.append(self)

    def written(self) -> None:
        """Note that a write has its quorum, and reply if it was the last one that the batch waited for.

        A command still fails if an earlier write of one of its keys has missed its quorum. So does a write whose keys
        another node has taken over meanwhile, because that node may have given the same result to another client.
        """
        if self._fenced:
            self._end([job for job in self.jobs if job.is_write and self._is_fenced(job)], LEADER_TIMED_OUT)
        if self._doubtful and (unsure := [job for job in self.jobs if not self._doubtful.isdisjoint(job.keys)]):
            error = QuorumTimeoutError(
                "an earlier write of the key has too few copies", outcome=Outcome.LATER_WRITE_MAY_TAKE_EFFECT
            )
            self._end(unsure, error)
        self._writes_left -= 1
        if self._writes_left > 0:
            return
        if self.events:
            self._publish(self.events)
        jobs, self.jobs = self.jobs, []
        for job in jobs:
            if job.events:
                self._publish(job.events)
            job.finish()


class BatchRunner:
    """Receives the outcome of version checks. In compiled code, method calls are faster than callbacks."""

    def answered(self, batch: CommandBatch, found: list[bytes]) -> None:
        raise NotImplementedError

    def fail(self, batch: CommandBatch, error: ClientError) -> None:
        raise NotImplementedError


class VersionCheck:
    """Collects what the replicas know of the keys of a batch."""

    __slots__ = ("_batch", "_found", "_is_open", "_left", "_runner")

    def __init__(self, batch: CommandBatch, runner: BatchRunner) -> None:
        self._batch = batch
        self._runner = runner
        self._left = len(batch.keys)
        self._is_open = True
        self._found: list[bytes] = []
        """The replicas' answers as [key, record, ...], omitting collections of which they had nothing newer."""

    def receive(self, index: int, record: bytes) -> None:
        """Take the newest record that a read quorum has for the key with this index."""
        if not self._is_open:
            return  # Another key has failed, and the batch may have dropped commands and their keys since.
        self._left -= 1
        if not is_identity(record):
            self._found.append(self._batch.keys[index])
            self._found.append(record)
        if not self._left:
            self._runner.answered(self._batch, self._found)

    def failed(self, error: ClientError) -> None:
        """Fail the batch, because too few replicas have answered.

        This is called for each key that could not be read, but the batch fails only once.
        """
        if self._is_open:
            self._is_open = False
            self._runner.fail(self._batch, error)


class PartitionQueue:
    """The commands for one home: the partitions that always share replicas and leader. `partition` is the first."""

    __slots__ = ("batch", "is_alone", "is_ready", "last", "partition", "singles_count", "waiting")

    def __init__(self, partition: int) -> None:
        self.partition = partition
        self.is_ready = False
        """Whether the queue starts its next version check at the end of this turn."""
        self.waiting: list[Job] = []
        self.batch: CommandBatch | None = None
        """The commands whose version check is under way."""
        self.is_alone = False
        """Whether the next batch takes no commands on other partitions."""
        self.singles_count = 0
        """In a linearizable database: how many of the next batches run only one command each, because a combined write
        was too long for a Paxos proposal."""
        self.last: WriteBatch | None = None
        """The last write that needed other nodes."""

    def has_pending_batch(self) -> bool:
        return self.batch is not None and not self.batch.has_run

    def take_all(self) -> list[Job]:
        """Remove and return all waiting commands."""
        jobs, self.waiting = self.waiting, []
        return jobs

    def take_until_script(self) -> list[Job]:
        """Remove and return the waiting commands before the first one that has to fetch a script."""
        jobs = list(takewhile(lambda job: not job.script, self.waiting))
        del self.waiting[: len(jobs)]
        return jobs

    def take_unlike(self, default: Quorums) -> list[Job]:
        """Cut the queue before the first command that differs from its head in waiting for other regions.

        Returns the commands that were removed.
        """
        jobs = self.waiting
        is_far = _asks_for_regions(jobs[0], default)
        for place in range(1, len(jobs)):
            if _asks_for_regions(jobs[place], default) != is_far:
                self.waiting = jobs[:place]
                return jobs[place:]
        return []

    def is_idle(self) -> bool:
        """Return whether a new command has nothing to wait for.

        While commands wait, the queue is ready or has a batch.
        """
        return not self.is_ready and self.batch is None and (self.last is None or not self.last.open)


def queues_of_shards(ring: Ring) -> list[PartitionQueue]:
    """Return new queues for all partitions. A shard's partitions share one queue, so it runs one batch at a time."""
    queues = queues_of(ring.layout)
    for group, partitions in ring.deciding.items():
        for partition in partitions:
            queues[partition] = queues[ring.layout.first(group)]
    return queues


def queues_of(layout: Layout) -> list[PartitionQueue]:
    """Return a queue for each partition. Partitions with the same home share one queue."""
    queues: list[PartitionQueue] = []
    for partition in range(layout.count):
        home = layout.home(partition)
        queues.append(PartitionQueue(home) if home == partition else queues[home])
    return queues
