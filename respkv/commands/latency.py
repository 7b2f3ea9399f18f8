"""LATENCY and SLOWLOG: how long clients waited, including the time of other nodes."""

from __future__ import annotations

from collections.abc import Iterator

from respkv.config.directives import lookup
from respkv.engine.client import Client
from respkv.engine.context import Context, Request
from respkv.engine.spec import Command
from respkv.engine.table import all_entries, command, container, find, wrong_subcommand
from respkv.errors import as_text
from respkv.metrics import LatencyHistogram
from respkv.resp.numbers import parse_at_least
from respkv.resp.writer import OK, array, bulk, bulks, encode, integer

ARGUMENTS_SHOWN_MAX = 32
ARGUMENT_SHOWN_BYTES_MAX = 128
ENTRIES_DEFAULT = 10
HIDDEN = b"(redacted)"
_LATENCY = "admin noscript loading stale"
_SLOWLOG = "admin loading stale"

container("LATENCY", since="2.8.13")
container("SLOWLOG", since="2.2.12")


def histograms(context: Context) -> Iterator[tuple[Command, LatencyHistogram]]:
    """Return how long the clients of each command waited, for all commands that have been called.

    Plain GETs and SETs are not timed one by one. For them, return the latencies of all reads and writes with a quorum.
    """
    with_quorum = {"GET": context.coordinator.statistics.read_latencies, "SET": context.coordinator.statistics.write_latencies}
    for entry in all_entries():
        histogram = with_quorum.get(entry.name, entry.statistics.latencies)
        if not histogram.count:
            histogram = entry.statistics.latencies
        if entry.statistics.calls and histogram.count:
            yield entry, histogram


@command("LATENCY|LATEST", flags=_LATENCY, since="2.8.13")
def latency_latest(request: Request) -> bytes:
    """Returns the latest latency samples for all events."""
    events = request.context.slow_events.events
    return encode([[name, *event.samples[-1], event.longest_ms] for name, event in events.items()], request.resp)


@command("LATENCY|HISTORY event", flags=_LATENCY, since="2.8.13")
def latency_history(request: Request) -> bytes:
    """Returns timestamp-latency samples for an event."""
    event = request.context.slow_events.events.get(as_text(request.args[2]))
    return encode([list(sample) for sample in event.samples] if event else [], request.resp)


@command("LATENCY|RESET [event ...]", flags=_LATENCY, since="2.8.13")
def latency_reset(request: Request) -> bytes:
    """Resets the latency data for one or more events."""
    events = request.context.slow_events.events
    names = [as_text(word) for word in request.args[2:]] or list(events)
    return integer(sum(events.pop(name, None) is not None for name in names))


@command("LATENCY|HISTOGRAM [command ...]", flags=_LATENCY, since="7.0.0")
def latency_histogram(request: Request) -> bytes:
    """Returns the cumulative distribution of latencies of a subset or all commands."""
    names = {entry.name for word in request.args[2:] if (entry := find(word)) is not None}
    found = {
        entry.shown_name: {"calls": histogram.count, "histogram_usec": dict(histogram.powers_of_two())}
        for entry, histogram in histograms(request.context)
        if len(request.args) == 2 or entry.name.partition("|")[0] in names
    }
    return encode(found, request.resp)


# --- SLOWLOG


def note_slow_command(context: Context, arguments: list[bytes], client: Client | None, microseconds: int) -> None:
    """Add an entry, and drop the oldest ones if there are too many."""
    numbers = [integer(context.slowlog_total), integer(context.turn.wall_ms // 1000), integer(microseconds)]
    address, name = (client.address.encode(), client.name) if client is not None else (b"", b"")
    context.slowlog.appendleft(array([*numbers, bulks(shown(arguments)), bulk(address), bulk(name)]))
    context.slowlog_total += 1
    while len(context.slowlog) > context.settings.slowlog_max_len:
        context.slowlog.pop()


def shown(arguments: list[bytes]) -> list[bytes]:
    """Return a command line without secrets, and shortened as in Redis."""
    arguments = without_secrets(arguments)
    kept = arguments[: ARGUMENTS_SHOWN_MAX - 1] if len(arguments) > ARGUMENTS_SHOWN_MAX else arguments
    lines = [
        argument
        if len(argument) <= ARGUMENT_SHOWN_BYTES_MAX
        else argument[:ARGUMENT_SHOWN_BYTES_MAX] + b"... (%d more bytes)" % (len(argument) - ARGUMENT_SHOWN_BYTES_MAX)
        for argument in kept
    ]
    if len(kept) < len(arguments):
        lines.append(b"... (%d more arguments)" % (len(arguments) - len(kept)))
    return lines


def without_secrets(arguments: list[bytes]) -> list[bytes]:
    """Hide passwords, and what follows them: without quotes, a password may have become several words."""
    first = last = len(arguments)
    match [word.upper() for word in arguments[:2]]:
        case [b"AUTH", *_]:
            first = 1
        case [b"ACL", *_]:
            first = 2
        case [b"HELLO", *_]:
            first = next((place for place, word in enumerate(arguments, 1) if word.upper() == b"AUTH"), first)
            last = first + 2
        case [b"CONFIG", b"SET"]:
            directives = [(place, lookup(as_text(arguments[place]))) for place in range(2, first, 2)]
            first = next((place + 1 for place, directive in directives if directive is None or directive.sensitive), first)
        case _:
            pass
    return [*arguments[:first], *[HIDDEN] * len(arguments[first:last]), *arguments[last:]]


@command("SLOWLOG|GET [count:integer]", flags=_SLOWLOG, since="2.2.12")
def slowlog_get(request: Request) -> bytes:
    """Returns the slow log's entries.

    Each has an id, a timestamp, the microseconds, the arguments, and the address and name of the client.
    """
    if len(request.args) > 3:
        raise wrong_subcommand(request.args)
    count = ENTRIES_DEFAULT
    if len(request.args) == 3:
        count = parse_at_least(-1, request.args[2], "count should be greater than or equal to -1")
    entries = list(request.context.slowlog)
    return array(entries if count < 0 else entries[:count])


@command("SLOWLOG|LEN", flags=_SLOWLOG, since="2.2.12")
def slowlog_len(request: Request) -> bytes:
    """Returns the number of entries in the slow log."""
    return integer(len(request.context.slowlog))


@command("SLOWLOG|RESET", flags=_SLOWLOG, since="2.2.12")
def slowlog_reset(request: Request) -> bytes:
    """Clears all entries from the slow log."""
    request.context.slowlog.clear()
    return OK
