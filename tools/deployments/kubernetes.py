"""Gives the Helm chart and conf/kubernetes.yaml to a real control plane. Its pods never start: no kubelet runs."""

from __future__ import annotations

import json
import subprocess
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any

from tools.chart import ALL_OFF, ALL_ON, ALTERNATIVES, CHART, MANIFEST
from tools.deployments.checks import FailedError, SkippedError, Workspace, attempt, expect, need, run, wait_for
from tools.deployments.control_plane import ControlPlane

EARLIER_MANIFEST = "7f6c948d:conf/kubernetes.yaml"
"""That of release 0.5.0."""
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
ZONE = "topology.kubernetes.io/zone"
ZONES_OF_MACHINES = "aaaaaabbcc"
"""Uneven, so that pods are only spread evenly if the chart asks for it."""


def check_kubernetes(workspace: Workspace) -> None:
    """The control plane of Kubernetes accepts the chart, and creates its pods under Pod Security `restricted`."""
    with ExitStack() as stack:
        plane = ControlPlane(workspace.subfolder("kubernetes"), stack)
        plane.start()
        print(f"  it is {json.loads(run(*plane.kubectl, 'get', '--raw', '/version'))['gitVersion']}")
        run(*plane.helm, "lint", "--strict", CHART)
        _provide_for_all_options(plane)
        _check_options(plane)
        _check_changes(plane)
        _check_earlier_manifest(plane)


def _object(kind: str, name: str, *, api: str = "v1", labels: Mapping[str, str] | None = None, **fields: Any) -> Any:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": labels or {}}, **fields}


def _provide_for_all_options(plane: ControlPlane) -> None:
    """Create the objects that `ALL_ON` refers to. Machines and volumes are only entries in etcd."""
    room = {"cpu": "64", "memory": "256Gi", "pods": "100"}
    for number, zone in enumerate(ZONES_OF_MACHINES):
        name = f"machine-{number}"
        labels = {"kubernetes.io/hostname": name, ZONE: zone, "pool": "data"}
        volume = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "fast"}
        plane.create(
            _object("Node", name, labels=labels, status={"capacity": room}),
            _object("PersistentVolume", name, spec=volume | {"csi": {"driver": "none", "volumeHandle": name}}),
        )
    # Unlike the definition of the Prometheus Operator, this one accepts any fields.
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    monitors = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    name = "servicemonitors.monitoring.coreos.com"
    plane.create(
        _object("PriorityClass", "data", api="scheduling.k8s.io/v1", value=1),
        _object("CustomResourceDefinition", name, api="apiextensions.k8s.io/v1", spec=monitors),
    )
    run(*plane.kubectl, "wait", "--for=condition=Established", f"crd/{name}")


def _upgrade(
    plane: ControlPlane, namespace: str, values: Mapping[str, Any], *options: str
) -> subprocess.CompletedProcess[str]:
    words = "upgrade", "--install", "respkv", str(CHART), "--namespace", namespace, "--values=-", *options
    return attempt(*plane.helm, *words, stdin=json.dumps(values))


def _install(plane: ControlPlane, namespace: str, values: Mapping[str, Any], *options: str) -> None:
    """A warning of the API server counts as a failure."""
    done = _upgrade(plane, namespace, values, *options)
    if done.returncode or done.stderr:
        raise FailedError(f"Helm has not installed the chart cleanly in the namespace {namespace}:\n{done.stderr}")


def _pods(plane: ControlPlane, namespace: str, *options: str) -> list[Any]:
    return list(plane.get("pods", "--namespace", namespace, *options)["items"])


def _wait_admitted(plane: ControlPlane, namespace: str, count: int) -> None:
    wait_for(f"all {count} pods of the namespace {namespace} are admitted", lambda: len(_pods(plane, namespace)), count)


def _check_options(plane: ControlPlane) -> None:
    for name, values, count in (("on", ALL_ON, 7), ("off", ALL_OFF, 3), ("alternatives", ALTERNATIVES, 4)):
        plane.create(_object("Namespace", f"all-{name}", labels=RESTRICTED))
        _install(plane, f"all-{name}", values)
        _wait_admitted(plane, f"all-{name}", count)

    def machines() -> set[str]:
        return {pod["spec"].get("nodeName") for pod in _pods(plane, "all-on", "--selector=app=shop")} - {None}

    wait_for("six nodes are scheduled on six machines", lambda: len(machines()), 6)
    zones = Counter(ZONES_OF_MACHINES[int(name.removeprefix("machine-"))] for name in machines())
    expect("each zone has two of them", zones, Counter("aabbcc"))


def _check_changes(plane: ControlPlane) -> None:
    def versions() -> list[object]:
        workloads = plane.get("statefulset/shop", "deployment/shop-metrics", "-n", "all-on")["items"]
        secret = plane.get("secret/shop", "-n", "all-on")
        return [secret["data"], *(each["metadata"]["generation"] for each in workloads)]

    def stopping() -> list[str]:
        return [pod["metadata"]["name"] for pod in _pods(plane, "all-on") if "deletionTimestamp" in pod["metadata"]]

    before = versions()
    _install(plane, "all-on", ALL_ON)
    expect("an upgrade with the same values changes no secret and no pod", versions(), before)
    edited = ALL_ON | {"config": ALL_ON["config"] | {"write-quorum": "quorum"}}
    _install(plane, "all-on", edited)
    wait_for("an edited directive stops the last pod, and no other", stopping, ["shop-5"])
    refusal = _upgrade(plane, "all-on", edited | {"nodes": 5}).stderr
    advice = "respkv leave shop-5.shop.all-on.svc.cluster.local:6380"
    expect("fewer nodes are refused, with the command that lets them leave", advice in refusal)
    _install(plane, "all-on", edited | {"nodes": 5, "scaleDownFrom": 6})
    expect("scaleDownFrom allows it", plane.get("statefulset/shop", "-n", "all-on")["spec"]["replicas"], 5)


def _check_earlier_manifest(plane: ControlPlane) -> None:
    earlier = attempt(need("git", debian="git"), "show", EARLIER_MANIFEST)
    if earlier.returncode:
        raise SkippedError(f"the chart has passed, but this folder lacks {EARLIER_MANIFEST}, to upgrade from it")
    plane.create(_object("Namespace", "earlier", labels=RESTRICTED))
    warnings = plane.apply(earlier.stdout, namespace="earlier")
    expect("both templates of release 0.5.0 violate `restricted`", warnings.count("would violate PodSecurity"), 2)

    def refused() -> set[str]:
        events = plane.get("events", "--namespace=earlier")["items"]
        return {each["involvedObject"]["kind"] for each in events if "violates PodSecurity" in each["message"]}

    wait_for("their pods are refused", refused, {"StatefulSet", "ReplicaSet"})
    warnings = plane.apply(MANIFEST.read_text(), namespace="earlier")
    expect("conf/kubernetes.yaml is applied over them without a warning", warnings, "")
    _wait_admitted(plane, "earlier", 4)
    # With server-side apply, each later change of a field that kubectl has set would be a conflict.
    client_side = ["--server-side=false"] if run(*plane.helm, "version", "--short") >= "v4" else []
    _install(plane, "earlier", {}, "--take-ownership", *client_side)
    generation = plane.get("statefulset/respkv", "-n", "earlier")["metadata"]["generation"]
    expect("Helm takes these objects over, and replaces no pod", generation, 2)
    _install(plane, "earlier", {"config": {"write-quorum": "all"}})
    conf = plane.get("configmap/respkv", "-n", "earlier")["data"]["respkv.conf"]
    expect("and can change them", "write-quorum all" in conf)
