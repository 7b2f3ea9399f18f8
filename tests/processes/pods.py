"""Stands in for a kubelet: starts the pods of a manifest with their commands, variables and files.

Bubblewrap gives each a read-only root, its volumes, its user, no capabilities, and the process id 1. The Python of the
tests takes the place of the image. All pods share one private network, in which each binds a loopback address of its
own. That is the only thing added to their commands and variables.
"""

from __future__ import annotations

import base64
import compileall
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from respkv.compilation import SWITCH
from tools.cluster.harness import PATIENCE_S, ROOT, SIGNS_OF_BUGS, wait_until
from tools.programs import find

ISOLATION = ("--unshare-user", "--unshare-pid", "--as-pid-1", "--die-with-parent", "--cap-drop", "ALL")
KERNEL_FILES = ("--dev", "/dev", "--proc", "/proc")
IMAGE = ("/usr", "/bin", "/lib", "/lib64", "/etc/ssl", "/etc/ld.so.cache", sys.base_prefix, sys.prefix)
PACKAGE = ROOT / "respkv"
PODS_MAX = 6
METRICS_HOST = "127.0.0.100"


def host_of(number: int) -> str:
    return f"127.0.0.{10 + number}"


class Kubelet:
    """Holds the objects of the namespace `default`, and the folders of all volumes."""

    def __init__(self, folder: Path, secrets: Mapping[str, Mapping[str, bytes]]) -> None:
        self.folder = folder
        # As in the image, there is bytecode. A read-only pod would otherwise compile all sources at each start.
        shutil.copytree(PACKAGE, folder / "package")
        compileall.compile_dir(folder / "package", ddir=PACKAGE, quiet=1)
        self._contents = {f"Secret/{name}": dict(keys) for name, keys in secrets.items()}
        self._workloads: dict[str, Any] = {}
        self._pods: list[Pod] = []

    def apply(self, objects: Mapping[str, Any]) -> None:
        """As in Kubernetes, running pods get the new files at once, unless they mount them with subPath."""
        for name, each in objects.items():
            if each["kind"] == "ConfigMap":
                self._contents[name] = {key: text.encode() for key, text in each["data"].items()}
            elif each["kind"] == "Secret":
                self._contents[name] = {key: base64.b64decode(text) for key, text in each["data"].items()}
            elif each["kind"] in {"StatefulSet", "Deployment"}:
                self._workloads[each["kind"]] = each
        service = self._workloads["StatefulSet"]["spec"]["serviceName"]
        names = [(host_of(0), service)] + [
            (host_of(number), f"{service}-{number}.{service}{domain}")
            for number in range(PODS_MAX)
            for domain in ("", ".default.svc.cluster.local")
        ]
        (self.folder / "hosts").write_text("".join(f"{host} {name}\n" for host, name in names))
        for pod in self._pods:
            pod.write_volumes()

    def content(self, kind: str, name: str, items: list[Any] | None = None) -> dict[str, bytes]:
        keys = self._contents[f"{kind}/{name}"]
        return {item["path"]: keys[item["key"]] for item in items} if items else keys

    def start_node(self, number: int, *, zone: str = "") -> Pod:
        workload = self._workloads["StatefulSet"]
        return self._start(workload, f"{workload['metadata']['name']}-{number}", host=host_of(number), zone=zone)

    def start_metrics(self) -> Pod:
        return self._start(self._workloads["Deployment"], "metrics", host=METRICS_HOST, zone="")

    def _start(self, workload: Any, name: str, *, host: str, zone: str) -> Pod:
        self._pods.append(Pod(self, workload, name, folder=self.folder / str(len(self._pods)), host=host, zone=zone))
        return self._pods[-1]

    def close(self) -> None:
        """Kill all pods, print their logs, and check that these show no bug."""
        for pod in self._pods:
            pod.process.kill()
            pod.process.wait()
        logs = "".join(f"{pod.name}:\n{pod.log()}" for pod in self._pods)
        sys.stdout.write(logs)
        assert not any(sign in logs for sign in SIGNS_OF_BUGS)


