"""`respkv console`: its page, its data, and who may use them."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import trio
from playwright.sync_api import expect, sync_playwright

from respkv.cli.console.sampler import Sampler
from respkv.cli.console.slow_commands import RETRY_S, SlowCommands
from respkv.cli.console.web import Console
from respkv.client.connection import Address, connect
from tests.support.http_client import request
from tests.support.supervisor import ask, supervised
from tools.cluster.harness import HOST, PATIENCE_S, Cluster, free_run, wait_until
from tools.console_picture import OFFLINE, console

pytestmark = pytest.mark.cluster


def answer(page, question, button):
    """Check the question that the page asks, and answer it."""
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text(question)
    dialog.get_by_role("button", name=button, exact=True).click()


def test_a_node_that_refuses_slowlog_is_not_asked_with_each_sample(cluster):
    node, slow = cluster[0], SlowCommands()
    assert node.ask("ACL", "SETUSER", "limited", "on", ">secret", "+@all", "-slowlog") == b"OK"
    try:
        with connect(Address(HOST, node.port, "secret", {"username": "limited"})) as client:
            slow.read("x", client, now=0)
            assert node.ask("ACL", "SETUSER", "limited", "+slowlog") == b"OK"
            slow.read("x", client, now=RETRY_S - 1)
            assert "no permissions" in slow.refusal()
            slow.read("x", client, now=RETRY_S)
            assert slow.refusal() == ""
    finally:
        node.ask("ACL", "DELUSER", "limited")


@pytest.mark.slow
def test_the_page_shows_the_cluster_to_those_who_have_the_address(cluster: Cluster) -> None:
    key = '<img src="x">'
    assert cluster[0].ask("SET", key, "v") == b"OK"
    with console(cluster[0].port) as address:
        place, token = urlsplit(address).netloc, urlsplit(address).fragment

        def data() -> Any:
            return json.loads(request(place, "/data", X_Console_Token=token)[1])

        wait_until("all nodes have answered twice", lambda: len(data()["memory"]) == 5 and data()["series"])
        assert request(place, "/")[0] == request(place, "/ring.js")[0] == 200
        status, text = request(place, "/key?name=%3Cimg%20src=%22x%22%3E", X_Console_Token=token)
        assert (status, json.loads(text)["key"], len(json.loads(text)["replicas"])) == (200, key, 3)
        for number in range(5):
            assert f'respkv_up{{node="{HOST}:{cluster[number].port}"}} 1.0' in request(place, "/metrics")[1]

        wanted = {"read-quorum": "all"}
        assert request(place, "/settings", wanted)[0] == 403
        assert request(place, "/data")[0] == 403
        assert request(place, "/settings", wanted, X_Console_Token=token, Origin="http://elsewhere.example")[0] == 403
        assert request(place, "/settings", wanted, X_Console_Token=token, Host="elsewhere.example")[0] == 400
        assert request(place, "/settings", {"requirepass": "x"}, X_Console_Token=token)[0] == 409
        assert cluster[1].ask("CONFIG", "GET", "read-quorum") == [b"read-quorum", b"quorum"]
        assert request(place, "/settings", wanted, X_Console_Token=token, Origin=f"http://{place}")[0] == 200
        assert cluster[1].ask("CONFIG", "GET", "read-quorum") == [b"read-quorum", b"all"]


def check_top_keys(page, port):
    """Hot and large keys show when they are asked for, as text."""
    assert ask(port, "SET", "<i>" + "long" * 500, "x" * 100_000) == b"OK"
    page.get_by_role("button", name="Find large keys").click()
    expect(page.locator("#top-tables tbody tr").first).to_contain_text(re.compile(r"<i>long.* …0string98 KiB"))
    page.get_by_role("button", name="Find hot keys").click()

    def shows_hot_key():
        ask(port, "GET", "<u>hot")
        if page.locator("#top-hot").is_enabled() and "<u>hot" not in page.locator("#top-tables").text_content():
            page.locator("#top-hot").click()
        return "<u>hot" in page.locator("#top-tables").text_content()

    wait_until("the hot key is listed", shows_hot_key)


def check_first_screen(page, port, names):
    """The nodes have the names of `respkv up` and their own colours, and ordinary errors and slow commands show."""
    expect(page.locator("#nodes td.name")).to_have_text(names)
    expect(page.locator("#ring .name")).to_have_text(names)
    assert ask(port, "SET", "<b>", "text") == b"OK"
    expect(page.locator("#headline")).to_have_text("All 3 nodes are up. Every database in use can be read and written.")
    expect(page.locator("#outlook")).to_contain_text("Margin: 2 failures can stop database 0")
    for part in ("#verdict", "#databases", "#nodes", "#ring", ".chart >> nth=1"):
        expect(page.locator(part)).to_be_in_viewport(ratio=1)
    colours = "[...document.querySelectorAll('#ring .share')].map((arc) => getComputedStyle(arc).stroke)"
    wait_until("each node has a colour", lambda: len(set(page.evaluate(colours))) == len(names))
    for row in page.locator("#nodes tbody tr").all():
        # Memory and free disk. The console also learns the process of a node from this answer.
        expect(row).to_contain_text(re.compile(r"\d MiB[\d.]+ [MGT]iB"))
    errors = page.locator(".chart", has_text="Errors per second")
    expect(errors.locator(".value-axis text")).to_have_count(3)
    expect(errors.locator(".time-axis")).to_contain_text(re.compile(r"\d\d:\d\d"))
    assert ask(port, "CONFIG", "SET", "slowlog-log-slower-than", "0") == b"OK"

    def shows(table, text):
        ask(port, "SET", "<b>", "text")
        ask(port, "LPUSH", "<b>", "element")
        page.wait_for_timeout(100)
        return text in page.locator(table).text_content()

    wait_until("the error is listed", lambda: shows("#errors", "WRONGTYPE"))
    wait_until("the slow command is listed", lambda: shows("#slow", "LPUSH <b> element"))
    check_top_keys(page, port)


@pytest.mark.slow
@pytest.mark.stock("chromium")
def test_a_node_is_killed_and_started_and_the_network_cut_from_the_page(tmp_path: Path) -> None:
    first = free_run(3)
    arguments = ("--nodes", "3", "--port", str(first), "--enable-debug-command", "local")
    with supervised(tmp_path / "data", *arguments) as up, contextlib.ExitStack() as stack:
        assert f"console -p {first}" in up.read_until("Ctrl-C stops all nodes.")
        address = stack.enter_context(console(first))
        browser = stack.enter_context(sync_playwright()).chromium.launch(
            executable_path=shutil.which("chromium"), args=OFFLINE
        )
        page = browser.new_page(viewport={"width": 1280, "height": 800})
        errors: list[object] = []
        page.on("pageerror", errors.append)
        page.set_default_timeout(PATIENCE_S * 1000)
        expect.set_options(timeout=PATIENCE_S * 1000)
        page.goto(address.partition("#")[0])
        expect(page.get_by_role("alert")).to_contain_text("Open the address")
        page.goto(address)
        names = list(up.nodes())
        check_first_screen(page, first, names)
        page.get_by_label("Where is the key").fill("k")
        page.keyboard.press("Enter")
        expect(page.locator("#replicas tbody tr")).to_have_count(3)

        for place, button in ((2, "Cancel"), (1, "Kill")):
            page.get_by_role("button", name=f"kill {names[place]}").click()
            answer(page, f"Kill {names[place]} ({HOST}:{first + place})?", button)
        assert up.read_until("was ended by SIGKILL").splitlines()[-1].startswith(names[1])
        expect(page.locator("#events")).to_contain_text(f"{names[1]} is down")
        expect(page.locator(".chart .mark.fault").first).to_be_attached()
        page.get_by_role("button", name=f"stop {names[2]}").click()
        answer(page, "Only 1 node stays up, too few for R=2 W=2.", "Cancel")
        expect(page.locator("#nodes tr.down")).to_have_count(1)
        expect(page.locator("#replicas")).to_contain_text("unreachable")
        expect(page.locator("#notes")).to_contain_text("1 node down")
        expect(page.locator("#outlook .attention")).to_contain_text("one more failure stops database 0")
        page.get_by_role("button", name=f"start {names[1]}").click()
        up.read_until(f"{names[1]} is started again")
        expect(page.locator("#nodes tr.up")).to_have_count(3)

        page.get_by_role("button", name="R=1 W=1").press("Enter")
        page.keyboard.press("Enter")
        page.get_by_label("Strict").click()
        answer(page, "whole cluster strict?", "Cancel")
        page.get_by_role("button", name="R=1 W=3").press("Enter")
        answer(page, "Change R=2 W=2 to R=1 W=3 for the whole cluster?", "Change R and W")
        # Until all nodes have a change, the higher R and W apply. The page may sample that moment too.
        expect(page.locator("#events li", has_text="quorums", has_not_text="N=3 R=2 W=3 sloppy=yes")).to_have_text(
            [re.compile("N=3 R=1 W=3 sloppy=yes")]
        )
        expect(page.locator("#chosen")).to_have_text("With R=1 and W=3")
        page.get_by_role("button", name="for 30 seconds").click()
        answer(page, f"Partition the network between {names[0]} ", "Partition")
        expect(page.locator("#headline")).to_contain_text("cannot reach each other")
        for port, other in ((first, first + 1), (first + 1, first)):
            assert ask(port, "DEBUG", "IGNORE", f"{HOST}:{other}", "0") == b"OK"
        expect(page.locator("#headline")).not_to_contain_text("cannot reach each other")
        page.set_viewport_size({"width": 400, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") == 400
        assert errors == []
        browser.close()


@pytest.mark.slow
@pytest.mark.stock("chromium")
@pytest.mark.release
def test_the_page_shows_regions_and_their_lag_and_cuts_and_heals_their_link(tmp_path):
    eu = free_run(2)
    us = eu + 1
    arguments = ("--regions", "2", "--nodes", "1", "--round-trip", "50", "--port", str(eu))
    with supervised(tmp_path / "data", *arguments) as up, contextlib.ExitStack() as stack:
        assert "The regions are 50 ms apart" in up.read_until("Ctrl-C stops all nodes.")
        address = stack.enter_context(console(eu))
        place, token = urlsplit(address).netloc, urlsplit(address).fragment
        browser = stack.enter_context(sync_playwright()).chromium.launch(
            executable_path=shutil.which("chromium"), args=OFFLINE
        )
        page = browser.new_page(viewport={"width": 400, "height": 800})
        errors = []
        page.on("pageerror", errors.append)
        page.set_default_timeout(PATIENCE_S * 1000)
        expect.set_options(timeout=PATIENCE_S * 1000)
        page.goto(address)
        assert request(place, "/link", ["us"])[0] == 403

        page.get_by_role("button", name="Cut the link").click()
        answer(page, "Cut us off from eu?", "Cut")
        up.read_until("Cut off from all other regions: us.")
        assert request(place, "/link", ["mars"], X_Console_Token=token) == (409, "there is no such region")
        assert ask(us, "SET", "k", "v") == b"OK"
        expect(page.locator("#headline")).to_contain_text("eu and us cannot reach each other")
        unreachable = f'respkv_region_nodes_up{{node="{HOST}:{eu}",to_region="us"}} 0.0'
        wait_until("eu misses us", lambda: unreachable in request(place, "/metrics")[1])
        expect(page.locator("#notes")).to_contain_text("check the network")
        expect(page.locator("#verdict")).not_to_contain_text("recover")
        expect(page.locator("#regions tr.down")).to_contain_text(re.compile(r"cut off.*\d s"))
        expect(page.locator("#nodes tr.up")).to_have_count(2)
        unreachable = f'respkv_region_nodes_up{{node="{HOST}:{us}",to_region="eu"}} 0.0'
        wait_until("us misses eu", lambda: unreachable in request(place, "/metrics")[1])
        assert ask(eu, "GET", "k") is None
        assert page.evaluate("document.documentElement.scrollWidth") == 400

        page.get_by_role("button", name="Heal the link").click()
        wait_until("the write has crossed", lambda: ask(eu, "GET", "k") == b"v")
        expect(page.locator("#regions tr.up")).to_have_count(2)
        assert errors == []
        browser.close()
        assert up.stop() == 0


def test_beyond_loopback_a_stranger_gets_not_even_the_metrics():
    async def status_of(app, path, **headers):
        sent, listed = [], [(name.replace("_", "-").encode(), text.encode()) for name, text in headers.items()]

        async def send(message):
            sent.append(message)

        await app({"type": "http", "method": "GET", "path": path, "headers": listed, "query_string": b""}, None, send)
        return sent[0]["status"]

    def statuses(bind, **headers):
        app = Console(Sampler(Address(HOST, 1)), "token", host=bind).app()
        return [trio.run(partial(status_of, app, path, **headers)) for path in ("/ring", "/metrics")]

    assert statuses("0.0.0.0", host="console:7000") == statuses("*", host="localhost") == [403, 403]
    assert statuses("0.0.0.0", host="console:7000", x_console_token="token") == [200, 403]
    assert statuses("127.0.0.2", host="127.0.0.2:7000") == [403, 200]
    assert statuses("127.0.0.2", host="example.org") == [400, 400]
