"""`respkv leave`, `recover` and `forget` with the name of a region."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from respkv.cli.output import addressed, print_parts
from respkv.cli.ring_changes import forget, leave, recover
from respkv.client.connection import Address
from respkv.errors import RefusedError
from tests.simulation.scene import Scene


def client_of(scene: Scene) -> SimpleNamespace:
    return SimpleNamespace(execute_command=lambda *words: scene.ask(0, " ".join(words))[0])


@pytest.mark.slow
def test_a_region_leaves_by_a_plan(capsys: pytest.CaptureFixture[str]) -> None:
    scene = Scene(regions="eu eu us us")
    client = client_of(scene)
    proposal = leave(client, ["us"])
    assert (proposal.question, proposal.command[:3]) == ("Let region us leave?", ["LEAVE", "us", "EPOCH"])
    assert proposal.done.endswith("forget us")
    print_parts(*proposal.shown, *leave(client, [scene.process(1).me]).shown)
    shown = " ".join(capsys.readouterr().out.split())
    assert "Node Address Region" in shown
    assert "region us will hold no data" in shown
    assert "too few nodes remain in eu: it will have 1 replica instead of 2" in shown
    with pytest.raises(RefusedError, match="no member has the id or address asia, and the regions are eu, us"):
        leave(client, ["asia"])


@pytest.mark.slow
def test_a_lost_region_is_given_up_and_forgotten(capsys: pytest.CaptureFixture[str]) -> None:
    scene = Scene(regions="eu eu us us")
    client = client_of(scene)
    scene.kill_region("us")
    scene.run(3.0)
    proposal = recover(client, ["us"], is_without=True)
    print_parts(*proposal.shown)
    assert capsys.readouterr().out.count("is down") == 2
    assert client.execute_command("RESPKV", *proposal.command) == b"OK"
    assert client.execute_command("RESPKV", *forget(client, "us").command) == b"OK"
    assert scene.node(0).cluster.ring.regions == ("eu",)


@pytest.mark.parametrize(
    ("address", "options"),
    [
        (Address("127.0.0.1", 7801, "secret"), "-p 7801"),
        (Address("10.0.0.3", 6379), "-h 10.0.0.3 -p 6379"),
        (
            Address("127.0.0.1", 1, options={"ssl_check_hostname": False}, tls_files={"ssl_ca_certs": "my ca"}),
            "-p 1 --tls --cacert 'my ca'",
        ),
    ],
)
def test_suggested_commands_go_to_the_same_node(
    address: Address, options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESPKV_COMMAND", "tools/respkv")
    monkeypatch.delenv("RESPKV_HOST", raising=False)
    assert addressed("respkv 0.1.0: `respkv cancel`, and then respkv recover --without us", address) == (
        f"respkv 0.1.0: `tools/respkv cancel {options}`, and then tools/respkv recover {options} --without us"
    )
