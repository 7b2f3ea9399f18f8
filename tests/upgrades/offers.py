"""Finds out what a release offers to programs. `python -m tests.upgrades.offers` adds what is new to offers.txt.

Rule: lines are never removed from that file, neither here nor by hand.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from respkv.cli.processes import dying_with
from tools.cluster.harness import ROOT, running_cluster, wait_until

LIST = Path(__file__).with_name("offers.txt")
HOW_TO_ADD = ".venv/bin/python -m tests.upgrades.offers"
PRESENT = ["env", f"PYTHONPATH={ROOT}", "PYTHONSAFEPATH=1", "RESPKV_COMPILED=no", sys.executable, "-m", "respkv"]
JSON_REPLIES = ("RESPKV STATUS", "RESPKV KEY k", "RESPKV REPAIR STATUS", "RESPKV LATENCY")
MAP_REPLIES = ("HELLO", "MEMORY STATS", "RESPKV QUORUM", "RESPKV RING", "RESPKV VERSION k")
VARYING = {
    r"(?<=_)[0-9a-f]{8}(?=_|$)": "ID",
    r"(?<=node)\d+$": "N",
    r"^(cmdstat|errorstat|latency_percentiles_usec)_.*": r"\1_NAME",
}
"""Parts of the names of INFO fields that depend on the cluster and its clients."""


def listed():
    return set(LIST.read_text().splitlines())


def offers_of(respkv, folder):
    """Return the offers of a release, one line each. `respkv` is its command."""
    program = [*respkv[:-2], Path(__file__).with_name("declared.py")]
    found = set(subprocess.run(program, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines())
    with running_cluster(
        folder, count=2, directives=["--ring-size", "16", "--w", "1", "--r", "1"], start=False
    ) as cluster:
        if respkv is not PRESENT:
            for node in cluster.nodes:
                node.entry = [*respkv, "server"]
        cluster.start()
        node = cluster[0]
        cluster[1].kill()
        cluster.wait_seen_down(cluster[1])
        wait_until("INFO has all its fields", lambda: _fills_info(node))
        found |= {*_commands(node), *_info(node), *_replies(node)}
        found |= {f"directive {name.decode()}" for name in node.ask("CONFIG", "GET", "*", "db*")[::2]}
        if "program respkv console" in found:
            found |= set(_console(respkv, node))
    return found


def _fills_info(node):
    """Cause a key, a hint, an error and a timed command.

    Return whether INFO shows them, and the figures of the disk.
    """
    with node.connect() as wire:
        wire.ask_all([("SET", "k", "v"), ("INCR", "k"), ("PING",)])
    names = " ".join(node.info())
    awaited = (
        "db0",
        "hints_for_",
        "errorstat_",
        "latency_percentiles_",
        "compared_with_",
        "disk_free_bytes",
        "disk_tables_",
    )
    return all(name in names for name in awaited)


def _commands(node):
    for name, *_, subcommands in node.ask("COMMAND"):
        yield f"command {name.decode().upper()}"
        yield from (f"subcommand {each[0].decode().upper().replace('|', ' ')}" for each in subcommands)


def _info(node):
    section = ""
    for line in filter(None, node.ask("INFO", "everything").decode().splitlines()):
        if line.startswith("#"):
            section = line[1:].strip().lower()
            yield f"info {section}"
            continue
        name, _, value = line.partition(":")
        for pattern, replacement in VARYING.items():
            name = re.sub(pattern, replacement, name)
        yield f"info {section} {name}"
        yield from (f"info {section} {name} {part}" for part in re.findall(r"(?:^|,)([\w.]+)=", value))


def _replies(node):
    """Return the fields of replies. A release that lacks a command returns an error instead."""
    for line in (*JSON_REPLIES, *MAP_REPLIES):
        reply, name = node.ask(*line.split()), line.removesuffix(" k")
        if isinstance(reply, list):
            yield from (f"field {name} {field.decode()}" for field in reply[::2])
        elif isinstance(reply, bytes):
            yield from _paths(json.loads(reply), f"json {name} ")
    yield from (f"field CLUSTER INFO {name}" for name in re.findall(r"(\w+):", node.ask("CLUSTER", "INFO").decode()))
    yield from (f"field CLIENT INFO {name}" for name in re.findall(r"([\w-]+)=", node.ask("CLIENT", "INFO").decode()))


def _paths(value, prefix):
    if isinstance(value, dict):
        for name, item in value.items():
            yield prefix + name
            yield from _paths(item, f"{prefix}{name}.")
    elif isinstance(value, list):
        for item in value:
            yield from _paths(item, prefix)


def _console(respkv, node):
    command = [*respkv, "console", "--port", str(node.port), "--listen", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, preexec_fn=dying_with(os.getpid())) as console:  # noqa: PLW1509
        try:
            place, _, token = console.stdout.readline().strip().partition("/#")

            def get(path):
                request = urllib.request.Request(place + path, headers={"x-console-token": token})
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as answer:
                    return answer.read().decode()

            # A metric has labels only once it has a sample, and nodes publish their figures with a delay.
            awaited = {line.split()[1] for line in listed() if line.startswith("label ") and respkv is PRESENT}
            found = set()
            awaited.add("respkv_commands_total")
            wait_until("each listed metric has had a sample", lambda: _add_metrics(found, get("/metrics")) >= awaited)
            yield from found
            yield from (f"json /data {name}" for name in json.loads(get("/data")))
        finally:
            console.kill()


def _add_metrics(found, text):
    """Add the offers of a page of metrics, and return the names of all metrics whose labels are known by now."""
    found |= {f"metric {name} {kind}" for name, kind in re.findall(r"^# TYPE (\w+) (\w+)$", text, flags=re.MULTILINE)}
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, flags=re.MULTILINE):
        # This one has samples only during a fault, as when the machine is slow. test_status_fitness.py has its labels.
        if name != "respkv_node_problem":
            found |= {f"label {name} {label}" for label in re.findall(r'(\w+)="', labels)}
    return {line.split()[1] for line in found if line.startswith("label ")}


def main():
    with tempfile.TemporaryDirectory() as folder:
        new = offers_of(PRESENT, Path(folder)) - listed()
    LIST.write_text("".join(f"{line}\n" for line in sorted(listed() | new)))
    sys.stdout.write("\n".join([*sorted(new), f"added {len(new)} lines to {LIST.relative_to(ROOT)}\n"]))


if __name__ == "__main__":
    main()
