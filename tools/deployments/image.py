"""Runs single nodes from the image, as somebody would who knows the Redis image."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from respkv.cli.conf_files import conf_files
from respkv.server.image import USER
from tools.deployments.builds import base_name, empty_engine, last_release
from tools.deployments.checks import FailedError, Workspace, expect, wait_for
from tools.deployments.engine import Engine

PASSWORD = "sesame"
LOGIN = f"--requirepass {PASSWORD}"
FEW_CAPABILITIES = "--cap-drop ALL --cap-add CHOWN --cap-add SETUID --cap-add SETGID"
ADDED_BYTES_MAX = 270_000_000
LIMIT_MB, DATA_BYTES, VALUE_BYTES = 400, 2 << 30, 10_000
BATCH_COUNT = 100
LOAD_S = 1800


def client(port: int = 6379, *, password: str | None = PASSWORD, timeout_s: float = 30.0) -> Any:
    """Return a client without retries. Use it through `Engine.call`."""
    once = Retry(NoBackoff(), 0)
    return redis.Redis("127.0.0.1", port, password=password, socket_timeout=timeout_s, retry=once, protocol=2)


def ask(engine: Engine, *words: str, port: int = 6379, password: str | None = PASSWORD) -> Any:
    """Send a command to a published port, and return the reply or the text of the error."""
    try:
        return engine.call(lambda: client(port, password=password).execute_command(*words))
    except redis.RedisError as error:
        return str(error)


@contextmanager
def _node(engine: Engine, options: str, arguments: str, *, image: str = "respkv:new") -> Iterator[None]:
    engine.shell(f"docker run -d --name node -p 127.0.0.1:6379:6379 {options} {image} {arguments}")
    try:
        yield
    except FailedError:
        print(engine.shell("docker logs --tail 20 node 2>&1"))
        raise
    finally:
        engine.shell("docker rm -fv node")


def _privileges(engine: Engine) -> tuple[int, int]:
    """Return the user of the node, and the bits of its capabilities."""
    status = dict(line.split(":", 1) for line in engine.shell("docker exec node cat /proc/1/status").splitlines())
    return int(status["Uid"].split()[1]), int(status["CapEff"], 16)


def check_image(workspace: Workspace) -> None:
    """The image works as the Redis image does, and opens the volumes of the last release."""
    engine = empty_engine(workspace)
    inside = "docker run --rm respkv:new"
    added_bytes = int(engine.inspect("respkv:new", ".Size")) - int(engine.inspect(base_name(), ".Size"))
    expect(f"it adds {added_bytes // 10**6} MB to its base", added_bytes < ADDED_BYTES_MAX)
    expect("it has no compiler", not engine.succeeds(f"{inside} sh -c 'command -v gcc || python -c \"import mypyc\"'"))
    expect(
        "it has the files of conf/",
        engine.shell(f"{inside} conf --to /tmp").split(),
        [f"/tmp/{each}" for each in conf_files()],
    )
    expect("it has no secret.conf", engine.shell(f"{inside} sh -c 'find /opt /usr/local -name secret.conf'"), "")
    with _node(engine, "", ""):
        wait_for("it becomes healthy", partial(engine.inspect, "node", ".State.Health.Status"), "healthy")
        expect("protected mode has a remedy", "docker run respkv --requirepass" in engine.shell("redis-cli PING"))
        code = f"respkv_code:{'compiled' if workspace.compiles else 'interpreted'}"
        expect(f"redis-cli in it finds {code}", code in engine.shell("docker exec node redis-cli INFO everything"))
        engine.shell("docker stop node")
        expect("a stop is clean", engine.inspect("node", ".State.ExitCode"), "0")
    _check_arguments(engine)
    _check_volumes(workspace, engine)


def _check_arguments(engine: Engine) -> None:
    (engine.folder / "redis.conf").write_text(f"requirepass {PASSWORD}\ndir ./\nappendonly yes\n")
    (engine.folder / "redis.conf").chmod(0o600)
    (engine.folder / "logs").mkdir()
    secret, logs = f"-v {engine.folder}/redis.conf:/etc/redis.conf:ro", f"-v {engine.folder}/logs:/logs"
    for options, arguments, privileges in [
        ("", LOGIN, (USER, 0)),
        ("", f"server {LOGIN}", (USER, 0)),
        ("", f"redis-server --appendonly yes {LOGIN}", (USER, 0)),
        (secret, "/etc/redis.conf", (USER, 0)),
        ("", f"sh -c 'exec redis-server {LOGIN} --logfile node.log'", (USER, 0)),
        ("", f"{LOGIN} --dir /root/data", (USER, 1 << 1)),
        (f"{logs} {FEW_CAPABILITIES}", f"{LOGIN} --logfile /logs/root.log", (0, 0b11000001)),
        ("--user 1234", LOGIN, (1234, 0)),
        ("--read-only", LOGIN, (USER, 0)),
        (f"--read-only --cap-drop ALL --user {USER}", f"server --bind 0.0.0.0 --dir /data/respkv {LOGIN}", (USER, 0)),
        ("--cap-drop ALL", LOGIN, (0, 0)),
        (logs, f"{LOGIN} --logfile /logs/node.log", (USER, 1 << 1)),
    ]:
        with _node(engine, options, arguments):
            wait_for(f"`docker run {options} respkv {arguments}` serves", partial(ask, engine, "SET", "k", "v"))
            expect("  with these privileges", _privileges(engine), privileges)
            expect("  and SAVE works", ask(engine, "SAVE"))
    with _node(engine, "", LOGIN):
        wait_for("it serves", partial(ask, engine, "SET", "k", "v"))
        found = engine.call(lambda: redis.RedisCluster("127.0.0.1", 6379, password=PASSWORD).get("k"))
        expect("a cluster client finds a lone node", found, b"v")


def _check_volumes(workspace: Workspace, engine: Engine) -> None:
    workspace.once(last_release)
    earlier = f"server --bind 0.0.0.0 {LOGIN}"
    for number, (first, place, arguments) in enumerate(
        [("new", "/data", LOGIN), ("old", "/respkv-data", earlier), ("old", "/data", f"{earlier} --dir data/node")]
    ):
        for count, tag in enumerate([first, "new", first], start=1):
            with _node(engine, f"-v kept{number}:{place}", arguments, image=f"respkv:{tag}"):
                wait_for(f"the {tag} image serves from {place}", partial(ask, engine, "PING"))
                expect("  with the data of the last container", ask(engine, "INCR", "starts"), count)
                expect("  as this user", _privileges(engine)[0], USER if tag == "new" else 0)
    for count, tag in enumerate(["old", "new", "new"], start=1):
        with _node(engine, f"-v few:/data {FEW_CAPABILITIES}", f"{earlier} --dir /data", image=f"respkv:{tag}"):
            wait_for(f"the {tag} image serves with few capabilities", partial(ask, engine, "PING"))
            expect("  with the data of the last container", ask(engine, "INCR", "starts"), count)
    refusal = engine.shell("docker run --rm -v few:/data --cap-drop ALL respkv:new 2>&1 || true")
    expect("without any, it names the remedy", f"start the container with `--user {USER}`" in refusal)


def check_memory(workspace: Workspace) -> None:
    """A node with default settings takes five times its container's memory, and keeps it through kill -9."""
    engine, count = empty_engine(workspace), DATA_BYTES // VALUE_BYTES // BATCH_COUNT * BATCH_COUNT
    limited = f"--memory {LIMIT_MB}m --memory-swap {LIMIT_MB}m -v large:/data"

    def value_of(number: int) -> bytes:
        return random.Random(number).randbytes(VALUE_BYTES)

    def write(numbers: range) -> None:
        pipeline = client().pipeline(transaction=False)
        for number in numbers:
            pipeline.set(number, value_of(number))
            if len(pipeline) == BATCH_COUNT:
                pipeline.execute()

    def count_right() -> int:
        own, batches = client(), (range(first, first + BATCH_COUNT) for first in range(0, count, BATCH_COUNT))
        return sum(
            value == value_of(number) for some in batches for number, value in zip(some, own.mget(some), strict=True)
        )

    def expect_within_bound(when: str) -> None:
        memory = ask(engine, "INFO", "memory")
        peak_mb, bound_mb = memory["used_memory_rss_peak"] >> 20, memory["used_memory_rss_max"] >> 20
        expect(f"{when}, the peak is {peak_mb} MB of at most {bound_mb}", peak_mb <= bound_mb < LIMIT_MB)

    # Without a limit, all of this stays in memory and in the log.
    with _node(engine, "-v large:/data", f"{LOGIN} --memtable-size 4gb"):
        wait_for("a node without a limit serves", partial(ask, engine, "PING"))
        engine.call(partial(write, range(count // 4 // BATCH_COUNT * BATCH_COUNT)))
    with _node(engine, limited, LOGIN):
        wait_for(f"after kill -9, it starts in {LIMIT_MB} MB", partial(ask, engine, "PING"))
        expect_within_bound(f"after the replay of {DATA_BYTES >> 22} MB")
        expect("it logs its derived limit", "cold keys move to disk" in engine.shell("docker logs node 2>&1"))
        engine.begin(partial(write, range(count))).result(LOAD_S)
        expect_within_bound(f"after a load of {DATA_BYTES >> 20} MB")
        expect("the kernel has killed nothing", engine.inspect("node", ".State.OOMKilled"), "false")
    with _node(engine, limited, LOGIN):
        wait_for("after kill -9, it counts all keys", partial(ask, engine, "DBSIZE"), count)
        expect("all values are right", engine.call(count_right), count)
        expect_within_bound("after reading them")
        expect("it takes a maxmemory that does not fit", ask(engine, "CONFIG", "SET", "maxmemory", "1gb"), b"OK")
        status = partial(engine.shell, f"docker exec node respkv status -a {PASSWORD} || true")
        wait_for("`respkv status` warns of that", lambda: "may outgrow the memory limit" in " ".join(status().split()))
