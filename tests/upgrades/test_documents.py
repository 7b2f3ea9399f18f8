"""Real processes: JSON documents are refused while a member runs the last release, and work after its upgrade."""

from __future__ import annotations

import signal

import pytest

from respkv.datatypes.kinds.documents import dump_text
from respkv.datatypes.rdb.encoding import sealed
from tests.upgrades.releases import FORMAT_6
from tools.cluster.harness import running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

DIRECTIVES = ("--request-timeout", "20000")
KEYS = [f"k{number}" for number in range(24)]
"""Both nodes lead some of them."""


@pytest.mark.release
def test_documents_wait_for_the_last_member(tmp_path, release):
    with running_cluster(tmp_path, count=2, directives=DIRECTIVES, start=False) as cluster:
        present, earlier = cluster.nodes
        earlier.entry = [*release(FORMAT_6), "server"]
        cluster.start()
        behind = f"must be upgraded: {earlier.id[:8]} at {earlier.host}:{earlier.port}"
        for verb, *arguments in (("JSON.SET", "$", "[1]"), ("JSON.MSET", "$", "[1]"), ("JSON.MERGE", "$", "{}")):
            replies = {str(present.ask(verb, key, *arguments)) for key in KEYS}
            # An earlier leader answers as it does for every newer command.
            (refusal,) = replies - {"ERR this node does not know the command that was passed on to it"}
            assert refusal.startswith("ERR a JSON document needs format 7")
            assert behind in refusal
        replies = {str(present.ask("RESTORE", key, 0, sealed(dump_text(b"[1]")))) for key in KEYS}
        assert all(reply.startswith("ERR") for reply in replies)
        assert any(behind in reply for reply in replies)
        assert present.ask("EXISTS", *KEYS) == 0
        earlier.signal(signal.SIGTERM)
        assert earlier.wait_ended() == 0
        earlier.entry = present.entry
        cluster.start()
        for key in KEYS:
            wait_until("the switch", lambda key=key: present.ask("JSON.SET", key, "$", "[1]") == b"OK")
            assert earlier.ask("JSON.ARRAPPEND", key, "$", 2) == [2]
        cluster.kill_all()
        cluster.start()
        assert present.ask("JSON.MGET", *KEYS, ".") == [b"[1,2]"] * len(KEYS)
