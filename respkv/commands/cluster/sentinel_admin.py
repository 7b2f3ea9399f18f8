"""The subcommands of SENTINEL that manage a Sentinel, and that exporters and operators of Kubernetes send.

A node keeps no state for Sentinel: its answers follow from the ring and from gossip. So there is nothing to reset or
to save, and subcommands that would change such a state are refused with the way to get their effect.
"""

from __future__ import annotations

from respkv.commands.cluster.masters import address_for, databases_by_name, replicas_of
from respkv.commands.cluster.members import members_by_id, state_name
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.errors import ClientError, as_text
from respkv.resp.glob import matches
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import EMPTY_ARRAY, OK, encode, integer

_FLAGS = "admin noscript loading stale"
_BY_DIRECTIVES = "send CONFIG SET to a port that serves data"


@command("SENTINEL|CONFIG <GET | SET> argument:string ...", flags=_FLAGS, since="6.2.0")
def sentinel_config(request: Request) -> bytes:
    """Returns the parameters of a Sentinel that match some patterns. SET is refused."""
    if request.words[2].upper() != b"GET":
        raise ClientError(f"only SENTINEL CONFIG GET is supported; {_BY_DIRECTIVES}")
    settings = request.context.settings
    parameters = {
        "resolve-hostnames": "yes",
        "announce-hostnames": "yes",
        "announce-ip": settings.cluster_announce_ip,
        "announce-port": str(settings.cluster_announce_sentinel_port),
        "sentinel-user": "",
        "sentinel-pass": "",
        "loglevel": settings.loglevel,
    }
    patterns = [word.lower() for word in request.words[3:]]
    wanted = [name for name in parameters if any(matches(pattern, name.encode()) for pattern in patterns)]
    return encode({name: parameters[name] for name in wanted}, request.resp)


@command("SENTINEL|RESET pattern:pattern", flags=_FLAGS, since="2.8.4")
def sentinel_reset(request: Request) -> bytes:
    """Returns how many names match a pattern. A node remembers no former replicas that it would have to forget."""
    return integer(
        sum(matches(request.words[2], name.encode()) for name in databases_by_name(request.context.settings))
    )


@command("SENTINEL|FLUSHCONFIG", flags=_FLAGS, since="2.8.4")
def sentinel_flushconfig(_: Request) -> bytes:
    """Does nothing, because a node saves the ring whenever it changes."""
    return OK


@command("SENTINEL|PENDING-SCRIPTS", flags=_FLAGS, since="2.8.4")
def sentinel_pending_scripts(_: Request) -> bytes:
    """Returns an empty list, because a node runs no notification scripts."""
    return EMPTY_ARRAY


@command("SENTINEL|INFO-CACHE [master-name:string ...]", flags=_FLAGS, since="3.2.0")
def sentinel_info_cache(request: Request) -> bytes:
    """Returns an empty entry for each replica of some masters, because a node keeps no INFO of others."""
    wanted = set(map(as_text, request.words[2:]))
    reply: list[object] = []
    for name, database in databases_by_name(request.context.settings).items():
        if not wanted or name in wanted:
            reply += [name, [[0, None]] * max(len(replicas_of(request.context, database, request.mode)), 1)]
    return encode(reply, request.resp)


_ADDRESS = "ip:string port:integer current-epoch:integer runid:string"


@command(f"SENTINEL|IS-PRIMARY-DOWN-BY-ADDR {_ADDRESS}", flags=_FLAGS, since="8.0.0")
@command(f"SENTINEL|IS-MASTER-DOWN-BY-ADDR {_ADDRESS}", flags=_FLAGS, since="2.8.4")
def sentinel_is_down(request: Request) -> bytes:
    """Returns whether this node considers the node at an address down. It votes for nobody."""
    context, address = request.context, (as_text(request.words[2]), parse_integer(request.words[3]))
    parse_integer(request.words[4])
    down = [member for member in members_by_id(context).values() if state_name(member) == "down"]
    is_down = any(address_for(request.connection, member, context) == address for member in down)
    return encode([int(is_down), "*", 0], request.resp)


@command("SENTINEL|REMOVE master-name:string", flags=_FLAGS, since="2.8.4", unsupported=True)
@command(
    "SENTINEL|MONITOR name:string ip:string port:integer quorum:integer", flags=_FLAGS, since="2.8.4", unsupported=True
)
def sentinel_monitor(_: Request) -> bytes:
    """Returns an error, because the masters are the databases."""
    raise ClientError("the masters are the databases db0 to db15; sentinel-names has further names for db0")


@command("SENTINEL|DEBUG [argument:string ...]", flags=_FLAGS, since="7.0.0", unsupported=True)
@command(
    "SENTINEL|SET master-name:string (option:string value:string) ...", flags=_FLAGS, since="2.8.4", unsupported=True
)
def sentinel_set(_: Request) -> bytes:
    """Returns an error, because gossip decides when a node is down."""
    raise ClientError(f"gossip-interval and phi-threshold decide when a node is down; {_BY_DIRECTIVES}")


@command("SENTINEL|SIMULATE-FAILURE [mode:string ...]", flags=_FLAGS, since="3.2.0", unsupported=True)
def sentinel_simulate_failure(_: Request) -> bytes:
    """Returns an error, because no Sentinel is elected."""
    raise ClientError("nodes elect no Sentinel that could fail; use SENTINEL FAILOVER, or stop a node")
