"""Let Celery and BullMQ do 1,000 jobs each on five nodes, while the leader of their queue is killed and restarted.

python tools/libraries.py    # BullMQ needs npm
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from tools.cluster.harness import HOST, ROOT, Cluster, running_cluster, wait_until
from tools.faults.celery_shop import double
from tools.programs import NPM_PACKAGES

JOBS = 1000
THREADS = 4
PATIENCE_S = 120
BULLMQ = [f"{name}@{NPM_PACKAGES[name]}" for name in ("bullmq", "ioredis")]


def lose_leader(cluster: Cluster, key: bytes, is_done: Callable[[int], bool]) -> None:
    """Kill the leader of a key when a third of the jobs is done, and start it again when two thirds are."""
    leader = cluster.preference_list(key)[0]
    wait_until("a third of the jobs is done", lambda: is_done(JOBS // 3))
    leader.kill()
    print("  leader killed", flush=True)
    wait_until("two thirds of the jobs are done", lambda: is_done(2 * JOBS // 3))
    leader.start()
    cluster.wait_ready()


def run_celery(cluster: Cluster) -> None:
    """Send all tasks and wait for their results. Those in the middle of a command when the node dies may have none."""
    # The result backend has one address, so its node has to stay up.
    urls = [
        f"redis://{HOST}:{node.port}" for node in cluster.nodes if node is not cluster.preference_list(b"{celery}")[0]
    ]
    os.environ |= {"CELERY_BROKER_URL": ";".join(urls), "CELERY_RESULT_BACKEND": urls[-1]}
    results = [double.delay(number) for number in range(JOBS)]
    words = ["--quiet", "--app", "tools.faults.celery_shop", "worker", "--pool", "threads", "-c", str(THREADS)]
    with subprocess.Popen([sys.executable, "-m", "celery", *words], cwd=ROOT) as worker:
        try:
            lose_leader(cluster, b"{celery}", lambda number: bool(results[number].ready()))
            wait_until(
                "the tasks are done",
                lambda: sum(result.ready() for result in results) >= JOBS - THREADS,
                within_s=PATIENCE_S,
            )
            print(f"  {sum(not result.ready() for result in results)} without a result")
            assert worker.poll() is None
        finally:
            worker.kill()


def run_bullmq(cluster: Cluster, folder: Path) -> None:
    """Run the session in JavaScript, which fails if a job has no result."""
    subprocess.run(["npm", "install", "--silent", "--prefix", folder, *BULLMQ], check=True)
    script = shutil.copy(ROOT / "tests" / "libraries" / "bullmq.mjs", folder)
    node = next(node for node in cluster.nodes if node is not cluster.preference_list(b"{bull}")[0])
    with subprocess.Popen(["node", script, HOST, str(node.port), str(JOBS)]) as session:
        try:
            lose_leader(cluster, b"{bull}", lambda number: node.ask("ZCARD", "{bull}:numbers:completed") > number)
            assert session.wait(PATIENCE_S) == 0
        finally:
            session.kill()


def main() -> None:
    """Run both on one cluster. An exception says that a job was lost."""
    with tempfile.TemporaryDirectory() as folder, running_cluster(Path(folder) / "cluster", count=5) as cluster:
        print("Celery", flush=True)
        run_celery(cluster)
        if shutil.which("npm"):
            print("BullMQ", flush=True)
            run_bullmq(cluster, Path(folder))
        print("all jobs done")


if __name__ == "__main__":
    main()
