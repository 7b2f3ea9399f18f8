"""Collects facts for INFO, closes connections that have exceeded a limit, and gives free memory back to the system."""

from __future__ import annotations

import os
import resource
import time
from pathlib import Path

import trio

from respkv.config.memory import resident_bytes_max_of
from respkv.engine.process_facts import ProcessFacts
from respkv.node.upkeep.persistence import FULL
from respkv.server.allocator import return_free_pages
from respkv.server.kernel import PAGE_BYTES, resident_bytes
from respkv.server.reactor import Reactor
from respkv.storage.disk.directory import set_aside_bytes

INTERVAL_S = 0.5
SET_ASIDE_INTERVAL_S = 2.0
TRIM_RATIO = 0.9
"""The heap is trimmed while the process takes more than this part of what it should stay below."""
SMALL_BOUND_BYTES = 256 << 20
"""With a bound up to this size, the heap is trimmed regularly. That is quick, and the last tenth of such a bound has no
room for the buffers of one freeze."""
SMALL_PROCESS_BYTES = 512 << 20
SMALL_PROCESS_TRIM_S = 60.0
"""A process of up to that size is trimmed at least this often, which takes a few milliseconds. Otherwise it stays at
its highest peak so far. Higher peaks keep coming for hours, which looks like a leak."""
TRIM_INTERVAL_S = 2.0
TRIM_REST = 200
"""Other threads cannot allocate during a trim. So the next one waits this many times as long as the last took ..."""
TRIM_FREED_BYTES = 32 << 20
"""... or until the data in memory has shrunk by this much."""
SYSTEM_BYTES = os.sysconf("SC_PHYS_PAGES") * PAGE_BYTES


async def keep_house(reactor: Reactor) -> None:
    """Run until the node stops."""
    node, links = reactor.sockets.node, reactor.peers.links
    facts, statistics = node.context.facts, node.statistics
    assert facts.link_guard is not None
    last_at, last_commands, last_input, last_output = time.monotonic(), 0, 0, 0
    while True:
        await trio.sleep(INTERVAL_S)
        now = time.monotonic()
        elapsed_s = now - last_at
        facts.loop_lag_ms = max(int((elapsed_s - INTERVAL_S) * 1000), 0)
        commands_count = statistics.commands_total + node.coordinator.statistics.keys.script_calls.total
        facts.instantaneous_ops_per_sec = int((commands_count - last_commands) / elapsed_s)
        facts.instantaneous_input_kbps = (statistics.net_input_bytes - last_input) / elapsed_s / 1024
        facts.instantaneous_output_kbps = (statistics.net_output_bytes - last_output) / elapsed_s / 1024
        last_at, last_commands = now, commands_count
        last_input, last_output = statistics.net_input_bytes, statistics.net_output_bytes
        measure_process(facts)
        facts.disk = reactor.disk.statistics()
        facts.peer_queue_bytes = {peer: link.queued_bytes for peer, link in links.items()}
        for handshakes in reactor.sockets.handshakes:
            handshakes.refuse_late(now)
        for link in links.values():
            # These times predict what quorums cost, and no quorum waits for another region.
            if link.peer not in node.coordinator.table.far_members:
                node.coordinator.statistics.network.record(link.round_trip_us())
        reactor.sockets.resume_listeners()
        reactor.peers.hear()
        facts.link_guard.check()
        reactor.clients.close_idle(now)
        reactor.clients.close_hoarders()


async def measure_set_aside(reactor: Reactor) -> None:
    """While the disk is nearly full, measure how much of it the data takes that was set aside."""
    context = reactor.sockets.node.context
    directory = Path(os.fsdecode(context.facts.dir))
    while True:
        await trio.sleep(SET_ASIDE_INTERVAL_S)
        is_full = context.replica.writes_disabled == FULL
        context.facts.set_aside_bytes = await trio.to_thread.run_sync(set_aside_bytes, directory) if is_full else 0


async def trim_heap(reactor: Reactor) -> None:
    """Give free pages back to the system: regularly if the process is small, and otherwise when its bound is near."""
    context = reactor.sockets.node.context
    rest_until, used_bytes, trimmed_at = 0.0, 0, trio.current_time()
    while True:
        await trio.sleep(TRIM_INTERVAL_S)
        began = trio.current_time()
        # After `maxmemory` was lowered, the first trim comes before anything is free.
        if began < rest_until and context.store.used_bytes + TRIM_FREED_BYTES > used_bytes:
            continue
        bound = resident_bytes_max_of(context.settings, context.facts.rows_estimate)
        rss_bytes = context.facts.rss_bytes
        is_due = rss_bytes <= SMALL_PROCESS_BYTES and began >= trimmed_at + SMALL_PROCESS_TRIM_S
        if is_due or (bound and (bound <= SMALL_BOUND_BYTES or rss_bytes > TRIM_RATIO * bound)):
            used_bytes, trimmed_at = context.store.used_bytes, began
            await trio.to_thread.run_sync(return_free_pages)
            rest_until = began + TRIM_REST * (trio.current_time() - began)


def measure_process(facts: ProcessFacts) -> None:
    """Note the memory and processor time of this process, and the memory of the machine."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    facts.used_cpu_user, facts.used_cpu_sys = usage.ru_utime, usage.ru_stime
    facts.rss_peak_bytes, facts.rss_bytes = usage.ru_maxrss * 1024, resident_bytes()
    facts.total_system_memory = SYSTEM_BYTES
