"""The configurations inside conf/compose.yaml, conf/kubernetes.yaml and the units for systemd."""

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
    first = next(at for at, line in enumerate(lines) if line.startswith("bind *"))
    shared = "\n".join(lines[first : lines.index("include /etc/respkv/secret.conf") + 1])
    texts = {"/etc/respkv/respkv.conf": shared.replace("${RESPKV_IP:-127.0.0.1}", "127.0.0.1")}
    texts |= {"/etc/respkv/secret.conf": "cluster-secret 0123456789abcdef", "/etc/respkv/node*.conf": ""}
    founders = set()
    for number in range(5):
        arguments = ["/etc/respkv/respkv.conf", "--cluster-announce-ip", node.format(number)]
        settings = configure(arguments, read=lambda path: [(path, texts[path])]).settings
        if settings.announced_address(port=6379, cluster_port=16379) in settings.founders():
            founders.add(number)
    assert len(founders) == 3


def unit_of(name: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)", (CONF / name).read_text(), re.MULTILINE))


def test_systemd_does_not_restart_a_node_that_needs_an_operator() -> None:
    codes = unit_of("respkv.service")["RestartPreventExitStatus"]
    assert set(map(int, codes.split())) == {EXIT_REFUSED, EXIT_DISK, EXIT_DAMAGE}


def test_the_template_differs_from_the_unit_only_in_what_each_instance_needs_for_itself() -> None:
    unit, template = unit_of("respkv.service"), unit_of("respkv@.service")
    differing = {name for name in unit | template if unit.get(name) != template.get(name)}
    assert differing == {"Description", "ExecStart", "StateDirectory", "RuntimeDirectory"}
    assert all("%i" in template[name] for name in differing)
    assert f"--dir /var/lib/{template['StateDirectory']} " in template["ExecStart"]


def test_a_node_may_write_its_log_although_the_system_is_read_only() -> None:
    unit = unit_of("respkv.service")
    assert (unit["ProtectSystem"], unit.get("LogsDirectory")) == ("strict", "respkv")
