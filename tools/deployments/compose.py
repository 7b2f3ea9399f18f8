"""Validates conf/compose.yaml. That needs no container engine."""

from __future__ import annotations

import json
from typing import Any

from tools.deployments.checks import CONF, Workspace, attempt, expect, need, run


def check_compose(workspace: Workspace) -> None:
    """Docker Compose accepts conf/compose.yaml."""
    services = workspace.once(composition)["services"]
    expect("it starts three nodes and the metrics", sorted(services), ["metrics", "node1", "node2", "node3"])


def composition(_workspace: Workspace) -> Any:
    """Return the file as Docker Compose understands it."""
    return json.loads(run(*_compose(), "--file", CONF / "compose.yaml", "config", "--format", "json"))


def _compose() -> list[str]:
    try:
        if attempt("docker", "compose", "version").returncode == 0:
            return ["docker", "compose"]
    except FileNotFoundError:
        pass
    return [need("docker-compose", conda_forge="docker-compose")]
