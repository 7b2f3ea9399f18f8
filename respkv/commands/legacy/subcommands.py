"""Subcommands that earlier releases offered, with the replies that they had."""

from __future__ import annotations

from itertools import zip_longest

from respkv.cluster.members import MemberState, MemberView
from respkv.commands.cluster.admin import describe_seen
from respkv.commands.cluster.members import members_by_id, ports_for, state_name, yes_or_no
from respkv.commands.legacy.fields import ring_hash
from respkv.datatypes.elements.causal_context import context_of
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.errors import ClientError, as_text
from respkv.ids import NodeId
from respkv.resp.writer import EMPTY_ARRAY, OK, encode, integer, simple, verbatim
from respkv.transport.steps import Read, Steps
from respkv.versions import records
from respkv.versions.vectors import describe_vector

_ANY_TIME = "loading stale"
_CHANGE = "admin no_async_loading stale"
_LATENCY = "admin noscript loading stale"

# --- RESPKV


def _places(request: Request) -> dict[NodeId, tuple[str, str]]:
    """Return the address and the state of each member."""
    members = members_by_id(request.context)
    ports = ports_for(request, members)
    return {node: (f"{member.address.host}:{ports[node]}", state_name(member)) for node, member in members.items()}


@command("RESPKV|PREFLIST key", flags=_ANY_TIME)
def respkv_preflist(request: Request) -> bytes:
    """Returns the preference list of a key: id, address, role and state of each node."""
    table, places = request.context.coordinator.table, _places(request)
    partition = request.context.store.partition(request.words[2])
    primaries = table.primaries(partition)
    nodes = dict.fromkeys((*primaries, *table.ring.preference_list(partition)))
    return encode(
        [[node, places[node][0], "primary" if node in primaries else "fallback", places[node][1]] for node in nodes],
        request.resp,
    )


@command("RESPKV|RING", flags=_ANY_TIME)
def respkv_ring(request: Request) -> bytes:
    """Returns the epoch of the ring, its hash, and how many partitions each member owns."""
    ring, places = request.context.cluster.ring, _places(request)
    members = [
        {
            "id": node,
            "address": places[node][0],
            "zone": zone,
            "partitions": ring.owned_counts[node],
            "state": places[node][1],
        }
        for node, zone in ((member.node, member.zone) for member in ring.members)
    ]
    return encode({"epoch": ring.epoch, "hash": ring_hash(ring), "size": ring.size, "members": members}, request.resp)


@command("RESPKV|HINTS", flags=_ANY_TIME)
def respkv_hints(request: Request) -> bytes:
    """Returns for each node that lacks writes how many hints this node and all nodes hold for it."""
    context, hints = request.context, request.context.hints
    owners = [
        {
            "owner": owner,
            "held": len(hints.rows.get(owner, ())),
            "held_by_all": count,
            "oldest_s": int(hints.oldest_s(owner, context.turn.now)),
            "closed": yes_or_no(owner in hints.closed),
        }
        for owner, count in sorted(context.live.hints_outstanding().items())
    ]
    return encode(owners, request.resp)


@command("RESPKV|VERSION key", flags="readonly")
def respkv_version(request: Request) -> Steps:
    """Returns the last write of each actor that a key has seen, and the versions of its values."""
    (record,) = yield Read([request.words[2]])
    vector = describe_seen(context_of(record)) if records.is_collection(record) else describe_vector(record)
    versions = [
        records.describe(sibling)
        for sibling in records.siblings_in(record)
        if records.is_visible(sibling, request.now_ms)
    ]
    return encode({"vector": vector, "siblings": versions}, request.resp)


# --- CLUSTER


def _member(request: Request) -> MemberView:
    name = as_text(request.words[2])
    member = members_by_id(request.context).get(name)
    if member is None:
        raise ClientError(f"Unknown node {name}")
    return member


@command("CLUSTER|COUNT-FAILURE-REPORTS node-id", flags="admin stale", since="3.0.0", tips="nondeterministic_output")
def cluster_count_failure_reports(request: Request) -> bytes:
    """Returns 1 if this node considers another one down, and otherwise 0."""
    return integer(int(_member(request).state is MemberState.DOWN))


@command("CLUSTER|SLAVES node-id", flags="admin stale", since="3.0.0", tips="nondeterministic_output")
@command("CLUSTER|REPLICAS node-id", flags="admin stale", since="5.0.0", tips="nondeterministic_output")
def cluster_replicas(request: Request) -> bytes:
    """Lists the replicas of a master. There are none, because CLUSTER NODES shows every node as a master."""
    _member(request)
    return EMPTY_ARRAY


@command("CLUSTER|SAVECONFIG", flags=_CHANGE, since="3.0.0")
def cluster_saveconfig(_: Request) -> bytes:
    """Does nothing, because a node saves the ring whenever it changes."""
    return OK


@command("CLUSTER|BUMPEPOCH", flags=_CHANGE, since="3.0.0", tips="nondeterministic_output")
def cluster_bumpepoch(request: Request) -> bytes:
    """Returns the epoch, which changes only with the ring."""
    return simple(f"STILL {request.context.cluster.ring.epoch}")


