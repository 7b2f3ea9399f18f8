"""Settings for all tests, and the cluster that most tests with real processes share.

Tests that need a missing program are skipped. With `--require-programs`, which CI gives, they fail,
except those of `LARGE_CLIENTS`.
"""

from __future__ import annotations

import gc
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings, strategies
from hypothesis.internal.conjecture import providers

from respkv.compilation import SWITCH, compiled_folder
from tests.support.quick_limits import QuickLimits
from tests.support.stock import stock_server
from tests.support.timing import Stopwatch, Timing
from tools.cluster.forks import wants_compiled
from tools.cluster.harness import Cluster, running_cluster, wait_until
from tools.programs import LARGE_CLIENTS, advice, find

# Nodes run their sources, so an edit takes effect at once. With `RESPKV_COMPILED=yes`, as in CI, they must be compiled.
os.environ.setdefault(SWITCH, "no")
# An archive in S3 must never use the account of the developer, or ask for the role of the machine.
for name in [name for name in os.environ if name.startswith("AWS_")]:
    del os.environ[name]
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
# A run in the background inherits that these are ignored, but some tests send them.
for number, handler in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, handler)

# The duration of an example depends on the machine. Every run plays the same examples, so that a failure comes from the
# last change. `--hypothesis-profile explore` looks for new ones, and remembers those that fail in `.hypothesis`.
settings.register_profile(
    "explore",
    settings.get_profile("default"),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    print_blob=True,
)
settings.register_profile("seeded", settings.get_profile("explore"), derandomize=True, database=None)
settings.load_profile("seeded")

# By default, the collector takes a tenth of the time of the tests.
gc.set_threshold(20_000, 10, 10)

NICENESS = 10
GROUPED_FILES_MIN = 50
QUICK_EXAMPLES_DIVISOR = 10
QUICK_EXAMPLES_MIN = 5
STOCK_DIRECTIVES = ("--proto-max-bulk-len", "64mb")
"""The limit decides about errors, so it is that of respkv."""
ALL_SLOW = re.compile(r"^pytestmark = .*mark\.slow\b", re.MULTILINE)
SHARES_CLUSTER = pytest.StashKey[bool]()
"""Whether any test of the same file uses the shared cluster."""
SHARED_CLUSTER = pytest.StashKey[Cluster]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--require-programs", action="store_true", help="fail the tests that need a missing program")
    parser.addoption("--timing", action="store_true", help="show the files that take the most CPU time")


def is_quick_run(config: pytest.Config) -> bool:
    return config.getoption("markexpr") == "not slow"


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Stopwatch())
    config.pluginmanager.register(QuickLimits(is_quick=is_quick_run(config)))
    # xdist would begin with the largest groups, and not with the real nodes.
    config.option.loadscopereorder = False
    if config.getoption("timing") and not hasattr(config, "workerinput"):
        is_compiled = config.getoption("compiled_scenes") == "only"
        config.pluginmanager.register(Timing("timing-scenes.jsonl" if is_compiled else "timing.jsonl"))
    if config.getoption("hypothesis_profile") != "explore":
        # Hypothesis also draws the constants of all imported modules. Its examples would then depend on which tests a
        # worker has run before. There is no setting for this.
        providers.constants_from_module = lambda _module: providers.Constants()


