"""The faults of the mixed run. In each round a node joins, a node restarts, the new node leaves, and a node is paused.

Only the last of the first nodes restarts. The others run from the start to the end, so that a leak adds up in them.
Call all methods from the main thread: the kernel ends a node when the thread that has started it ends.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from typing import ClassVar

from tools.cluster.harness import Cluster, NodeProcess, wait_until
from tools.cluster.wire import is_error
from tools.soaking.failovers import Fault

STEP_S_MAX = 1200.0
"""A step that takes longer is stuck, even on a slow machine."""
POLL_S = 1.0
OUTAGE_S = 10.0
"""How long a node of `Failures` hangs, or stays down. The others declare it down meanwhile."""


class Rounds:
    """Plays the rounds, and knows which nodes have to be running."""

    ROUND_S_MAX: ClassVar[float] = 300.0

    def __init__(self, cluster: Cluster, *, pause_s: float, before_stop: Callable[[NodeProcess], None]) -> None:
        self._cluster, self._pause_s, self._before_stop = cluster, pause_s, before_stop
        self.lasting = cluster.nodes[:-1]
        """The nodes that never restart."""
        self._restarting = cluster[-1]
        self.serving = tuple(cluster.nodes)
        """The nodes to which clients may connect."""
        self._count = 0
        self.faults: list[Fault] = []

    def play(self, seconds: float) -> None:
        """Play a round. Each step has an equal share of the time, or as long as it needs.

        So the round always ends with a quiet time, in which the nodes clean up and reap.
        """
        steps = self._steps()
        for step in steps:
            began = time.monotonic()
            if done := step():
                print(f"# {time.strftime('%X')} {done}, in {time.monotonic() - began:.0f} s", flush=True)
            while (left_s := began + seconds / len(steps) - time.monotonic()) > 0:
                self._check_running()
                time.sleep(min(left_s, POLL_S))
        self._count += 1

    def _steps(self) -> list[Callable[[], str]]:
        """Return the steps of a round. Each returns what it has done."""
        return [self._join, self._restart, self._leave, self._pause]

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for a condition. Raises AssertionError if it takes too long, or if a node ends meanwhile."""

        def is_met() -> object:
            self._check_running()
            return condition()

        wait_until(what, is_met, within_s=STEP_S_MAX, every_s=POLL_S)

    def stop(self, node: NodeProcess, *, is_killed: bool = False) -> None:
        self._check_running()
        self.serving = tuple(each for each in self.serving if each is not node)
        self._before_stop(node)
        with self._noting(node, "SIGKILL" if is_killed else "SIGTERM"):
            node.signal(signal.SIGKILL if is_killed else signal.SIGTERM)
            code = node.wait_ended(STEP_S_MAX)
        assert is_killed or code == 0, f"{node.name} has stopped with exit code {code}\n{node.log_tail()}"

    @contextlib.contextmanager
    def _noting(self, node: NodeProcess, cause: str) -> Iterator[None]:
        """Record a fault, so that the failover which it causes does not count as false."""
        # The log has whole milliseconds.
        name, began = node.id[:8], time.time_ns() / 1e9 - 0.001
        try:
            yield
        finally:
            self.faults.append(Fault(name, cause, began, time.time_ns() / 1e9))

    def _check_running(self) -> None:
        for node in self.serving:
            assert node.is_running, f"{node.name} has ended by itself\n{node.log_tail()}"

    def _wait_steady(self, *, left_count: int = 0) -> None:
        """Wait until no data moves, and all serving nodes are members that count for quorums."""
        standings = ["left"] * left_count + ["member"] * (len(self.serving) - left_count)

        def is_steady(node: NodeProcess) -> bool:
            status = node.status()
            if status["cluster"]["change"] or sorted(each["standing"] for each in status["nodes"]) != standings:
                return False
            return int(node.info("respkv")["respkv_nodes_counting"]) >= len(self.serving) - left_count

        self.wait(f"the nodes are {', '.join(standings)}", lambda: all(map(is_steady, self.serving)))

    def _order(self, verb: str, node: NodeProcess) -> None:
        """Send LEAVE or FORGET until it is accepted. On a slow machine it can be refused, or take effect unanswered."""
        first, reply = self._cluster[0], None

        def is_accepted() -> bool:
            nonlocal reply
            reply = first.ask("RESPKV", verb, node.id)
            return not is_error(reply) or all(each["id"] != node.id for each in first.status()["nodes"])

        try:
            self.wait(f"RESPKV {verb} of {node.name} is accepted", is_accepted)
        except AssertionError as error:
            raise AssertionError(f"{error}; last reply: {reply}") from None

    def _join(self) -> str:
        node = self._cluster.add()
        self.serving += (node,)
        self._wait_steady()
        return f"{node.name} has joined"

    def _restart(self) -> str:
        node = self._restarting
        for is_killed in (False, True):
            self.stop(node, is_killed=is_killed)
            node.start()
            self.serving += (node,)
            self._wait_steady()
        return f"{node.name} has restarted after SIGTERM and after SIGKILL"

    def _leave(self) -> str:
        node = self._cluster[-1]
        self._order("LEAVE", node)
        self._wait_steady(left_count=1)
        self.stop(node)
        self._order("FORGET", node)
        self._wait_steady()
        shutil.rmtree(node.folder)
        return f"{node.name} has left"

    def _pause(self) -> str:
        return self._suspend(self.serving[self._count % len(self.serving)], self._pause_s)

    def _suspend(self, node: NodeProcess, seconds: float) -> str:
        if not seconds:
            return ""
        with self._noting(node, "a pause"):
            node.signal(signal.SIGSTOP)
            time.sleep(seconds)
            node.signal(signal.SIGCONT)
        self._wait_steady()
        return f"{node.name} was paused for {seconds:g} s"


class Failures(Rounds):
    """In each round the last node is killed. Then it hangs and the second node is paused, or the other way round."""

    ROUND_S_MAX = 180.0

    def _steps(self) -> list[Callable[[], str]]:
        victims = self._restarting, self._cluster[1]
        hanging, paused = victims[::-1] if self._count % 2 else victims
        return [self._kill, lambda: self._suspend(hanging, OUTAGE_S), lambda: self._suspend(paused, self._pause_s)]

    def _kill(self) -> str:
        node = self._restarting
        self.stop(node, is_killed=True)
        time.sleep(OUTAGE_S)
        node.start()
        self.serving += (node,)
        self._wait_steady()
        return f"{node.name} has restarted after SIGKILL"
