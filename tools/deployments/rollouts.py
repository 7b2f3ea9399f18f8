"""Lets the real StatefulSet controller replace real nodes, while one of them is down or cannot start."""

from __future__ import annotations

import json
import signal
from contextlib import ExitStack
from typing import Any

from respkv.cluster.published import GOSSIP_S
from tools.chart import CHART, render
from tools.cluster.harness import Cluster
from tools.deployments.checks import Workspace, attempt, expect, run
from tools.deployments.control_plane import ControlPlane
from tools.deployments.kubelet import BROKEN_IMAGE, Kubelet

VALUES: dict[str, Any] = {"minReadySeconds": 0, "metrics": {"enabled": False}, "storage": {"size": "1Gi"}}
ALL = [0, 1, 2]


def check_rollouts(workspace: Workspace) -> None:
    """No upgrade, restart or rollback takes the quorum of three real nodes away, unless it is forced."""
    with ExitStack() as stack:
        plane = ControlPlane(workspace.subfolder("rollouts"), stack)
        plane.start()
        _provide_machines(plane)
        cluster = Cluster(workspace.subfolder("rollout-nodes"), count=3)
        for node in cluster.nodes:
            stack.callback(node.signal, signal.SIGKILL)
        release = _Release(plane, cluster)
        release.upgrade_pods_that_do_not_wait()
        release.upgrade_while_a_pod_is_down()
        release.roll_back_after_a_pod_went_down_in_a_restart()
        release.roll_back_a_broken_image()
        release.delete_all_pods()
        release.apply_and_force()


def _provide_machines(plane: ControlPlane) -> None:
    room = {"cpu": "4", "memory": "8Gi", "pods": "10"}
    for name in ("a", "b", "c"):
        head = {"apiVersion": "v1", "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}}
        volume = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
        plane.create(
            head | {"kind": "Node", "status": {"capacity": room}},
            head | {"kind": "PersistentVolume", "spec": volume | {"csi": {"driver": "none", "volumeHandle": name}}},
        )


class _Release:
    """Each public method begins and ends with three ready pods, except the first and the last."""

    def __init__(self, plane: ControlPlane, cluster: Cluster) -> None:
        self._plane, self._cluster = plane, cluster
        self._kubelet = Kubelet(plane, cluster, namespace="default")

    def _upgrade(self, **changes: object) -> str:
        """Return Helm's error."""
        words = "upgrade", "--install", "respkv", str(CHART), "--values=-"
        return attempt(*self._plane.helm, *words, stdin=json.dumps(VALUES | changes)).stderr

    def _stateful_set(self) -> Any:
        return self._plane.request("GET", "/apis/apps/v1/namespaces/default/statefulsets/respkv")

    def _wait_finished(self, what: str) -> None:
        def is_finished() -> bool:
            found = self._stateful_set()
            status = found["status"]
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            is_replaced = status.get("updatedReplicas") == status.get("readyReplicas") == len(ALL)
            return is_current and is_replaced and self._kubelet.ready() == ALL

        self._kubelet.wait_for(what, is_finished, wanted=True)

    def _take_down(self, number: int) -> None:
        self._kubelet.down.add(number)
        self._kubelet.wait_for(f"pod {number} is down", lambda: number in self._kubelet.ready(), wanted=False)

    def _expect_waiting(self, numbers: list[int]) -> None:
        def writes() -> list[object]:
            return [node.is_running and node.ask("SET", "k", "v") for node in self._cluster.nodes[1:]]

        self._kubelet.wait_for(f"the controller deletes the pods {numbers}", self._kubelet.terminating, numbers)
        self._kubelet.holds("both nodes that are left take writes", writes, [b"OK"] * 2, for_s=2.5 * GOSSIP_S)

    def upgrade_pods_that_do_not_wait(self) -> None:
        expect("Helm installs pods without the guard", self._upgrade(quorumGuard={"waitSeconds": 0}), "")
        self._wait_finished("they found a cluster")
        self._kubelet.needs_quorum = True
        self._take_down(0)
        self._kubelet.wait_for("Kubernetes knows", lambda: self._stateful_set()["status"]["readyReplicas"], 2)
        expect("Helm refuses to upgrade them", "respkv-0 is not ready, and respkv-1 would stop" in self._upgrade())
        self._kubelet.down.clear()
        self._wait_finished("the pod returns")
        tls = {"enabled": True, "existingSecret": "certificate"}
        expect("Helm refuses TLS between nodes in one step", "betweenNodes=optional first" in self._upgrade(tls=tls))
        secrets = [{"clusterSecret": letter * 16, "password": "p"} for letter in "ab"]
        expect("Helm upgrades them now", self._upgrade(secret=secrets[0]), "")
        expect("but not to another secret in one step", "previousClusterSecret" in self._upgrade(secret=secrets[1]))
        self._wait_finished("all pods have the guard")

    def upgrade_while_a_pod_is_down(self) -> None:
        self._take_down(0)
        expect("helm upgrade", self._upgrade(config={"maxclients": 500}), "")
        self._expect_waiting([2])
        self._kubelet.down.clear()
        self._wait_finished("the upgrade ends after the pod has returned")

    def roll_back_after_a_pod_went_down_in_a_restart(self) -> None:
        run(*self._plane.kubectl, "rollout", "restart", "statefulset/respkv")
        self._kubelet.wait_for("kubectl rollout restart reaches pod 1", self._kubelet.terminating, [1])
        self._take_down(0)
        run(*self._plane.helm, "rollback", "respkv")
        self._expect_waiting([1, 2])
        self._kubelet.down.clear()
        self._wait_finished("helm rollback ends after the pod has returned")

    def roll_back_a_broken_image(self) -> None:
        expect("an upgrade to a broken image", self._upgrade(image={"repository": BROKEN_IMAGE}), "")

        def images() -> list[str]:
            pods = self._plane.request("GET", "/api/v1/namespaces/default/pods")["items"]
            return [pod["spec"]["containers"][0]["image"] for pod in pods]

        self._kubelet.wait_for("reaches the last pod", images, ["respkv", "respkv", BROKEN_IMAGE])
        run(*self._plane.helm, "rollback", "respkv")
        self._wait_finished("helm rollback replaces it")

    def delete_all_pods(self) -> None:
        self._kubelet.needs_quorum = False
        run(*self._plane.kubectl, "delete", "pod", "--selector=app=respkv", "--wait=false")
        self._kubelet.wait_for("all pods are deleted together", self._kubelet.terminating, ALL)
        self._wait_finished("they stop, and come up again")
        expect("with their data", self._cluster[0].ask("GET", "k"), b"v")
        self._kubelet.needs_quorum = True

    def apply_and_force(self) -> None:
        self._take_down(0)
        self._plane.apply(render(VALUES | {"config": {"maxclients": 600}}), namespace="default")
        self._expect_waiting([2])
        self._kubelet.needs_quorum = False
        self._cluster[2].signal(signal.SIGINT)
        expect("after kubectl apply, SIGINT forces the stop", self._cluster[2].wait_ended(), 0)
