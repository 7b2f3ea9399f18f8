"""Run Celery, rq and BullMQ on a linearizable database, while its leader is paused and killed ten times each.

    python tools/libraries.py    # BullMQ is installed by tools/programs.py

The workers have a plain URL and their default settings. They use one healthy node, and the producers use the
other. The run fails if a worker exits, a producer gets an error or no result, or a job does not run exactly once.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from respkv.cli.processes import end_group
from tools.cluster.harness import HOST, PATIENCE_S, ROOT, Cluster, NodeProcess, running_cluster, wait_until
from tools.programs import NODE_MODULES

DATABASE = 1
JOBS_PER_STEP = 2
"""Each library must run this many jobs before and after each fault."""
LOG_CHARACTERS_SHOWN = 3000
_PYTHON = (sys.executable, "-m")
_BULLMQ = ("node", str(ROOT / "tools" / "faults" / "queues" / "bullmq_jobs.cjs"))
PRODUCERS = {
    "celery": (*_PYTHON, "tools.faults.queues.celery_jobs"),
    "rq": (*_PYTHON, "tools.faults.queues.rq_jobs"),
    "bullmq": _BULLMQ,
}
WORKERS = {
    "celery": (*_PYTHON, "celery", "--app", "tools.faults.queues.celery_jobs", "worker"),
    "rq": (*_PYTHON, "rq.cli", "worker"),
    "bullmq": (*_BULLMQ, "worker"),
}


@contextlib.contextmanager
def running(
    words: Sequence[str], *, node: NodeProcess, log: Path, pause_s: float = 0.0
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a client of a node in the directory of its log. Celery and BullMQ add jobs every `pause_s`."""
    url = f"redis://{HOST}:{node.port}/{DATABASE}"
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("CELERY_", "RQ_"))}
    own = {"REDIS_URL": url, "RQ_REDIS_URL": url, "PYTHONPATH": str(ROOT), "NODE_PATH": str(NODE_MODULES)}
    own["PAUSE_S"] = str(pause_s)
    # Compiling the libraries takes most of their start, so the processes share their bytecode.
    own |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(log.parent.parent / "bytecode")}
    with log.open("wb") as output:
        process = subprocess.Popen(
            words, cwd=log.parent, env=inherited | own, stdout=output, stderr=output, start_new_session=True
        )
    try:
        yield process
    finally:
        end_group(process)


class Application:
    """The worker and the producer of one library."""

    def __init__(
        self,
        name: str,
        stack: contextlib.ExitStack,
        *,
        folder: Path,
        nodes: Sequence[NodeProcess],
        pause_s: float = 0.0,
    ) -> None:
        self.name = name
        self._runs = folder / f"{name}.runs"
        self._runs.touch()
        self._worker_log, self._producer_log = folder / f"{name}-worker.log", folder / f"{name}-producer.log"
        self._worker = stack.enter_context(running(WORKERS[name], node=nodes[0], log=self._worker_log))
        self._producer = stack.enter_context(
            running(PRODUCERS[name], node=nodes[1], log=self._producer_log, pause_s=pause_s)
        )

    def runs(self) -> Counter[int]:
        """Return how often each job has run."""
        return Counter(map(int, self._runs.read_text().split()))

    def has_run(self, count: int) -> bool:
        """Return whether this many jobs have run. Fails if a process has ended."""
        assert self._worker.poll() is None, _ending(self._worker_log)
        assert self._producer.poll() is None, _ending(self._producer_log)
        return len(self.runs()) >= count

    def finish(self) -> int:
        """Wait for the producer to end, check that each job ran once, and return the number of jobs."""
        assert self._producer.wait(PATIENCE_S) == 0, _ending(self._producer_log)
        assert self._worker.poll() is None, _ending(self._worker_log)
        added, runs = Counter(range(int(self._producer_log.read_text().split()[-1]))), self.runs()
        assert runs == added, f"{self.name}: lost {list(added - runs)}, repeated {list(runs - added)}"
        return len(added)


def _ending(log: Path) -> str:
    return f"{log.stem} has ended:\n{log.read_text(errors='replace')[-LOG_CHARACTERS_SHOWN:]}"


def wait_for_jobs(applications: Sequence[Application]) -> None:
    """Wait until all libraries have run further jobs."""
    wanted = {each: len(each.runs()) + JOBS_PER_STEP for each in applications}
    wait_until("all libraries run jobs", lambda: sum(not each.has_run(count) for each, count in wanted.items()) == 0)


def leader_port(witness: NodeProcess) -> int | None:
    """Return the port of the database's leader, as a node sees it."""
    address = witness.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", f"db{DATABASE}")
    return int(address[1]) if isinstance(address, list) else None


def harm(leader: NodeProcess, fault: str, *, cluster: Cluster, applications: Sequence[Application]) -> None:
    """Pause the leader until another node leads, or kill it. Then restart it, which ends its probation."""
    witness = next(node for node in cluster.nodes if node is not leader)
    wait_until(f"{leader.name} leads", lambda: leader_port(witness) == leader.port)
    wait_for_jobs(applications)
    leader.signal(signal.SIGSTOP if fault == "pause" else signal.SIGKILL)
    wait_until("another node leads", lambda: leader_port(witness) not in {leader.port, None})
    leader.signal(signal.SIGCONT)
    wait_for_jobs(applications)
    leader.kill()
    cluster.start()


def run(folder: Path, *, rounds: int) -> dict[str, int]:
    """Pause and kill the leader in each round. Returns the number of jobs of each library."""
    directives = [f"--db{DATABASE}-consistency", "linearizable"]
    with (
        running_cluster(folder / "cluster", count=3, directives=directives) as cluster,
        contextlib.ExitStack() as stack,
    ):
        wait_until("the database is linearizable", lambda: cluster[0].ring().linearizable == (DATABASE,))
        cluster.wait_settled()
        # Just after the start, another replica may lead for a moment.
        ring = cluster[0].ring()
        first = ring.placements[ring.layout.first(DATABASE)].counting[0]
        leader, *healthy = sorted(cluster.nodes, key=lambda node: node.id != first)
        applications = [Application(name, stack, folder=folder, nodes=healthy) for name in WORKERS]
        wait_for_jobs(applications)
        for number in range(1, rounds + 1):
            for fault in ("pause", "kill"):
                harm(leader, fault, cluster=cluster, applications=applications)
                print(f"{fault} {number}:", ", ".join(f"{each.name} {len(each.runs())}" for each in applications))
        (folder / "stop").touch()
        return {each.name: each.finish() for each in applications}


def main() -> None:
    """Run all rounds. An exception names what went wrong."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10, help="how often the leader is paused, and how often killed")
    rounds = parser.parse_args().rounds
    with tempfile.TemporaryDirectory() as parent:
        folder = Path(parent) / "run"
        folder.mkdir()
        for name, count in run(folder, rounds=rounds).items():
            print(f"{name}: each of {count} jobs ran once")


if __name__ == "__main__":
    main()
