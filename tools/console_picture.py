"""Renew docs/console.png: the console of five local nodes, of which two are down.

python tools/console_picture.py [FILE]

It needs `chromium` on the PATH, and takes about a minute. Run it after a change to the page, and for each release.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from playwright.sync_api import Page, expect, sync_playwright

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from respkv.cli.processes import dying_with
from respkv.client.connection import Address, connect
from tools.cluster.harness import HOST, PATIENCE_S, ROOT, free_run

OFFLINE = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"]
"""Without these, Chromium looks for its maker's servers."""
NODES = 5
KEY = "greeting"
TRAFFIC_MS = 12_000
"""How long the charts fill, before and after the failures."""


@contextlib.contextmanager
def running(*arguments: str) -> Iterator[IO[str]]:
    """Run a command of respkv, yield its output, and stop it as Ctrl-C does."""
    with subprocess.Popen(
        [sys.executable, "-m", "respkv", *arguments],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        preexec_fn=dying_with(os.getpid()),  # noqa: PLW1509
    ) as process:
        try:
            assert process.stdout is not None
            yield process.stdout
            process.send_signal(signal.SIGINT)
            assert process.wait(PATIENCE_S) == 0
        finally:
            process.kill()


@contextlib.contextmanager
def console(port: int) -> Iterator[str]:
    """Run a console for the node on this port, and yield the address that it prints."""
    with running("console", "-p", str(port), "--listen", "0") as output:
        yield output.readline().strip()


def fill(address: Address) -> None:
    """Write keys into a distributed database and a single-leader one."""
    for database, count in ((0, 1500), (1, 200)):
        with connect(address.in_database(database)) as client:
            for number in range(count):
                client.set(f"user:{number}", "x" * 100)


def show_failures(page: Page, address: Address) -> None:
    """Stop two replicas of a key under traffic, and write the key, so that fallback nodes hold it."""
    page.get_by_label("Where is the key").fill(KEY)
    page.keyboard.press("Enter")
    replicas = page.locator("#replicas td.name")
    expect(replicas).to_have_count(3)
    page.locator("#traffic").click()
    page.wait_for_timeout(TRAFFIC_MS)
    connected = page.locator("#nodes tr", has_text=str(address)).locator("td.name").text_content()
    for name in [name for name in replicas.all_text_contents() if name != connected][:2]:
        page.get_by_role("button", name=f"stop {name}").click()
        page.get_by_role("dialog").get_by_role("button", name="Stop", exact=True).click()
        expect(page.locator("#nodes tr.down", has_text=name)).to_have_count(1)
    page.wait_for_timeout(TRAFFIC_MS)
    with connect(address) as client:
        client.set(KEY, "hello")
    expect(page.locator("#replicas tr", has_text="with a hint")).to_have_count(2)
    expect(page.locator("#headline")).to_contain_text("2 nodes are down")
    page.mouse.move(0, 0)
    page.evaluate("document.activeElement.blur(); scrollTo(0, 0)")


def main() -> None:
    """Start the cluster, the console and the browser, and take the picture."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", nargs="?", type=Path, default=ROOT / "docs/console.png")
    file = parser.parse_args().file
    if not (chromium := shutil.which("chromium")):
        sys.exit("chromium is not on the PATH")
    os.environ["RESPKV_COMPILED"] = "no"
    address = Address(HOST, free_run(NODES))
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        up = stack.enter_context(running("up", "--dir", directory, "--nodes", str(NODES), "--port", str(address.port)))
        if not any("Ctrl-C stops all nodes." in line for line in up):
            sys.exit("the cluster did not start")
        fill(address)
        url = stack.enter_context(console(address.port))
        # Chromium's sandbox does not run as root.
        browser = stack.enter_context(sync_playwright()).chromium.launch(
            executable_path=chromium, args=OFFLINE, chromium_sandbox=os.geteuid() != 0
        )
        stack.callback(browser.close)
        page = browser.new_page(viewport={"width": 1280, "height": 860})
        page.set_default_timeout(PATIENCE_S * 1000)
        expect.set_options(timeout=PATIENCE_S * 1000)
        page.goto(url)
        show_failures(page, address)
        page.screenshot(path=file)


if __name__ == "__main__":
    main()
