"""CLIENT: shows and controls the connections of this node."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from respkv.commands.client import Client
from respkv.commands.context import Request
from respkv.commands.options import options_in
from respkv.commands.table import command, container
from respkv.commands.users import Users
from respkv.errors import ClientError, SyntaxProblemError, as_text
from respkv.resp.numbers import parse_at_least, parse_integer, parse_milliseconds
from respkv.resp.writer import OK, ONE, ZERO, bulk, integer, null_array, verbatim

_KINDS = "<NORMAL | MASTER | REPLICA | PUBSUB>"
_FLAGS = "noscript loading stale"
_ADMIN = "admin noscript loading stale"
UNBLOCKED = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
TYPES = (b"normal", b"master", b"replica", b"slave", b"pubsub")
"""The types that CLIENT LIST and CLIENT KILL accept. The clients of respkv are normal ones and subscribers."""
MEASURED_MAX: Final = 16
"""How many waiting commands are measured, to estimate the size of all. ACL LOG describes the client for each command that it refuses."""

container("CLIENT", group="connection", since="2.4.0")


@command("CLIENT|ID", flags=_FLAGS, since="5.0.0")
def client_id(request: Request) -> bytes:
    """Returns the unique client ID of the connection."""
    return integer(request.connection.id)


@command("CLIENT|INFO", flags=_FLAGS, since="6.2.0")
def client_info(request: Request) -> bytes:
    """Returns information about the connection."""
    return verbatim(describe(request.connection, now=request.context.turn.now) + "\n", request.resp)


@command(f"CLIENT|LIST [TYPE {_KINDS}] [ID (client-id:integer) ...]", flags=_ADMIN, since="2.4.0")
def client_list(request: Request) -> bytes:
    """Lists open connections."""
    clients: Iterable[Client] = request.context.clients.values()
    match [word.upper() for word in request.args[2:]]:
        case []:
            pass
        case [b"TYPE", kind]:
            check_type(request.args[3])
            clients = [client for client in clients if kind.lower() == type_of(client)]
        case [b"ID", first, *rest]:
            wanted = {parse_integer(word, "Invalid client ID") for word in (first, *rest)}
            clients = [client for client in clients if client.id in wanted]
        case _:
            raise SyntaxProblemError
    now = request.context.turn.now
    return verbatim("".join(describe(client, now=now) + "\n" for client in clients), request.resp)


@command("CLIENT|GETNAME", flags=_FLAGS, since="2.6.9")
def client_getname(request: Request) -> bytes:
    """Returns the name of the connection."""
    return bulk(request.connection.name or None, request.resp)


@command("CLIENT|SETNAME connection-name", flags=_FLAGS, since="2.6.9")
def client_setname(request: Request) -> bytes:
    """Sets the connection name."""
    check_name(request.args[2])
    request.connection.name = request.args[2]
    return OK


@command("CLIENT|SETINFO <LIB-NAME libname | LIB-VER libver>", flags=_FLAGS, since="7.2.0")
def client_setinfo(request: Request) -> bytes:
    """Sets information specific to the client or connection."""
    client, (option, text) = request.connection, request.args[2:]
    if option.lower() not in {b"lib-name", b"lib-ver"}:
        raise ClientError(f"Unrecognized option '{as_text(option)}'")
    if not _is_printable(text):
        raise ClientError(f"{as_text(option)} cannot contain spaces, newlines or special characters.")
    if option.lower() == b"lib-name":
        client.lib_name = text
    else:
        client.lib_version = text
    return OK


@command("CLIENT|REPLY <ON | OFF | SKIP>", flags=_FLAGS, since="3.2.0")
def client_reply(request: Request) -> bytes | None:
    """Instructs the server whether to reply to commands."""
    client = request.connection
    match request.args[2].upper():
        case b"ON":
            client.set_reply_mode("on")
            return OK
        case b"OFF":
            client.set_reply_mode("off")
        case b"SKIP":
            if client.reply_mode != "off":
                client.set_reply_mode("skip")
        case _:
            raise SyntaxProblemError
    return None


@command("CLIENT|UNBLOCK client-id:integer [<TIMEOUT | ERROR>]", flags=_ADMIN, since="5.0.0")
def client_unblock(request: Request) -> bytes:
    """Unblocks a client blocked by a blocking command from a different connection."""
    reply = b""
    match [word.upper() for word in request.args[3:]]:
        case [] | [b"TIMEOUT"]:
            pass
        case [b"ERROR"]:
            reply = UNBLOCKED
        case _:
            raise ClientError("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    client = request.context.clients.get(parse_integer(request.args[2]))
    if client is None or client.unblock is None:
        return ZERO
    client.unblock(reply or null_array(client.resp))
    return ONE


@command("CLIENT|PAUSE timeout:integer [WRITE | ALL]", flags=_ADMIN, since="3.0.0")
def client_pause(request: Request) -> bytes:
    """Suspends commands processing for the clients of this node."""
    modes = [word.upper() for word in request.args[3:]]
    if modes not in ([], [b"ALL"], [b"WRITE"]):
        raise ClientError("CLIENT PAUSE mode must be WRITE or ALL")
    pause_s = parse_milliseconds(request.args[2])
    context = request.context
    context.pause.begin(context.turn.now + pause_s, is_for_all=modes != [b"WRITE"])
    return OK


@command("CLIENT|UNPAUSE", flags=_ADMIN, since="6.2.0")
def client_unpause(request: Request) -> bytes:
    """Resumes processing commands from paused clients."""
    request.context.pause.shorten(request.context.turn.now)
    return OK


@command("CLIENT|NO-EVICT <ON | OFF>", flags=_ADMIN, since="7.0.0")
@command("CLIENT|NO-TOUCH <ON | OFF>", flags=_FLAGS, since="7.2.0")
def client_no_touch(request: Request) -> bytes:
    """Does nothing, because reads do not change the age of keys, and clients are not evicted."""
    if request.args[2].upper() not in {b"ON", b"OFF"}:
        raise SyntaxProblemError
    return OK


# --- CLIENT KILL


class KillFilter(NamedTuple):
    """The clients to disconnect: those that match every field that is set."""

    number: int | None = None
    address: bytes | None = None
    local_address: bytes | None = None
    kind: bytes | None = None
    user: bytes | None = None
    spares_caller: bool = True

    def matches(self, client: Client, caller: Client) -> bool:
        return (
            self.number in {None, client.id}
            and self.address in {None, client.address.encode()}
            and self.local_address in {None, client.local_address.encode()}
            and self.kind in {None, type_of(client)}
            and self.user in {None, client.user.name}
            and not (self.spares_caller and client is caller)
        )


@command("CLIENT|KILL <old-format | (filter value) ...>", flags=_ADMIN, since="2.4.0")
def client_kill(request: Request) -> bytes:
    """Terminates open connections."""
    caller = request.connection
    is_old_form = len(request.args) == 3
    chosen = (
        KillFilter(address=request.args[2], spares_caller=False) if is_old_form else _parse_filter(request.args[2:], request.context.users)
    )
    victims = [client for client in request.context.clients.values() if chosen.matches(client, caller)]
    for victim in victims:
        if victim is caller:
            # The caller still gets its reply.
            caller.begin_closing()
        else:
            request.context.close_client(victim.id)
    if not is_old_form:
        return integer(len(victims))
    if not victims:
        raise ClientError("No such client")
    return OK


def _parse_filter(words: list[bytes], users: Users) -> KillFilter:
    chosen = KillFilter()
    for option, (value,) in options_in(words, dict.fromkeys((b"ID", b"ADDR", b"LADDR", b"TYPE", b"USER", b"SKIPME"), 1)):
        match option, value.lower():
            case b"ID", _:
                chosen = chosen._replace(number=parse_at_least(1, value, "client-id should be greater than 0"))
            case b"ADDR", _:
                chosen = chosen._replace(address=value)
            case b"LADDR", _:
                chosen = chosen._replace(local_address=value)
            case b"TYPE", kind:
                check_type(value)
                chosen = chosen._replace(kind=kind)
            case b"USER", _:
                if users.get(value) is None:
                    raise ClientError(f"No such user '{as_text(value)}'")
                chosen = chosen._replace(user=value)
            case b"SKIPME", (b"yes" | b"no") as answer:
                chosen = chosen._replace(spares_caller=answer == b"yes")
            case _:
                raise SyntaxProblemError
    return chosen


# --- shared by these commands


def describe(client: Client, *, now: float) -> str:
    """Return the client's line of CLIENT LIST, with Redis's fields."""
    queued = client.transaction
    measured = [sum(map(len, words)) for words in islice(client.backlog, MEASURED_MAX)]
    waiting_bytes = client.unfinished_bytes + sum(measured) * len(client.backlog) // max(len(measured), 1)
    queued_bytes = client.transaction_bytes if queued is not None else 0
    fields = {
        "id": client.id,
        "addr": client.address,
        "laddr": client.local_address,
        "fd": -1,
        "name": as_text(client.name),
        "age": int(now - client.created),
        "idle": int(now - client.last_active),
        "flags": _flags_of(client),
        "db": 0,
        **{name: sum(each == kind for each, _ in client.topics) for kind, name in enumerate(("sub", "psub", "ssub"))},
        "multi": -1 if queued is None else len(queued),
        "qbuf": waiting_bytes,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": queued_bytes,
        **dict.fromkeys(("rbs", "rbp", "obl", "oll"), 0),
        "omem": client.out_bytes,
        "tot-mem": waiting_bytes + client.out_bytes + queued_bytes,
        "events": "r",
        "cmd": client.last_command,
        "user": as_text(client.user.name),
        "redir": -1 if client.tracking is None else client.tracking.redirect,
        "resp": client.resp,
        "lib-name": as_text(client.lib_name),
        "lib-ver": as_text(client.lib_version),
    }
    return " ".join(f"{name}={value}" for name, value in fields.items())


def type_of(client: Client) -> bytes:
    return b"pubsub" if client.topics else b"normal"


def _flags_of(client: Client) -> str:
    letters = {
        "P": bool(client.topics),
        "b": client.unblock is not None,
        "x": client.transaction is not None,
        "c": client.closing,
        "r": client.readonly,
        "t": client.tracking is not None,
        "B": client.tracking is not None and client.tracking.is_broadcast,
    }
    return "".join(letter for letter, is_set in letters.items() if is_set) or "N"


def check_name(name: bytes) -> None:
    """Raise ClientError for a name that would break the format of CLIENT LIST."""
    if not _is_printable(name):
        raise ClientError("Client names cannot contain spaces, newlines or special characters.")


def _is_printable(text: bytes) -> bool:
    return all(ord("!") <= byte <= ord("~") for byte in text)


def check_type(kind: bytes) -> None:
    if kind.lower() not in TYPES:
        raise ClientError(f"Unknown client type '{as_text(kind)}'")
