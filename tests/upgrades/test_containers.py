"""Images of earlier releases start with what the Helm chart and the Compose file of this release give them.

That happens when an old pod restarts during a rollout, after a rollback of the image, and with a pinned image.
"""

from __future__ import annotations

import re
import subprocess
from contextlib import contextmanager

import pytest

from tests.support.chart import all_defaults, only
from tests.upgrades.releases import FORMAT_8, RELEASE_0_8, RELEASE_0_10
from tools.chart import objects_in, render
from tools.cluster.harness import ROOT, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]
earlier_releases = pytest.mark.parametrize(
    "commit", [*(pytest.param(old, marks=pytest.mark.release) for old in (FORMAT_8, RELEASE_0_8)), RELEASE_0_10]
)


@contextmanager
def running_container(program, folder, *, conf, arguments):
    """Start one node. Only its paths and addresses differ from those in the container."""
    (folder / "secret.conf").write_text("cluster-secret 0123456789abcdef\n")
    (folder / "respkv.conf").write_text(conf.replace("/etc/respkv", str(folder)))
    words = [re.sub(r"\$\(\w+\)", "pod", each).replace("/etc/respkv", str(folder)) for each in arguments]
    with running_cluster(folder, count=1, start=False) as cluster:
        node = cluster[0]
        node.entry = program
        node.arguments = [*words, *node.arguments, "--cluster-announce-ip", node.host]
        cluster.start()
        assert node.ask("SET", "key", "value") == b"OK"
        yield node


def container_of(objects, kind):
    (container,) = only(objects, kind)["spec"]["template"]["spec"]["containers"]
    return container


def running_pod(program, folder, objects):
    conf = only(objects, "ConfigMap")["data"]["respkv.conf"]
    return running_container(program, folder, conf=conf, arguments=container_of(objects, "StatefulSet")["args"])


@pytest.mark.stock("helm")
@earlier_releases
def test_a_pod_starts_with_every_directive_although_the_tag_does_not_tell_its_release(release, commit, tmp_path):
    config = {name: text for name, text in all_defaults().items() if name != "edit-quorum"}
    objects = objects_in(render({"config": config}))
    with running_pod(release(commit), tmp_path, objects) as node:
        assert node.ask("CONFIG", "GET", "sigterm-waits-for-peers")[1] == b"yes"
    probe = container_of(objects, "StatefulSet")["readinessProbe"]["exec"]["command"][1:]
    for command, *words in (probe, container_of(objects, "Deployment")["args"]):
        usage = subprocess.check_output([*release(commit), command, "--help"], text=True)
        assert {word for word in words if word.startswith("--")} <= set(re.findall(r"--[\w-]+", usage))


@pytest.mark.stock("helm")
def test_a_pinned_image_of_0_8_0_obeys_its_own_directives(release, tmp_path):
    objects = objects_in(render({"image": {"tag": "0.8.0"}, "config": {"hold-format": True}}))
    with running_pod(release(RELEASE_0_8), tmp_path, objects) as node:
        assert [node.ask("CONFIG", "GET", name)[1] for name in ("edit-quorum", "hold-format")] == [b"majority", b"yes"]


@earlier_releases
def test_a_service_of_the_compose_file_starts(release, commit, tmp_path):
    text = (ROOT / "conf" / "compose.yaml").read_text()
    (conf,) = re.findall(r"x-conf: &conf \|\n((?:  .*\n)+)", text)
    (tmp_path / "node.conf").write_text(re.findall(r'&node1 "(.*)"', text)[0])
    arguments = re.findall(r"command: (server .*)", text)[0].split()
    with running_container(release(commit), tmp_path, conf=conf, arguments=arguments) as node:
        assert node.ask("CONFIG", "GET", "maxmemory") == [b"maxmemory", b"%d" % (1 << 30)]
