"""EVAL and SCRIPT. Functions are in `functions`.

A script runs on the leader of its keys, like any command that reads before it writes (see `engine.plans.script`). If that node does not know the text,
it asks the others (see `leader.script_cache`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from respkv.commands.options import parse_choice, parse_mode
from respkv.engine.client import Client
from respkv.engine.context import Request
from respkv.engine.plans.cross_partition import new_token, release
from respkv.engine.plans.script import TAKES_LONG, ScriptRun
from respkv.engine.spec import Command
from respkv.engine.table import COMMANDS, INTERNAL, AnyRun, command, container, key_command
from respkv.errors import BusyScriptError, ClientError, CrossSlotError, NoScriptError, NotBusyError, NotReadyError
from respkv.leader.internal_names import AS_READER, AS_WRITER, AT_KEY
from respkv.leader.keyspace import Keyspace
from respkv.leader.script_cache import KILL, OTHERS, Scripts
from respkv.resp.numbers import parse_integer
from respkv.resp.replies import blobs_in
from respkv.resp.writer import OK, ONE, ZERO, array, bulk, integer
from respkv.scripting.machine import Script, sha1_of
from respkv.transport.steps import Ask, Lead, Pause, Steps

SHA1_DIGITS: Final = 40


def script_command(syntax: str, *, since: str) -> Callable[[AnyRun], AnyRun]:
    """Add a command that runs a script. Those whose names end with _RO may not write."""
    name = syntax.partition(" ")[0]
    flags = "noscript stale skip_monitor no_mandatory_keys" + " readonly" * name.endswith("RO")

    def add(run: AnyRun) -> AnyRun:
        key_command(syntax, flags=flags, group="scripting", since=since, across=_without_leader)(run)
        COMMANDS[name].quick = run
        return run

    return add


def scripts_of(request: Request) -> Scripts:
    return request.context.executor.keyspace.scripts


def for_caller(client: Client | None, *, is_write: bool) -> list[bytes]:
    """Return the words that stand before a script or a transaction if its commands have to be checked where it runs."""
    if client is None or not client.is_restricted:
        return []
    return [AS_WRITER if is_write else AS_READER, b"%b %b" % (client.user.name, client.user.rights())]


def with_rights(client: Client | None, command: Command, words: list[bytes]) -> tuple[Command, list[bytes]]:
    """Return what to run for a command, and its words. A script also needs to know the rights of its caller."""
    caller = for_caller(client, is_write=command.is_write) if command.group == "scripting" else []
    return (INTERNAL[caller[0]], caller + words) if caller else (command, words)


def _without_leader(request: Request, command: Command) -> Steps:
    """Run a script that declares no keys, or refuse one whose keys are in several partitions.

    It runs here until it uses a key. Then it starts again on the leader of that key.
    """
    if command.keys.of(request.args):
        raise CrossSlotError
    command, words = with_rights(request.client, command, request.args)
    assert command.run is not None
    keys = request.context.executor.keyspace
    while True:
        keys.asked, keys.usable, keys.resp = [], None, request.resp
        try:
            reply = command.run(keys, words)
            events, keys.events = keys.events, []
            request.context.notifications.publish(events)
            return reply
        except NotReadyError as needed:
            if needed.keys:
                key = needed.keys[0]
                (reply,) = yield Lead([[AT_KEY, key, *words]], request.resp)
                if reply.startswith(TAKES_LONG):
                    # It runs again beside this node, and may use other keys then.
                    release(request, key, *blobs_in(reply))
                    return TAKES_LONG + bulk(new_token(request))
                return bytes(reply)
            wanted = needed.script
        if wanted:
            yield from keys.scripts.texts.require(wanted)
        else:
            yield Pause(request.context.turn.now)


def keys_count(words: list[bytes], text: str = "") -> int:
    """Return how many keys a script declares. Raises ClientError, with this text if that is no number."""
    count = parse_integer(words[2], text)
    if count > len(words) - 3:
        raise ClientError("Number of keys can't be greater than number of args")
    if count < 0:
        raise ClientError("Number of keys can't be negative")
    return count


def run_script(keys: Keyspace, script: Script, words: list[bytes], count: int) -> bytes:
    """Run a script with the `count` keys and the arguments of a command. Raises ClientError if it may not run."""
    flags, is_read_only = script.flags, words[0][-3] == ord("_")  # As in EVAL_RO.
    if flags is not None:
        if b"no-cluster" in flags:
            raise ClientError("Can not run script on cluster, 'no-cluster' flag is set.")
        if is_read_only and b"no-writes" not in flags:
            raise ClientError("Can not execute a script with write flag using *_ro command.")
        is_read_only = b"no-writes" in flags
    declared = words[3 : 3 + count]
    return ScriptRun(keys, declared, is_read_only=is_read_only).run(script, declared, words[3 + count :])


@script_command("EVAL_RO script numkeys:integer [key ...] [arg ...]", since="7.0.0")
@script_command("EVAL script numkeys:integer [key ...] [arg ...]", since="2.6.0")
def eval_(keys: Keyspace, words: list[bytes]) -> bytes:
    """Executes a server-side Lua script."""
    count = keys_count(words)
    return run_script(keys, keys.scripts.compile(words[1]), words, count)


@script_command("EVALSHA_RO sha1 numkeys:integer [key ...] [arg ...]", since="7.0.0")
@script_command("EVALSHA sha1 numkeys:integer [key ...] [arg ...]", since="2.6.0")
def evalsha(keys: Keyspace, words: list[bytes]) -> bytes:
    """Executes a server-side Lua script by SHA1 digest."""
    if len(words[1]) != SHA1_DIGITS:
        raise NoScriptError
    count = keys_count(words)
    return run_script(keys, keys.scripts.script(words[1]), words, count)


# --- SCRIPT

container("SCRIPT", group="scripting", since="2.6.0")


@command("SCRIPT|LOAD script", flags="noscript stale", since="2.6.0")
def script_load(request: Request) -> Steps:
    """Loads a server-side Lua script to the script cache."""
    source = request.args[2]
    scripts_of(request).compile(source)
    yield from scripts_of(request).texts.share([source])
    return bulk(sha1_of(source))


@command("SCRIPT|EXISTS sha1 ...", flags="noscript", since="2.6.0")
def script_exists(request: Request) -> Steps:
    """Determines whether server-side Lua scripts exist in the script cache."""
    wanted, texts = [word.lower() for word in request.args[2:]], scripts_of(request).texts
    yield from texts.fetch(wanted)
    return array([integer(texts.knows(sha1)) for sha1 in wanted])


@command("SCRIPT|FLUSH [ASYNC | SYNC]", flags="noscript", since="2.6.0")
def script_flush(request: Request) -> Steps:
    """Removes all server-side Lua scripts from the script cache."""
    parse_mode(request.args[2:], (b"SYNC", b"ASYNC"), "SCRIPT FLUSH only support SYNC|ASYNC option")
    return scripts_of(request).texts.forget_everywhere()


@command("SCRIPT|KILL", flags="noscript allow_busy", since="2.6.0")
def script_kill(request: Request) -> Steps:
    """Terminates a server-side Lua script during execution."""
    return kill_everywhere(request, functions=False)


def kill_everywhere(request: Request, *, functions: bool) -> Steps:
    """Kill the scripts or the functions that run beside any live node."""
    answers = yield Ask(sorted({request.context.me, *request.context.live.usable()}), KILL, ONE if functions else ZERO)
    if ONE in answers.values():
        return OK
    raise BusyScriptError(is_function=not functions) if OTHERS in answers.values() else NotBusyError


@command("SCRIPT|DEBUG <YES | SYNC | NO>", flags="noscript", since="3.2.0")
def script_debug(request: Request) -> bytes:
    """Sets the debug mode of server-side Lua scripts."""
    if parse_choice(request.args[2], (b"YES", b"SYNC", b"NO"), "Use SCRIPT DEBUG YES/SYNC/NO") != b"NO":
        raise ClientError("there is no debugger for scripts")
    return OK
