"""Stands in for the kubelets of a control plane: each pod of the StatefulSet is a real node on loopback.

Of a pod's arguments, a node gets only those that decide how it stops. preStop, which only sleeps, is left out.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from respkv.client.replies import pairs_of, why_not_ready
from tools.cluster.harness import Cluster, NodeProcess
from tools.deployments.checks import PATIENCE_S, FailedError, expect
from tools.deployments.control_plane import ControlPlane

BROKEN_IMAGE = "broken"
GUARD = "--sigterm-waits-for-peers"
STEP_S = 0.3


@dataclass
class _Pod:
    uid: str
    is_ready: bool = False
    is_terminating: bool = False


class Kubelet:
    """Runs only within `wait_for` and `holds`."""

    def __init__(self, plane: ControlPlane, cluster: Cluster, *, namespace: str) -> None:
        self._plane, self._cluster = plane, cluster
        self._route = f"/api/v1/namespaces/{namespace}/pods"
        self._pods: dict[int, _Pod] = {}
        self.down: set[int] = set()
        """The numbers of the pods whose nodes crash at each start."""
        self.needs_quorum = False
        """While this is on, the check fails as soon as fewer than two nodes run."""

    def ready(self) -> list[int]:
        return sorted(number for number, pod in self._pods.items() if pod.is_ready and not pod.is_terminating)

    def terminating(self) -> list[int]:
        return sorted(number for number, pod in self._pods.items() if pod.is_terminating)

    def wait_for(self, what: str, look: Callable[[], object], wanted: object) -> None:
        deadline = time.monotonic() + PATIENCE_S
        self._step()
        while (seen := look()) != wanted and time.monotonic() < deadline:
            self._step()
        expect(what, seen, wanted)

    def holds(self, what: str, look: Callable[[], object], wanted: object, *, for_s: float) -> None:
        end = time.monotonic() + for_s
        while (seen := look()) == wanted and time.monotonic() < end:
            self._step()
        expect(what, seen, wanted)

    def _step(self) -> None:
        for pod in self._plane.request("GET", self._route)["items"]:
            if pod["spec"].get("nodeName"):
                self._follow(pod)
        if self.needs_quorum and sum(node.is_running for node in self._cluster.nodes) < 2:
            raise FailedError("the rollout has taken the quorum away")
        time.sleep(STEP_S)

    def _follow(self, pod: Any) -> None:
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        number = int(name.rpartition("-")[2])
        node, (container,) = self._cluster[number], pod["spec"]["containers"]
        known = self._pods.setdefault(number, _Pod(uid))
        if number in self.down and node.is_running:
            node.kill()
        if "deletionTimestamp" in pod["metadata"]:
            if not known.is_terminating:
                known.is_terminating = True
                node.signal(signal.SIGTERM)
            if not node.is_running:
                self._plane.request("DELETE", f"{self._route}/{name}?gracePeriodSeconds=0")
                del self._pods[number]
            return
        if not node.is_running and number not in self.down and container["image"] != BROKEN_IMAGE:
            words = container["args"]
            node.start(*(words[words.index(GUARD) :][:2] if GUARD in words else ()))
        is_ready = _is_ready(node)
        if is_ready != known.is_ready:
            known.is_ready = is_ready
            now = time.strftime("%FT%TZ", time.gmtime())
            conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
            status = {"phase": "Running", "conditions": conditions}
            self._plane.request("PATCH", f"{self._route}/{name}/status", {"status": status})


def _is_ready(node: NodeProcess) -> bool:
    with suppress(OSError, AssertionError):
        fields = node.info("respkv", "quorum")
        reply = node.ask("CLUSTER", "INFO")
        return isinstance(reply, bytes) and not why_not_ready(fields | pairs_of(reply))
    return False
