"""The configurations inside conf/compose.yaml, conf/kubernetes.yaml and conf/respkv.service."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from respkv.config.conf_file import configure
from respkv.server.main import EXIT_DAMAGE, EXIT_DISK, EXIT_REFUSED

CONF = Path(__file__).parent.parent.parent / "conf"


@pytest.mark.parametrize(("name", "node"), [("compose.yaml", "node{}"), ("kubernetes.yaml", "respkv-{}.respkv")])
def test_three_nodes_found_the_cluster_and_others_join(name: str, node: str) -> None:
    lines = [line.strip() for line in (CONF / name).read_text().splitlines()]
    shared = "\n".join(lines[lines.index("bind *") : lines.index("include /etc/respkv/secret.conf") + 1])
    texts = {"/etc/respkv/respkv.conf": shared, "/etc/respkv/secret.conf": "cluster-secret 0123456789abcdef"}
    founders = set()
    for number in range(5):
        arguments = ["/etc/respkv/respkv.conf", "--cluster-announce-ip", node.format(number)]
        settings = configure(arguments, read=lambda path: [(path, texts[path])]).settings
        if settings.announced_address(port=6379, cluster_port=16379) in settings.founders():
            founders.add(number)
    assert len(founders) == 3


def test_systemd_does_not_restart_a_node_that_needs_an_operator() -> None:
    unit = dict(
        line.split("=", 1) for line in (CONF / "respkv.service").read_text().splitlines() if re.match(r"\w+=", line)
    )
    assert set(map(int, unit["RestartPreventExitStatus"].split())) == {EXIT_REFUSED, EXIT_DISK, EXIT_DAMAGE}