@command("CLUSTER|ADDSLOTS slot:integer ...", flags=_CHANGE, since="3.0.0", unsupported=True)
@command("CLUSTER|DELSLOTS slot:integer ...", flags=_CHANGE, since="3.0.0", unsupported=True)
@command(
    "CLUSTER|ADDSLOTSRANGE (start-slot:integer end-slot:integer) ...", flags=_CHANGE, since="7.0.0", unsupported=True
)
@command(
    "CLUSTER|DELSLOTSRANGE (start-slot:integer end-slot:integer) ...", flags=_CHANGE, since="7.0.0", unsupported=True
)
@command("CLUSTER|MIGRATION action [argument ...]", arity=-4, flags=_CHANGE, since="8.4.0", unsupported=True)
@command("CLUSTER|FLUSHSLOTS", flags=_CHANGE, since="3.0.0", unsupported=True)
@command("CLUSTER|FAILOVER [FORCE | TAKEOVER]", flags=_CHANGE, since="3.0.0", unsupported=True)
@command("CLUSTER|REPLICATE node-id", flags=_CHANGE, since="3.0.0", unsupported=True)
@command("CLUSTER|SET-CONFIG-EPOCH config-epoch:integer", flags=_CHANGE, since="3.0.0", unsupported=True)
def cluster_refused(request: Request) -> bytes:
    """Always refused, because the ring decides on slots, replicas and epochs."""
    name = as_text(request.words[1]).upper()
    raise ClientError(
        f"CLUSTER {name} is not supported: slots, replicas and the epoch follow from the ring, see RESPKV RING"
    )


# --- MODULE and LATENCY

_MODULE = "admin noscript no_async_loading"
_ADVICE = {
    "command": "Clients waited for commands. SLOWLOG GET shows which, and RESPKV LATENCY how long other replicas took.",
    "quorum-timeout": "Too few replicas answered in time. RESPKV STATUS shows which nodes are down; "
    "otherwise they are too busy.",
    "loop-lag": "This node did not run in time: its processor was busy, or the machine swapped or paused.",
}
GRAPH_COLUMNS_MAX = 80
GRAPH_ROWS = 4


@command("MODULE|LOAD path [arg ...]", flags=_MODULE, since="4.0.0", unsupported=True)
@command("MODULE|LOADEX path [CONFIG (name value) ...] [ARGS args ...]", flags=_MODULE, since="7.0.0", unsupported=True)
@command("MODULE|UNLOAD name", flags=_MODULE, since="4.0.0", unsupported=True)
def module_refused(_: Request) -> bytes:
    """Always refused, because JSON, search and Bloom filters are built in, and nothing can be loaded."""
    raise ClientError("respkv loads no modules")


@command(
    "LATENCY|DOCTOR",
    flags=_LATENCY,
    since="2.8.13",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)
def latency_doctor(request: Request) -> bytes:
    """Sums up this node's slow events in a text for the operator."""
    context, lines = request.context, []
    for number, (name, event) in enumerate(context.slow_events.events.items(), start=1):
        mean_ms = sum(sample_ms for _, sample_ms in event.samples) // len(event.samples)
        lines.append(
            f"{number}. {name}: {len(event.samples)} samples, {mean_ms} ms on average. "
            f"The longest took {event.longest_ms} ms."
        )
        lines += [f"   {_ADVICE[name]}"] if name in _ADVICE else []
    if not context.settings.latency_monitor_threshold:
        lines.append(
            "Recording of slow events is disabled here. CONFIG SET latency-monitor-threshold <milliseconds> starts it."
        )
    return verbatim("\n".join(lines or ["Nothing has reached latency-monitor-threshold yet."]) + "\n", request.resp)


@command(
    "LATENCY|GRAPH event",
    flags=_LATENCY,
    since="2.8.13",
    tips="nondeterministic_output request_policy:all_nodes response_policy:special",
)
def latency_graph(request: Request) -> bytes:
    """Draws one kind of slow event as text: a column for each sample, with its age below it."""
    name = as_text(request.words[2])
    event = request.context.slow_events.events.get(name)
    if event is None:
        raise ClientError(f"No samples available for event '{name}'")
    times_s, samples_ms = zip(*list(event.samples)[-GRAPH_COLUMNS_MAX:], strict=True)
    low, high = min(samples_ms), max(samples_ms)
    columns = []
    for unix_s, sample_ms in zip(times_s, samples_ms, strict=True):
        full, tip = divmod((sample_ms - low) * (3 * GRAPH_ROWS - 1) // max(high - low, 1), 3)
        age_s = max(request.now_ms // 1000 - unix_s, 0)
        age = next(
            (f"{age_s // size}{unit}" for unit, size in (("d", 86400), ("h", 3600), ("m", 60)) if age_s >= size),
            f"{age_s}s",
        )
        columns.append(f"{'_o#'[tip] + '|' * full:>{GRAPH_ROWS}} {age}")
    rows = ["".join(row).rstrip() for row in zip_longest(*columns, fillvalue=" ")]
    title = f"{name} - high {high} ms, low {low} ms (all time high {event.longest_ms} ms)"
    return verbatim("\n".join([title, "-" * GRAPH_COLUMNS_MAX, *rows, ""]), request.resp)
