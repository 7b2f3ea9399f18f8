"""The control plane of Kubernetes on loopback: etcd, the API server, some controllers and the scheduler. No kubelet.

Rule: each program starts with an empty environment and the kubeconfig of this folder, so none can reach a real cluster.
"""

from __future__ import annotations

import json
import secrets
import ssl
import subprocess
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tools.cluster.harness import HOST, free_ports
from tools.deployments.checks import FailedError, SkippedError, attempt, need, run, wait_for

CONTROLLERS = "statefulset,deployment,replicaset,serviceaccount,persistentvolume-binder"
LOG_CHARACTERS_SHOWN = 500


class ControlPlane:
    """Its programs run until the stack is closed."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack = folder, stack
        self._kubeconfig = folder / "kubeconfig"
        self._environment = ["env", "-i", f"HOME={folder}", f"KUBECONFIG={self._kubeconfig}"]
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._url = self._token = ""
        self.kubectl = [*self._environment, need("kubectl", conda_forge="kubernetes-client")]
        self.helm = [*self._environment, need("helm", conda_forge="kubernetes-helm")]

    def start(self) -> None:
        """Start etcd and the API server. Nothing of respkv is involved, so a program that ends skips the check."""
        folder, token = self._folder, secrets.token_hex()
        store, peer, url = (f"{HOST}:{port}" for port in free_ports(3))
        self._url, self._token = f"https://{url}", token
        self._start(
            need("etcd", conda_forge="etcd"),
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls=http://{store}",
            f"--advertise-client-urls=http://{store}",
            f"--listen-peer-urls=http://{peer}",
            f"--initial-advertise-peer-urls=http://{peer}",
            f"--initial-cluster=default=http://{peer}",
        )
        run(need("openssl", debian="openssl"), "genrsa", "-out", folder / "accounts.key", "2048")
        (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        cluster = {"server": f"https://{url}", "certificate-authority": f"{folder}/apiserver.crt"}
        kubeconfig = {
            "clusters": [{"name": "own", "cluster": cluster}],
            "users": [{"name": "own", "user": {"token": token}}],
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
            "current-context": "own",
        }
        self._kubeconfig.touch(mode=0o600)
        self._kubeconfig.write_text(json.dumps(kubeconfig))
        self._start(
            need("kube-apiserver", conda_forge="kubernetes-server"),
            f"--etcd-servers=http://{store}",
            f"--bind-address={HOST}",
            f"--advertise-address={HOST}",
            f"--secure-port={url.rpartition(':')[2]}",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=192.0.2.0/24",
            f"--cert-dir={folder}",
            f"--token-auth-file={folder}/tokens.csv",
            "--authorization-mode=RBAC",
            f"--service-account-key-file={folder}/accounts.key",
            f"--service-account-signing-key-file={folder}/accounts.key",
            "--service-account-issuer=own",
            # No kubelet would remove the taint `not-ready`.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        wait_for("the API server is ready", self._readiness, "ok")
        own = f"--kubeconfig={self._kubeconfig}", "--secure-port=0", "--leader-elect=false"
        self._start(
            need("kube-controller-manager", conda_forge="kubernetes-server"),
            *own,
            f"--controllers={CONTROLLERS}",
            f"--flex-volume-plugin-dir={folder}/plugins",
        )
        self._start(need("kube-scheduler", conda_forge="kubernetes-server"), *own)

    def _start(self, program: str, *options: str) -> None:
        name = Path(program).name
        with (self._folder / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([*self._environment, program, *options], stdout=log, stderr=log)
        self._running[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def _readiness(self) -> str:
        self.check_running()
        return run(*self.kubectl, "get", "--raw", "/readyz")

    def check_running(self) -> None:
        """Skip the check if a program has ended."""
        for name, process in self._running.items():
            if process.poll() is not None:
                last = (self._folder / f"{name}.log").read_text()[-LOG_CHARACTERS_SHOWN:].strip().rpartition("\n")[2]
                raise SkippedError(f"{name} does not run on this machine: {last}")

    def get(self, *words: str) -> Any:
        self.check_running()
        return json.loads(run(*self.kubectl, "get", *words, "--output=json"))

    def request(self, method: str, route: str, body: object = None) -> Any:
        """Ask the API server directly, which is much cheaper than kubectl. The body of PATCH is a merge patch."""
        headers = {"Authorization": f"Bearer {self._token}"}
        if body:
            headers["Content-Type"] = "application/merge-patch+json"
        data = json.dumps(body).encode() if body else None
        trust = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self._folder / "apiserver.crt"))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), trust)
        with opener.open(urllib.request.Request(self._url + route, data, headers, method=method), timeout=20) as answer:
            return json.load(answer)

    def create(self, *objects: Any, namespace: str = "default") -> None:
        listed = {"apiVersion": "v1", "kind": "List", "items": objects}
        run(*self.kubectl, "create", "--namespace", namespace, "--filename=-", stdin=json.dumps(listed))

    def apply(self, text: str, *, namespace: str) -> str:
        """Apply a manifest, and return the warnings."""
        done = attempt(*self.kubectl, "apply", "-n", namespace, "--validate=strict", "--filename=-", stdin=text)
        if done.returncode:
            raise FailedError(f"the API server refuses the manifest:\n{done.stderr}")
        return done.stderr