class Pod:
    """A pod with one container, which starts at once."""

    def __init__(self, kubelet: Kubelet, workload: Any, name: str, *, folder: Path, host: str, zone: str) -> None:
        self.name, self.host = name, host
        self._kubelet, self._folder = kubelet, folder
        self._spec = workload["spec"]["template"]["spec"]
        (self._container,) = self._spec["containers"]
        self._volumes = {each["name"]: folder / each["name"] for each in self._spec["volumes"]}
        for each in self._spec["volumes"]:
            if "persistentVolumeClaim" in each:
                self._volumes[each["name"]] = kubelet.folder / each["persistentVolumeClaim"]["claimName"]
        for claim in workload["spec"].get("volumeClaimTemplates", []):
            self._volumes[claim["metadata"]["name"]] = kubelet.folder / f"{claim['metadata']['name']}-{name}"
        for path in self._volumes.values():
            path.mkdir(parents=True, exist_ok=True)
        self.write_volumes()
        self._variables = self._environment(zone)
        self._sandbox = self._sandbox_options()
        words = [
            re.sub(r"\$\((\w+)\)", lambda found: self._variables[found[1]], each) for each in self._container["args"]
        ]
        with (folder / "log").open("wb") as log, (folder / "started").open("wb") as started:
            command = [*self._sandbox, "--info-fd", str(started.fileno()), "respkv", *words, "--bind", host]
            self.process = subprocess.Popen(
                command, env=self._variables, stdout=log, stderr=log, pass_fds=[started.fileno()]
            )

    def write_volumes(self) -> None:
        for volume in self._spec["volumes"]:
            for source in volume.get("projected", {}).get("sources", [volume]):
                for field, kind in (("configMap", "ConfigMap"), ("secret", "Secret")):
                    if named := source.get(field):
                        name = named.get("name") or named["secretName"]
                        for path, data in self._kubelet.content(kind, name, named.get("items")).items():
                            (new := self._folder / "new").write_bytes(data)
                            new.chmod(volume.get("projected", named)["defaultMode"])
                            new.replace(self._volumes[volume["name"]] / path)

    def _environment(self, zone: str) -> dict[str, str]:
        fields = {"metadata.name": self.name, "metadata.labels['topology.kubernetes.io/zone']": zone}
        fields["spec.nodeName"] = f"machine-of-{self.name}"
        variables = {
            "PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin",
            "HOME": "/",
            "RESPKV_PORT": "6379",
            "RESPKV_HOST": self.host,
            SWITCH: os.environ[SWITCH],
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        for source in self._container.get("envFrom", []):
            keys = self._kubelet.content("Secret", source["secretRef"]["name"])
            variables |= {key: data.decode() for key, data in keys.items()}
        for each in self._container.get("env", []):
            if "value" in each:
                variables[each["name"]] = each["value"]
            elif key := each["valueFrom"].get("secretKeyRef"):
                variables[each["name"]] = self._kubelet.content("Secret", key["name"])[key["key"]].decode()
            else:
                variables[each["name"]] = fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        return variables

    def _sandbox_options(self) -> list[str]:
        user = self._spec["securityContext"]
        words = [find("bubblewrap"), *ISOLATION, *KERNEL_FILES, "--uid", user["runAsUser"], "--gid", user["runAsGroup"]]
        for mount in self._container["volumeMounts"]:
            source = self._volumes[mount["name"]]
            if "subPath" in mount:
                # The mount keeps the file that was there at the start.
                (kept := self._folder / mount["subPath"]).hardlink_to(source / mount["subPath"])
                source = kept
            words += ["--ro-bind" if mount.get("readOnly") else "--bind", source, mount["mountPath"]]
        for path in IMAGE:
            words += ["--ro-bind-try", path, path]
        words += ["--ro-bind", self._kubelet.folder / "package", PACKAGE]
        words += ["--ro-bind", self._kubelet.folder / "hosts", "/etc/hosts", "--remount-ro", "/", "--chdir", "/"]
        return list(map(str, words))

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Do what `kubectl exec` does."""
        assert self.process.poll() is None, f"{self.name} has ended"
        words = [*self._sandbox, *command]
        return subprocess.run(
            words, env=self._variables, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )

    def is_ready(self) -> bool:
        return self.run(*self._container["readinessProbe"]["exec"]["command"]).returncode == 0

    def wait_ready(self) -> None:
        wait_until(f"{self.name} listens", lambda: "Ready to accept" in self.log() or self.process.poll() is not None)
        wait_until(f"{self.name} is ready", self.is_ready, every_s=0.3)

    def delete(self) -> None:
        self.terminate()
        self.wait_ended()

    def terminate(self) -> None:
        """Send SIGTERM. preStop, which only sleeps, is left out."""
        os.kill(json.loads((self._folder / "started").read_text())["child-pid"], signal.SIGTERM)

    def wait_ended(self) -> None:
        """Expect an orderly end within the grace period."""
        assert self.process.wait(min(self._spec.get("terminationGracePeriodSeconds", 30), PATIENCE_S)) == 0

    def log(self) -> str:
        return (self._folder / "log").read_text()
