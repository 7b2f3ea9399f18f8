"""Check the pages: their tables match the code, and every command does what it shows.

Fenced blocks by language:
    console   Commands after `$ `, and what they print. They are run and compared line by line, except for numbers of more than one
              digit. Lines may be left out, or replaced by `...`.
    sh        Commands that must succeed.
    python    Programs that must succeed.
    conf      Configurations that a node must accept.
    text      Shown only.
A block that cannot be run here follows the line `<!-- not run: REASON -->`.

Rule 1: All blocks run on one cluster, which the first block of README.md starts. README.md comes first, then the other
pages.
Rule 2: Readers would type the same, except for ports, process ids, the folder and `request-timeout`.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import time
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import SystemRandom

import pytest

from respkv.cli.processes import dying_with
from respkv.config.conf_file import configure
from respkv.config.directives import lookup
from tools.generate_readme import PAGES, ROOT, generated

LANGUAGES = {"console", "sh", "python", "conf", "text"}
BLOCK = re.compile(
    r"^(?:<!-- not run: (?P<reason>[^\n]+) -->\n)?```(?P<language>\w*)\n(?P<body>.*?)^```$", re.MULTILINE | re.DOTALL
)

HOST = "127.0.0.1"
FIRST_PORT = 7001
PORTS_COUNT = 7
"""Five nodes are there all the time, and two are added for a while."""
CLUSTER_PORT_OFFSET = 10000
# Nodes also need these ports + 10000. Both ranges are below the one that the kernel uses for outgoing connections.
FIRST_PORTS = range(20000, 22700, PORTS_COUNT)

READY = "Ctrl-C stops all nodes."
START_S = 180.0
COMMAND_S = 60.0
SETTLE_S = 60.0
REQUEST_TIMEOUT_MS = 5000
"""Other tests keep the machine busy, so commands may take longer than usual."""
POLL_S = 0.2

NOT_DIRECTIVES = {
    "apt-get",
    "argv-mem",
    "del-node",
    "multi-mem",
    "py-spy",
    "redis-benchmark",
    "redis-cli",
    "redis-server",
    "redis-tools",
    "set-timeout",
}
NOT_DIRECTIVES |= {"import-linter", "lint-imports", "tot-mem"}


@dataclass(frozen=True, slots=True)
class Block:
    """A fenced block."""

    language: str
    body: str
    place: str
    reason: str | None
    """Why it is not run."""


def blocks_of(page: Path) -> list[Block]:
    text, blocks = page.read_text(), []
    for found in BLOCK.finditer(text):
        line = text.count("\n", 0, found.start("body")) + 1
        blocks.append(Block(found["language"], found["body"], f"{page.relative_to(ROOT)}:{line}", found["reason"]))
    return blocks


VARIABLE = re.compile(
    r"""
    \d+\.\d+@[0-9a-f]{16}               # a version
    | \b[0-9a-f]{8,}\b                  # an id
    | \b\d+\.\d+\.\d+\.\d+:\d+          # an address
    | (?<![\w.])\d[\d.]*(?:\ ?[KMG]?i?B|ms|[smhd]\d\d[smhd]|[%kMsmhd])?(?!\w)
    """,
    re.VERBOSE,
)


def shape(line: str) -> str:
    """A line without the numbers that differ from run to run.

    Single digits stay: quorums, and how many nodes are up.
    """
    return " ".join(VARIABLE.sub(lambda found: found[0] if len(found[0]) == 1 else "#", line).split())


def prints(expected: str, printed: str) -> bool:
    """Whether all expected lines were printed, in this order."""
    shapes = iter([shape(line) for line in printed.splitlines()])
    return all(shape(line) in shapes for line in expected.splitlines() if line.strip() not in {"", "..."})


def free_first_port() -> int:
    """The first of some consecutive free ports, whose cluster ports are free too."""
    for first in SystemRandom().sample(FIRST_PORTS, len(FIRST_PORTS)):
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in range(first, first + PORTS_COUNT):
                for each in (port, port + CLUSTER_PORT_OFFSET):
                    stack.enter_context(socket.socket()).bind((HOST, each))
            return first
    raise AssertionError("no free ports")


class Reader:
    """Types the commands of the pages in a folder of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.first_port = free_first_port()
        self.process_ids: dict[str, str] = {}
        self.started: list[subprocess.Popen[bytes]] = []
        for name in ("tools", "conf", ".venv"):
            (folder / name).symlink_to(ROOT / name)

    def adapted(self, text: str) -> str:
        """The text with the ports and process ids of this run."""
        shift = self.first_port - FIRST_PORT
        text = re.sub(rf"\b{FIRST_PORT // 10}[1-{PORTS_COUNT}]\b", lambda found: str(int(found[0]) + shift), text)
        for theirs, ours in self.process_ids.items():
            text = re.sub(rf"\b{theirs}\b", ours, text)
        return text

    def start(self, command: str, output: Path) -> None:
        """Start a command in the background. It ends with this process at the latest."""
        with output.open("wb") as file, warnings.catch_warnings():
            # Python 3.12 warns of code between fork and exec while other threads run. This code takes no lock.
            warnings.simplefilter("ignore", DeprecationWarning)
            self.started.append(
                subprocess.Popen(
                    ["bash", "-c", self.adapted(command)],
                    cwd=self.folder,
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=subprocess.STDOUT,
                    process_group=0,
                    preexec_fn=dying_with(os.getpid()),  # noqa: PLW1509
                )
            )

    def start_cluster(self, command: str, expected: str) -> str:
        """Run `respkv up`, wait for its banner, and learn the process ids."""
        output = self.folder / "up.log"
        self.start(f"{command} --port {FIRST_PORT} --request-timeout {REQUEST_TIMEOUT_MS}", output)
        deadline = time.monotonic() + START_S
        while READY not in output.read_text() and self.started[-1].poll() is None and time.monotonic() < deadline:
            time.sleep(POLL_S)
        printed = output.read_text()
        row = re.compile(r"^  n\d +(\d+) +(\d+) ", re.MULTILINE)
        ours: dict[str, str] = dict(row.findall(printed))
        self.process_ids |= {process: ours[self.adapted(port)] for port, process in row.findall(expected) if ours}
        return printed

    def run(self, program: list[str], text: str) -> subprocess.CompletedProcess[str]:
        """Run a program to its end."""
        # FAKETTY makes redis-cli print as it does on a terminal.
        environment = os.environ | {
            "FAKETTY": "1",
            "COLUMNS": "140",
            "NO_COLOR": "1",
            "RESPKV_PORT": str(self.first_port),
        }
        return subprocess.run(
            [*program, self.adapted(text)],
            cwd=self.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            check=False,
        )

    def type(self, command: str, expected: str) -> str:
        """Type a command, and repeat it until it prints what is expected. Return what it printed last."""
        if command.endswith("&"):
            self.start(command.removesuffix("&"), self.folder / f"background-{len(self.started)}.log")
            return expected
        if command.endswith("respkv up"):
            return self.start_cluster(command, expected)
        may_repeat = not command.startswith("kill") and "--pipe" not in command
        deadline = time.monotonic() + (SETTLE_S if may_repeat else 0.0)
        while True:
            done = self.run(["bash", "-c"], command)
            printed = done.stdout + done.stderr
            if prints(self.adapted(expected), printed) or time.monotonic() >= deadline:
                return printed
            time.sleep(POLL_S)

    def stop(self) -> None:
        """Stop everything that was started."""
        for process in self.started:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
        for process in self.started:
            try:
                process.wait(COMMAND_S / 2)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()