def pytest_sessionstart() -> None:
    if wants_compiled() and not compiled_folder().is_dir():
        raise pytest.UsageError(f"{SWITCH} asks for compiled nodes, but these sources are not: run `respkv compile`")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare the quick run the import of files that have only slow tests."""
    is_candidate = is_quick_run(config) and collection_path.match("test_*.py")
    return True if is_candidate and ALL_SLOW.search(collection_path.read_text()) else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    mark_further_cases(items, "slow")
    mark_further_cases(items, "release")
    if is_quick_run(config):
        play_fewer_examples(items)
    group_tests(items)


def mark_further_cases(items: list[pytest.Item], marker: str) -> None:
    """Give a marker to all cases but the first, in each test that has it with the suffix `_cases`."""
    seen = set()
    for item in items:
        if item.get_closest_marker(f"{marker}_cases"):
            test = item.nodeid.partition("[")[0]
            if test in seen:
                item.add_marker(marker)
            seen.add(test)


def play_fewer_examples(items: list[pytest.Item]) -> None:
    """Shorten the seeded property tests. A profile cannot do that, because most of them name their own number."""
    for test in {item.function for item in items if isinstance(item, pytest.Function)}:
        full = getattr(test, "_hypothesis_internal_use_settings", None)
        if full is not None and full.derandomize and full.max_examples > QUICK_EXAMPLES_MIN:
            count = max(QUICK_EXAMPLES_MIN, full.max_examples // QUICK_EXAMPLES_DIVISOR)
            test._hypothesis_internal_use_settings = settings(full, max_examples=count)


def group_tests(items: list[pytest.Item]) -> None:
    """Let tests with real nodes come first, and keep those with the shared cluster together on one worker.

    In a large run, each other file stays on one worker too, so that its fixtures and caches are built only once.
    """
    sharing = {item.path for item in items if "shared_cluster" in getattr(item, "fixturenames", ())}
    is_large = len({item.path for item in items}) >= GROUPED_FILES_MIN
    items.sort(key=lambda item: (not item.get_closest_marker("cluster"), item.path not in sharing, _is_apart(item)))
    for item in items:
        item.stash[SHARES_CLUSTER] = item.path in sharing
        file = f"{item.path.parent.name}.{item.path.stem}"
        if item.get_closest_marker("cluster"):
            item.add_marker(pytest.mark.xdist_group("cluster" if item.path in sharing else f"cluster.{file}"))
        elif is_large and not _is_apart(item):
            item.add_marker(pytest.mark.xdist_group(file))


def _is_apart(item: pytest.Item) -> bool:
    """A file of seeds or histories takes minutes. Its tests come last, one by one, so that all workers end together."""
    return item.path.parent.name == "simulation" or item.path.stem == "test_explorer"


def pytest_collection_finish() -> None:
    """Keep the garbage collector from looking at all modules and tests again and again."""
    # In a new clone, Hypothesis takes seconds to build its tables of Unicode. That must not count for a test.
    strategies.text().validate()
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    check_programs(item)
    share_processor(item)


def check_programs(item: pytest.Item) -> None:
    """Skip or fail a test that needs a missing program, and say what to install."""
    needed = {program for marker in item.iter_markers("stock") for program in marker.args}
    if missing := sorted(program for program in needed if find(program) is None):
        if item.config.getoption("require_programs") and LARGE_CLIENTS.keys().isdisjoint(missing):
            pytest.fail(advice(missing), pytrace=False)
        pytest.skip(advice(missing))


def share_processor(item: pytest.Item) -> None:
    """Let real nodes have the processor first, because they have timeouts. Stop the shared cluster after its tests."""
    if "shared_cluster" in getattr(item, "fixturenames", ()):
        assert item.get_closest_marker("cluster"), "a test with real nodes needs the marker `cluster`"
    if "PYTEST_XDIST_WORKER" in os.environ and not item.get_closest_marker("cluster"):
        # This cannot be undone. No worker gets a test with real nodes after another test.
        os.setpriority(os.PRIO_PROCESS, 0, max(NICENESS, os.getpriority(os.PRIO_PROCESS, 0)))
    # Even while it is idle, it takes a fifth of a core.
    if SHARED_CLUSTER in item.config.stash and not item.stash[SHARES_CLUSTER]:
        item.config.stash[SHARED_CLUSTER].kill_all()


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config) -> Iterator[Cluster]:
    """Five nodes with default settings. Starting them takes seconds."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), count=5) as found:
        pytestconfig.stash[SHARED_CLUSTER] = found
        yield found


@pytest.fixture(scope="module", autouse="GUARDS_FOLDER" in os.environ)
def _own_processes(pytestconfig: pytest.Config) -> None:
    """For `tools/guards.py`, restart the shared cluster: the lines of a process count for the file that started it."""
    if SHARED_CLUSTER in pytestconfig.stash and (shared := pytestconfig.stash[SHARED_CLUSTER]).running:
        shared.kill_all()
        shared.start()


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """The shared cluster: all nodes up and fit, no hints, default quorums. Keys of earlier tests may be left."""
    shared_cluster.start()
    shared_cluster.restart_unfit()
    defaults = {"sloppy-quorum": "yes", "write-quorum": "quorum", "read-quorum": "quorum", "request-timeout": "1000"}
    words = [word for pair in defaults.items() for word in pair]
    wait_until("all nodes have the default quorums", lambda: shared_cluster[0].ask("CONFIG", "SET", *words) == b"OK")
    shared_cluster.wait_settled()
    return shared_cluster


@pytest.fixture(scope="module")
def stock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The socket of the redis-server on PATH."""
    with stock_server(tmp_path_factory.mktemp("redis"), *STOCK_DIRECTIVES) as path:
        yield path


@pytest.fixture(scope="module")
def stock_7_2(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The socket of redis-server 7.2, for replies that have changed since Debian's 7.0."""
    with stock_server(tmp_path_factory.mktemp("redis"), *STOCK_DIRECTIVES, program="redis-7.2") as path:
        yield path


@pytest.fixture(scope="module")
def stock_8(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The socket of redis-server 8. Its tests need the marker `stock("redis-8")`."""
    with stock_server(tmp_path_factory.mktemp("redis"), *STOCK_DIRECTIVES, program="redis-8") as path:
        yield path


@pytest.fixture(scope="module")
def stock_valkey_9(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The socket of valkey-server 9. Its tests need the marker `stock("valkey-9")`."""
    with stock_server(tmp_path_factory.mktemp("valkey"), *STOCK_DIRECTIVES, program="valkey-9") as path:
        yield path


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("stock_8", id="redis-8", marks=pytest.mark.stock("redis-8")),
        pytest.param("stock_valkey_9", id="valkey-9", marks=pytest.mark.stock("valkey-9")),
    ],
)
def stock_newer(request: pytest.FixtureRequest) -> Path:
    """Runs a test with Redis 8, and again with Valkey 9."""
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="module")
def no_wait_for_sync() -> Iterator[None]:
    """Spare each import the two seconds that it waits for a target without WAITAOF, such as Debian's Redis 7.0."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("respkv.cli.copy_commands.SYNC_INTERVAL_S", 0)
        yield


@pytest.fixture
def earlier_objects():
    """Keep everything alive that earlier tests have left, so that a test of the collector sees only its own garbage."""
    gc.unfreeze()
    objects = gc.get_objects()
    yield objects
    objects.clear()
    pytest_collection_finish()
