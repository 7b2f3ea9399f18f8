"""CLIENT TRACKING and related commands, for client-side caching. See `pubsub.tracking`."""

from __future__ import annotations

import respkv.commands.connection.client  # noqa: F401 - it has CLIENT, of which these are subcommands
from respkv.commands.shared.options import options_in, parse_choice
from respkv.engine.context import Request
from respkv.engine.declare import command
from respkv.errors import ClientError, SyntaxProblemError, as_text
from respkv.pubsub.tracking import Mode
from respkv.resp.numbers import parse_integer
from respkv.resp.writer import OK, encode, integer

_FLAGS = "noscript loading stale"
_SWITCHING = "before disabling tracking for this client, and then re-enabling it with a different mode."
_OPTIONS = (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP")
PREFIXES_MAX = 256
"""Each key that changes is compared with all of them, and they with each other."""


@command(
    "CLIENT|TRACKING <ON | OFF> [REDIRECT client-id:integer] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
    flags=_FLAGS,
    since="6.0.0",
)
def client_tracking(request: Request) -> bytes:
    """Starts or stops the invalidation messages that tell a client when keys in its own cache change."""
    client, old = request.connection, request.connection.tracking
    mode = _parse(request.words[3:], request)
    if parse_choice(request.words[2], (b"ON", b"OFF")) == b"OFF":
        stop_tracking(request)
        return OK
    _check(mode, old)
    prefixes = {*(old.prefixes if old is not None else ()), *(mode.prefixes or [b""] * mode.is_broadcast)}
    client.tracking = mode._replace(prefixes=tuple(sorted(prefixes)))
    # A sentinel-port has no keys. Its clients must not learn the names of those on other ports.
    if client.mode.has_data:
        request.context.subscriptions.track(client, is_on=True)
    return OK


def _parse(words: list[bytes], request: Request) -> Mode:
    options: set[bytes] = set()
    redirect = 0
    prefixes: list[bytes] = []
    for option, arguments in options_in(words, {**dict.fromkeys(_OPTIONS, 0), b"REDIRECT": 1, b"PREFIX": 1}):
        options.add(option)
        if option == b"PREFIX":
            prefixes += arguments
        elif option == b"REDIRECT":
            if redirect:
                raise SyntaxProblemError
            redirect = parse_integer(arguments[0])
            if redirect not in request.context.clients:
                raise ClientError("The client ID you want redirect to does not exist")
    is_broadcast, is_optin, is_optout, is_noloop = (option in options for option in _OPTIONS)
    return Mode(is_broadcast, is_optin, is_optout, is_noloop, redirect=redirect, prefixes=tuple(prefixes))


def _check(mode: Mode, old: Mode | None) -> None:
    """Raise Redis's errors for options that exclude each other."""
    if mode.prefixes and not mode.is_broadcast:
        raise ClientError("PREFIX option requires BCAST mode to be enabled")
    if old is not None and old.is_broadcast != mode.is_broadcast:
        raise ClientError(f"You can't switch BCAST mode on/off {_SWITCHING}")
    if mode.is_broadcast and (mode.is_optin or mode.is_optout):
        raise ClientError("OPTIN and OPTOUT are not compatible with BCAST")
    if mode.is_optin and mode.is_optout:
        raise ClientError("You can't specify both OPTIN mode and OPTOUT mode")
    if old is not None and ((mode.is_optin and old.is_optout) or (mode.is_optout and old.is_optin)):
        raise ClientError(f"You can't switch OPTIN/OPTOUT mode {_SWITCHING}")
    if len(mode.prefixes) + len(old.prefixes if old is not None else ()) > PREFIXES_MAX:
        raise ClientError(f"a client can have at most {PREFIXES_MAX} prefixes")
    for place, prefix in enumerate(mode.prefixes):
        for others, kind in (
            (old.prefixes if old is not None else (), "an existing"),
            (mode.prefixes[place + 1 :], "another provided"),
        ):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    shown, found = (as_text(text) for text in (prefix, other))
                    raise ClientError(
                        f"Prefix '{shown}' overlaps with {kind} prefix '{found}'. "
                        "Prefixes for a single client must not overlap."
                    )


def stop_tracking(request: Request) -> None:
    client = request.connection
    if client.tracking is not None:
        client.tracking = None
        request.context.subscriptions.track(client, is_on=False)


@command("CLIENT|CACHING <YES | NO>", flags=_FLAGS, since="6.0.0")
def client_caching(request: Request) -> bytes:
    """Includes the next command's keys in OPTIN tracking (YES), or exempts them from OPTOUT tracking (NO)."""
    mode = request.connection.tracking
    if mode is None:
        raise ClientError(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        )
    answer = parse_choice(request.words[2], (b"YES", b"NO")).decode()
    needed, is_enabled = ("OPTIN", mode.is_optin) if answer == "YES" else ("OPTOUT", mode.is_optout)
    if not is_enabled:
        raise ClientError(f"CLIENT CACHING {answer} is only valid when tracking is enabled in {needed} mode.")
    request.connection.tracking = mode._replace(is_caching=True)
    return OK


@command("CLIENT|GETREDIR", flags=_FLAGS, since="6.0.0")
def client_getredir(request: Request) -> bytes:
    """Tells who gets this connection's invalidations: a client's ID, 0 for itself, or -1 without tracking."""
    mode = request.connection.tracking
    return integer(-1 if mode is None else mode.redirect)


@command("CLIENT|TRACKINGINFO", flags=_FLAGS, since="6.2.0")
def client_trackinginfo(request: Request) -> bytes:
    """Shows how CLIENT TRACKING is set up here: its flags, the target of REDIRECT, and the prefixes."""
    mode = request.connection.tracking
    if mode is None:
        flags, redirect, prefixes = ["off"], -1, []
    else:
        redirect, prefixes = mode.redirect, list(mode.prefixes)
        states = {
            "on": True,
            "bcast": mode.is_broadcast,
            "optin": mode.is_optin,
            "caching-yes": mode.is_optin and mode.is_caching,
            "optout": mode.is_optout,
            "caching-no": mode.is_optout and mode.is_caching,
            "noloop": mode.is_noloop,
            "broken_redirect": mode.redirect and mode.redirect not in request.context.clients,
        }
        flags = [name for name, is_set in states.items() if is_set]
    return encode({"flags": dict.fromkeys(flags).keys(), "redirect": redirect, "prefixes": prefixes}, request.resp)