def steps_of(body: str) -> Iterator[tuple[str, str]]:
    """The commands of a `console` block, each with the output below it."""
    for step in re.split(r"^\$ ", body, flags=re.MULTILINE)[1:]:
        command, _, expected = step.partition("\n")
        while command.endswith("\\"):
            line, _, expected = expected.partition("\n")
            command = f"{command}\n{line}"
        yield command, expected


def work_through(block: Block, reader: Reader) -> None:
    """Run a block and compare the outcome."""
    if block.language == "console":
        for command, expected in steps_of(block.body):
            printed = reader.type(command, expected)
            assert prints(reader.adapted(expected), printed), (
                f"{block.place}: {command}\n--- expected\n{expected}\n--- printed\n{printed}"
            )
    elif block.language in {"sh", "python"}:
        program = ["bash", "-euc"] if block.language == "sh" else [sys.executable, "-c"]
        done = reader.run(program, block.body)
        assert done.returncode == 0, (
            f"{block.place}: exit code {done.returncode}\n{block.body}\n---\n{done.stdout}{done.stderr}"
        )


each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


@each_page
def test_tables_match_the_code(page: Path) -> None:
    assert generated(page.read_text()) == page.read_text(), "run tools/generate_readme.py"


@each_page
def test_blocks_have_a_language_and_configurations_are_valid(page: Path) -> None:
    blocks = blocks_of(page)
    assert page.read_text().count("\n```") == 2 * len(blocks)
    for block in blocks:
        assert block.language in LANGUAGES, block.place
        assert block.language != "console" or block.body.startswith("$ "), block.place
        if block.language == "conf":
            configure([block.place], read=lambda path, block=block: [(path, block.body)])  # type: ignore[misc]


@each_page
def test_directives_in_the_text_exist(page: Path) -> None:
    names = set(re.findall(r"`([a-z]+(?:-[a-z]+)+)(?: [^`]*)?`", BLOCK.sub("", page.read_text()))) - NOT_DIRECTIVES
    assert [name for name in sorted(names) if lookup(name) is None] == []


@each_page
def test_links_lead_somewhere(page: Path) -> None:
    for target in re.findall(r"\]\(([^)]+)\)", BLOCK.sub("", page.read_text())):
        if not target.startswith("https://"):
            name, _, anchor = target.partition("#")
            linked = (page.parent / name).resolve() if name else page
            assert linked.exists(), target
            titles = re.findall(r"^#+ (.+)$", linked.read_text(), re.MULTILINE) if anchor else []
            assert not anchor or anchor in {
                re.sub(r"[^a-z0-9 -]", "", title.lower()).replace(" ", "-") for title in titles
            }, target


def test_functions_in_tables_exist() -> None:
    rows = re.findall(r"^\| `([\w/]+\.py)` \| `(\w+)` \|", (ROOT / "respkv" / "README.md").read_text(), re.MULTILINE)
    assert rows
    assert [row for row in rows if f"def {row[1]}(" not in (ROOT / "respkv" / row[0]).read_text()] == []


@pytest.mark.cluster
@pytest.mark.stock("redis-cli", "openssl")
def test_every_command_does_what_it_shows(tmp_path: Path) -> None:
    reader = Reader(tmp_path)
    try:
        for page in PAGES:
            for block in blocks_of(page):
                if block.reason is None:
                    work_through(block, reader)
        info = reader.run(["bash", "-c"], f"redis-cli -p {FIRST_PORT} INFO everything").stdout
    finally:
        reader.stop()
    assert "All nodes ended." in (tmp_path / "up.log").read_text()
    fields = {line.split(":")[0] for line in info.splitlines()}
    named = {
        name
        for page in PAGES
        for name in re.findall(r"\brespkv_[a-z0-9_]+", page.read_text())
        if not name.endswith("_")
    }
    assert sorted(named - fields) == []
