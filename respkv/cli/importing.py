"""`respkv import`: copies the keys of a running Redis into the cluster.

Values travel in groups, with DUMP and RESTORE. Large collections travel in pieces, because such long commands would hold up both sides.
Every key is replaced as a whole, so the import can be run again.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator

import redis
from rich.text import Text

from respkv.cli.connection import Address
from respkv.cli.output import EXIT_OK, EXIT_PROBLEM, print_parts, progress_bar
from respkv.cli.redis_source import Command, RedisNode, Writer, nodes_of
from respkv.cli.units import show_duration

KEYS_SHOWN_MAX = 3


def run_import(address: Address, url: str, *, match: str | None, prefix: str) -> int:
    """Copy the keys, show the progress, and return the exit code."""
    started = time.monotonic()
    nodes = nodes_of(url)
    target = RedisNode(address)
    writer = Writer(target)
    with progress_bar() as progress:
        task = progress.add_task("copying", total=None if match else sum(node.count() for node in nodes), said="")
        for node in nodes:
            for keys in node.scan(match):
                _copy(node, keys, writer, prefix=prefix.encode())
                progress.update(task, advance=len(keys), said=f"{writer.count} keys")
    source = ", ".join(str(node.address) for node in nodes)
    lines = [f"{writer.count} keys copied from {source} in {show_duration(time.monotonic() - started)}"]
    if not match and (count := _copy_functions(nodes[0], writer, target)):
        lines.append(f"{count} function {'library' if count == 1 else 'libraries'} copied")
    print_parts(*map(Text, [*lines, *exceptions("copied", writer.failed)]))
    return EXIT_PROBLEM if writer.failed else EXIT_OK


def _copy_functions(node: RedisNode, writer: Writer, target: RedisNode) -> int:
    """Copy the function libraries, which Redis has had since 7.0. Returns how many there are."""
    libraries, payload = node.ask([b"FUNCTION", b"LIST"], [b"FUNCTION", b"DUMP"])
    if isinstance(libraries, redis.exceptions.NoPermissionError):
        writer.failed[f"the source answered: {libraries}"].append(b"function libraries")
    if isinstance(libraries, Exception) or not libraries:
        return 0
    target.demand(b"FUNCTION", b"RESTORE", payload, b"REPLACE")
    return len(libraries)


def _copy(node: RedisNode, keys: list[bytes], writer: Writer, *, prefix: bytes) -> None:
    for group, pieces in node.groups(keys):
        if pieces is not None:
            name = prefix + group[0]
            writer.write_in_steps(name, _steps(node, group[0], pieces, name=name))
            continue
        values = []
        for key, (ttl_ms, payload) in zip(group, node.dumps(group), strict=True):
            if isinstance(payload, Exception):
                writer.failed[f"the source answered: {payload}"].append(key)
            elif payload is not None:
                values.append((prefix + key, ttl_ms, payload))
        writer.write(values)


def _steps(node: RedisNode, key: bytes, pieces: Iterable[Command], *, name: bytes) -> Iterator[Command]:
    """Return the commands that write a collection under this name."""
    yield [b"DEL", name]
    for write, *elements in pieces:
        yield [write, name, *elements]
    ttl_ms = node.expiry(key)
    if ttl_ms:
        yield [b"PEXPIRE", name, ttl_ms]


def exceptions(done: str, failed: dict[str, list[bytes]]) -> list[str]:
    """Describe the keys for which something was not done, by the reason."""
    lines: list[str] = []
    for reason, keys in failed.items():
        shown = ", ".join(key.decode("utf-8", "backslashreplace") for key in keys[:KEYS_SHOWN_MAX])
        more = f" and {len(keys) - KEYS_SHOWN_MAX} more" if len(keys) > KEYS_SHOWN_MAX else ""
        lines.append(f"not {done}: {shown}{more}: {reason}")
    return lines
