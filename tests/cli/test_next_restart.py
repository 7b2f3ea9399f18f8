"""What `respkv ready --wait` says about the next restart of a healthy cluster."""

import msgspec
import pytest
from msgspec.structs import replace

from respkv.cli.next_restart import View, judge
from respkv.cli.status_warnings import warnings
from respkv.commands.cluster.reports import Status
from tests.simulation.scene import Scene

pytestmark = pytest.mark.slow

DAY_S = 86400


def view_of(scene):
    info, cluster, status = scene.ask(0, "INFO respkv quorum tls", "CLUSTER INFO", "RESPKV STATUS")
    fields = dict(line.split(":", 1) for line in (info + cluster).decode().splitlines() if ":" in line)
    return View(fields, msgspec.json.decode(status, type=Status))


def judged(view, *, accepts_risks=False):
    found = judge([view, view], unasked={}, accepts_risks=accepts_risks)
    return found.obstacle, list(found.accepted_risks)


@pytest.mark.parametrize(
    ("nodes", "settings", "verdict"),
    [
        (3, "write-quorum quorum", "safe"),
        (5, "write-quorum all", "safe"),
        (3, "write-quorum all", "refused"),
        (3, "db0-read-quorum all", "refused"),
        (5, "write-quorum all primary-write-quorum all", "refused"),
        (2, "write-quorum quorum", "warned"),
        (1, "write-quorum quorum", "warned"),
    ],
)
def test_the_verdict_matches_what_a_stop_does(nodes, settings, verdict):
    scene = Scene(nodes=nodes)
    assert scene.ask(0, f"CONFIG SET {settings}") == [b"OK"]
    scene.run(5)
    view = view_of(scene)
    obstacle, risks = judged(view)
    assert ("commands on database 0 fail while" in obstacle, len(risks)) == (verdict == "refused", verdict == "warned")
    assert bool(obstacle) == (verdict == "refused")
    obstacle, risks = judged(view, accepts_risks=True)
    assert (obstacle, len(risks)) == ("", verdict != "safe")
    if nodes > 1:
        scene.process(1).kill(power_lost=False)
        scene.run(10)
        replies = scene.ask(0, *(line for number in range(20) for line in (f"SET k{number} v", f"GET k{number}")))
        assert (set(replies) == {b"OK", b"v"}) == (verdict == "safe")


def test_a_node_must_be_able_to_return():
    scene = Scene(nodes=3)
    scene.run(5)
    fields, status = view_of(scene)

    def said(**changes):
        changed = replace(status, nodes=[*status.nodes[:2], replace(status.nodes[2], **changes)])
        return judged(View(fields, changed))[0], " ".join(line.plain for line in warnings(changed))

    subject = f"the certificate of {status.nodes[2].name} or its CA"
    assert said(certificate_left_s=15 * DAY_S) == ("", "")
    obstacle, warned = said(certificate_left_s=13 * DAY_S)
    assert (obstacle, f"[WARN] {subject} expires soon, the first in 13d00h" in warned) == ("", True)
    assert said(certificate_left_s=2 * DAY_S, certificate_warning_s=DAY_S) == ("", "")
    assert all(f"{subject} expires soon" in text for text in said(certificate_left_s=60))
    assert all(f"{subject} has expired" in text for text in said(certificate_left_s=0))
    assert "cannot be renewed" in said(unfinished="renewal")[0]
    assert "without CONFIG REWRITE" in said(unfinished="password,rewrite")[0]
    assert said(unfinished="secret,tls,hold")[0] == ""
    of_earlier_release = {**fields, "tls_server_cert_serial": "0A", "tls_server_cert_expires_in_seconds": "0"}
    assert "has expired" in judged(View(of_earlier_release, status))[0]
