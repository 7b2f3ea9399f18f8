"""Check the manual: its tables match the code, what it names exists, and every command does what it shows.

Fenced blocks by language:
    console   Commands after `$ `, and what they print. They are run and compared line by line, except for numbers of
              more than one digit. Lines may be left out, or replaced by `...`, and so may the end of a line.
    sh        Commands that must succeed.
    python    Programs that must succeed.
    conf      Configurations that a node must accept.
    text      Shown only.
A block that cannot be run here follows the line `<!-- not run: REASON -->`.

Rule 1: Each page gets an empty cluster of `respkv up`, unless it starts one itself. So no page depends on another.
Pages that only change data share that cluster, which is flushed between them.
Rule 2: Readers would type the same, except for ports, process ids, the folder and `request-timeout`.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import signal
import subprocess
import sys
import time
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from respkv.cli.processes import dying_with
from respkv.config.conf_file import configure
from respkv.config.directives import lookup
from respkv.config.eviction import EVICTION_POLICIES
from tests.support.markdown import BLOCK, leads_somewhere, prose_of
from tests.support.snapshots import is_running
from tools.cluster.harness import free_run
from tools.generate_readme import MANUAL, PAGES, README, ROOT, generated

LANGUAGES = {"console", "sh", "python", "conf", "text"}

HOST = "127.0.0.1"
FIRST_PORT = 7001
PORTS_COUNT = 7
"""Five nodes are there all the time, and two are added for a while."""

UP = "./tools/respkv up"
READY = "Ctrl-C stops all nodes."
START_S = 180.0
COMMAND_S = 60.0
SETTLE_S = 60.0
REQUEST_TIMEOUT_MS = 5000
"""Other tests keep the machine busy, so commands may take longer than usual."""
POLL_S = 0.2
CHANGES_ITS_ANSWER = re.compile(r"\b(?:INCR|(?:H|NUM)?INCRBY|ARRAPPEND|NX|DELUSER|RPUSH|LMOVE)\b")
NEEDS_NEW_CLUSTER = re.compile(r"\b(?:CONFIG SET|config_set|ACL|SHUTDOWN|kill|respkv (?:up|server))\b")

README_LINES_MAX = 150
GUIDE_WORDS_MAX = 21_000
POINTER_LINES_MAX = 10
ONLY_WITH_REGIONS = {"respkv_near_nodes", "respkv_near_nodes_counting"}
"""Fields of INFO that the list of offers lacks. `test_reference.py` finds them on a node."""
"""For a page that only points to others: a README in a folder, or a page that has moved."""

FOLDERS = (".ci", "conf", "docs", "respkv", "tests", "tools")
PATH_FROM_THE_TOP = re.compile(rf"(?:(?<![\w./-])|(?<=\./))((?:{'|'.join(map(re.escape, FOLDERS))})/[\w./*@-]*[\w*])")
FILE_NAME = re.compile(r"`([\w/]+\.(?:py|lua|md|toml))`")
"""Pages name files of the code without the first folders."""
WRITTEN_BY_THE_READER = {"conf/secret.conf", "conf/.env"}
INSTALL_BY_NAME = re.compile(r"""pipx?3? install (?:-\S+ +)*['"]?respkv(?![\w/-])(?!\S* ?@)""")
"""It would ask PyPI. A path, a wheel and `respkv @ URL` do not."""

NOT_DIRECTIVES = {
    *EVICTION_POLICIES,
    "allow-oom",
    *("auth-failed", "tls-cert"),
    "built-in",
    "last-start",
    *("archive-claims", "entries-added", "entries-read"),
    *("killed-join", "lost-disk", "read-all"),
    "sanitize-payload",
    "skip-sanitize-payload",
    *("apt-get", "import-linter", "lint-imports", "py-spy"),
    *("redis-benchmark", "redis-cli", "redis-server", "redis-tools", "respkv-clients"),
    *("add-node", "del-node", "set-timeout", "argv-mem", "multi-mem", "tot-mem"),
    *("change-stream", "large-cache", "limiter-multi", "limiter-script", "wide-hashes", "ycsb-a", "ycsb-b"),
    *("capacity-cache", "capacity-limiter-multi", "capacity-queue", "capacity-ycsb-a", "scan-match", "small-sets"),
}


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
    wanted = [shape(line) for line in expected.splitlines() if line.strip() not in {"", "..."}]
    return all(
        any(found == line or (line.endswith(" ...") and found.startswith(line.removesuffix("..."))) for found in shapes)
        for line in wanted
    )


class Reader:
    """Types the commands of the pages in a folder of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.first_port = free_run(PORTS_COUNT)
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
            # Python warns of code between fork and exec while other threads run. This code takes no lock.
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

    def start_cluster(self, expected: str = "", command: str = UP) -> str:
        """Run `respkv up`, wait for its banner, and learn the process ids."""
        output = self.folder / "up.log"
        self.start(f"{command} --port {FIRST_PORT} --request-timeout {REQUEST_TIMEOUT_MS}", output)
        deadline = time.monotonic() + START_S
        while READY not in output.read_text() and self.started[-1].poll() is None and time.monotonic() < deadline:
            time.sleep(POLL_S)
        printed = output.read_text()
        row = re.compile(r"^  [0-9a-f]{8} +(\d+) +(\d+) ", re.MULTILINE)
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

    def shut_down(self, client: str) -> str:
        """Stop a node, and wait until it has ended. It closes its clients before it gives up its directory."""
        info = self.run(["bash", "-c"], f"{client} INFO server").stdout
        (process_id,) = re.findall(r"^process_id:(\d+)", info, re.MULTILINE)
        done = self.run(["bash", "-c"], f"{client} SHUTDOWN")
        deadline = time.monotonic() + COMMAND_S
        while is_running(process_id):
            assert time.monotonic() < deadline, f"the node goes on: {done.stdout}{done.stderr}"
            time.sleep(POLL_S)
        return done.stdout + done.stderr

    def type(self, command: str, expected: str) -> str:
        """Type a command, and repeat it until it prints what is expected. Return what it printed last.

        A command that answers differently the second time is repeated only after an error.
        """
        if command.endswith("&"):
            self.start(command.removesuffix("&"), self.folder / f"background-{len(self.started)}.log")
            return expected
        if command.startswith(UP):
            return self.start_cluster(expected, command)
        if shutdown := re.fullmatch(r"(redis-cli .*)SHUTDOWN", command):
            return self.shut_down(shutdown[1])
        may_repeat = not command.startswith("kill") and "--pipe" not in command
        deadline = time.monotonic() + (SETTLE_S if may_repeat else 0.0)
        while True:
            done = self.run(["bash", "-c"], command)
            printed = done.stdout + done.stderr
            if prints(self.adapted(expected), printed) or time.monotonic() >= deadline:
                return printed
            if CHANGES_ITS_ANSWER.search(command) and not printed.startswith("(error)"):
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


def name_of(path: Path) -> str:
    return str(path.relative_to(ROOT))


def blocks_to_run(page: Path) -> list[Block]:
    return [block for block in blocks_of(page) if block.reason is None and block.language not in {"conf", "text"}]


def is_pointer(page: Path) -> bool:
    """Whether a page only says where its subject has moved."""
    return len(page.read_text().splitlines()) <= POINTER_LINES_MAX and "](" in page.read_text()


@functools.cache
def files() -> list[Path]:
    """The files of the repository, without what Python has cached."""
    below = [path for folder in FOLDERS for path in (ROOT / folder).rglob("*")]
    foreign = {"__pycache__", "node_modules"}
    paths = [*ROOT.iterdir(), *below]
    return [path for path in paths if path.is_file() and foreign.isdisjoint(path.relative_to(ROOT).parts)]


def texts() -> Iterator[tuple[str, str]]:
    """The name and the text of each file that can give advice: pages, code, and files for deployment."""
    for path in files():
        if path.suffix in {"", ".conf", ".html", ".js", ".md", ".py", ".service", ".sh", ".toml", ".yaml"}:
            yield name_of(path), path.read_text(errors="replace")


each_page = pytest.mark.parametrize("page", PAGES, ids=name_of)


@pytest.mark.quick
@each_page
def test_tables_match_the_code(page: Path) -> None:
    assert generated(page.read_text()) == page.read_text(), "run tools/generate"


@each_page
def test_blocks_have_a_language_and_configurations_are_valid(page: Path) -> None:
    blocks = blocks_of(page)
    assert page.read_text().count("\n```") == 2 * len(blocks)
    for block in blocks:
        assert block.language in LANGUAGES, block.place
        assert block.language != "console" or block.body.startswith("$ "), block.place
        if block.language == "conf":
            configure([block.place], read=lambda path, block=block: [(path, block.body)])


@each_page
def test_directives_in_the_text_exist(page: Path) -> None:
    names = set(re.findall(r"`([a-z]+(?:-[a-z]+)+)(?: [^`]*)?`", prose_of(page))) - NOT_DIRECTIVES
    assert [name for name in sorted(names) if lookup(name) is None] == []


@each_page
def test_fields_of_info_and_metrics_exist(page: Path) -> None:
    # The tests of upgrades compare this list with running nodes.
    offers = re.findall(r"^(?:info \w+|metric) (\w+)", (ROOT / "tests/upgrades/offers.txt").read_text(), re.MULTILINE)
    named = re.findall(r"(?<![\w/])respkv_\w*[a-z0-9]\b(?!\.py)", page.read_text())
    assert sorted(set(named) - set(offers) - ONLY_WITH_REGIONS) == []


@each_page
def test_links_lead_somewhere(page: Path) -> None:
    targets = [target for target in re.findall(r"\]\(([^)]+)\)", prose_of(page)) if not target.startswith("https://")]
    assert [target for target in targets if not leads_somewhere(target, page)] == []


@each_page
def test_paths_exist(page: Path) -> None:
    paths = set(PATH_FROM_THE_TOP.findall(page.read_text())) - WRITTEN_BY_THE_READER
    assert [path for path in sorted(paths) if not any(ROOT.glob(path))] == []
    known = [str(path) for path in files()]
    names = sorted(set(FILE_NAME.findall(prose_of(page))))
    assert [name for name in names if not any(path.endswith(f"/{name}") for path in known)] == []


def test_functions_in_tables_exist() -> None:
    rows = re.findall(
        r"^\| `([\w/]+\.py)` \| `(\w+)` \|",
        "".join(map(Path.read_text, ROOT.glob("docs/internals/*.md"))),
        re.MULTILINE,
    )
    assert rows
    assert [row for row in rows if f"def {row[1]}(" not in (ROOT / "respkv" / row[0]).read_text()] == []


@pytest.mark.slow
def test_comments_and_messages_point_to_pages_of_the_manual() -> None:
    mention = re.compile(rf"\b(?:{'|'.join(FOLDERS[1:])})/[\w/-]+\.md(?:#[\w-]+)?")
    mentions = [
        (name, target) for name, text in texts() if not name.endswith(".md") for target in mention.findall(text)
    ]
    assert mentions
    assert [each for each in mentions if not (each[1].startswith("docs/") and leads_somewhere(each[1], README))] == []


def test_the_readme_is_short_and_lists_every_page() -> None:
    text = README.read_text()
    assert len(text.splitlines()) <= README_LINES_MAX
    pages = [page for page in MANUAL if page != README and not is_pointer(page)]
    assert [name_of(page) for page in pages if f"]({name_of(page)})" not in text] == []


def test_the_guides_are_short() -> None:
    assert sum(len(page.read_text().split()) for page in (ROOT / "docs").glob("*.md")) < GUIDE_WORDS_MAX


def test_a_readme_in_a_folder_only_points_to_the_manual() -> None:
    for page in PAGES:
        if page.name == README.name and page != README:
            assert len(page.read_text().splitlines()) <= POINTER_LINES_MAX, name_of(page)
            assert "docs/" in page.read_text(), name_of(page)


def test_nothing_advises_to_install_from_pypi() -> None:
    advised = ["respkv", "'respkv[console]'", "-U respkv==0.2.0"]
    harmless = ["'.[compile]'", "respkv-0.2.0-py3-none-any.whl", "'respkv[console] @ git+https://example.org/respkv'"]
    assert [words for words in advised + harmless if INSTALL_BY_NAME.search(f"pip install {words}")] == advised
    assert [name for name, text in texts() if INSTALL_BY_NAME.search(text)] == []


@contextlib.contextmanager
def reading(folder: Path, *, starts_cluster: bool) -> Iterator[Reader]:
    reader = Reader(folder)
    try:
        if starts_cluster:
            printed = reader.start_cluster()
            assert READY in printed, printed
        yield reader
    finally:
        reader.stop()
    assert "All nodes ended." in (folder / "up.log").read_text()


@pytest.fixture(scope="module")
def shared_reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    with reading(tmp_path_factory.mktemp("manual"), starts_cluster=True) as reader:
        yield reader


def pages_to_run(*, needs_new_cluster: bool) -> list[Path]:
    texts = {page: "".join(block.body for block in blocks_to_run(page)) for page in MANUAL}
    return [page for page, text in texts.items() if text and bool(NEEDS_NEW_CLUSTER.search(text)) == needs_new_cluster]


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.stock("redis-cli", "openssl")
@pytest.mark.parametrize("page", pages_to_run(needs_new_cluster=True), ids=name_of)
def test_every_command_does_what_it_shows(page: Path, tmp_path: Path) -> None:
    blocks = blocks_to_run(page)
    with reading(tmp_path, starts_cluster=not any(f"$ {UP}" in block.body for block in blocks)) as reader:
        for block in blocks:
            work_through(block, reader)


@pytest.mark.slow
@pytest.mark.cluster
@pytest.mark.stock("redis-cli")
@pytest.mark.parametrize("page", pages_to_run(needs_new_cluster=False), ids=name_of)
def test_every_command_does_what_it_shows_on_a_shared_cluster(page: Path, shared_reader: Reader) -> None:
    flush = f"$ redis-cli -p {FIRST_PORT} FLUSHALL\nOK\n$ redis-cli -p {FIRST_PORT} FUNCTION FLUSH\nOK\n"
    for block in [Block("console", flush, "between pages", None), *blocks_to_run(page)]:
        work_through(block, shared_reader)
