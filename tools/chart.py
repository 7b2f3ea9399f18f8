"""Render the Helm chart. `python -m tools.chart` writes conf/kubernetes.yaml, and a test compares the two."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tools.programs import advice, find

ROOT = Path(__file__).resolve().parents[1]
CHART = ROOT / "conf" / "helm"
MANIFEST = ROOT / "conf" / "kubernetes.yaml"
HEADING = """\
# A cluster in Kubernetes. docs/containers.md explains how to start it, and how to change the number of nodes.
# This file is generated from the Helm chart in conf/helm, with its default values.
"""
_NOTES = 'notes: {{ include (print .Template.BasePath "/NOTES.txt") . | toJson }}'
_TO_JSON = """\
{{- $objects := list }}
{{- range splitList "\\n---\\n" .Values.text }}{{ $objects = append $objects (fromYaml .) }}{{ end }}
{{ toJson (dict "objects" $objects) }}
"""

ALL_ON: dict[str, Any] = {
    "fullnameOverride": "shop",
    "image": {"repository": "shop/respkv", "tag": "1", "pullPolicy": "Always", "pullSecrets": ["pull"]},
    "nodes": 6,
    "resources": {"requests": {"cpu": "500m"}, "limits": {"cpu": 2, "memory": "1.5Gi"}},
    "storage": {"size": "1Gi", "className": "fast"},
    "config": {"write-quorum": "all", "shutdown-timeout": 20, "rename-command": ['FLUSHALL ""', 'FLUSHDB ""']},
    "secret": {"clusterSecret": "the secret of all nodes", "password": 'with "quotes", \\n and é'},
    "tls": {"enabled": True, "existingSecret": "certificate"},
    "services": {
        "clients": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
        "standalone": {"enabled": True, "type": "NodePort"},
        "sentinel": {"enabled": True},
        "shard": {"enabled": True},
    },
    "clusterDomain": "cluster.local",
    "spread": {"zones": "required"},
    "archive": {"url": "s3://backups/shop", "existingSecret": "s3", "region": "here", "endpoint": "http://127.0.0.1:1"},
    "serviceAccount": {"create": True, "annotations": {"role": "archive"}},
    "metrics": {"serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}}},
    "podLabels": {"team": "shop"},
    "podAnnotations": {"owner": "shop"},
    "nodeSelector": {"pool": "data"},
    "tolerations": [{"key": "data", "operator": "Exists"}],
    "priorityClassName": "data",
    "nodeAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": "pool", "operator": "Exists"}]}]
        }
    },
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "spare", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "spare", "mountPath": "/spare"}],
}
ALL_OFF: dict[str, Any] = {
    "resources": None,
    "config": {"maxmemory": 0},
    "spread": {"machines": "none"},
    "disruptionBudget": {"enabled": False},
    "quorumGuard": {"waitSeconds": 0},
    "metrics": {"enabled": False},
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
}
ALTERNATIVES: dict[str, Any] = {
    "secret": {"existingSecret": "ours"},
    "tls": {
        "enabled": True,
        "existingSecret": "certificate",
        "keepPlainPort": True,
        "betweenNodes": "optional",
        "clientCertificates": "none",
    },
    "services": {"standalone": {"enabled": True}, "shard": {"enabled": True, "tls": True}},
    "spread": {"machines": "preferred", "zones": "preferred"},
    "archive": {"url": "/archive", "existingClaim": "archive", "retentionSeconds": 31_536_000},
    "serviceAccount": {"name": "default"},
    "global": {"imageRegistry": "mirror", "imagePullSecrets": ["one", {"name": "two"}], "storageClass": "slow"},
    "metrics": {"user": "watcher", "existingSecret": "watcher", "extraEnv": [{"name": "TZ", "value": "UTC"}]},
    "extraVolumes": [{"name": "users", "secret": {"secretName": "users"}}],
    "extraVolumeMounts": [{"name": "users", "mountPath": "/etc/respkv/users"}],
}
"""The choices that exclude those of `ALL_ON`."""


class ChartError(Exception):
    """Helm is missing, or has refused the values."""


def _template(chart: Path, values: Mapping[str, Any], *, release: str) -> str:
    """This asks no cluster."""
    helm = find("helm")
    if helm is None:
        raise ChartError(advice(["helm"]))
    command = [helm, "template", release, str(chart), "--namespace", "default", "--values", "-"]
    done = subprocess.run(command, input=json.dumps(values), env={}, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ChartError(done.stderr)
    return done.stdout


def render(values: Mapping[str, Any], *, release: str = "respkv") -> str:
    """Return the YAML for these values, without the lines in which versions of Helm differ."""
    documents = re.split(r"^---\n# Source: .*\n", _template(CHART, values, release=release), flags=re.MULTILINE)
    return "\n---\n".join(document.strip() for document in documents[1:]) + "\n"


def notes(values: Mapping[str, Any]) -> str:
    """Return what `helm install` prints. `helm template` leaves that out, unless another template includes it."""
    with tempfile.TemporaryDirectory() as name:
        chart = Path(shutil.copytree(CHART, Path(name, "chart")))
        (chart / "templates" / "notes.yaml").write_text(_NOTES)
        printed = _template(chart, values, release="respkv")
    return str(json.loads(re.findall(r"^notes: (.*)", printed, flags=re.MULTILINE)[0]))


def objects_in(text: str) -> dict[str, Any]:
    """Return the objects of a manifest by KIND/NAME. Helm parses it, with the YAML library of Kubernetes."""
    with tempfile.TemporaryDirectory() as name:
        chart = Path(name)
        (chart / "Chart.yaml").write_text("{apiVersion: v2, name: json, version: 1.0.0}")
        (chart / "templates").mkdir()
        (chart / "templates" / "json.yaml").write_text(_TO_JSON)
        printed = _template(chart, {"text": text}, release="json")
    objects = json.loads(printed[printed.index("{") :])["objects"]
    return {f"{each['kind']}/{each['metadata']['name']}": each for each in objects}


def manifest() -> str:
    """Return the text of conf/kubernetes.yaml."""
    return f"{HEADING}\n{render({})}"


if __name__ == "__main__":
    try:
        MANIFEST.write_text(manifest())
    except ChartError as error:
        sys.exit(str(error))
    print(f"wrote {MANIFEST.relative_to(ROOT)}")
