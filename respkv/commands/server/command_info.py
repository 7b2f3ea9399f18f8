"""COMMAND: shows the table of commands to clients, in Redis's form."""

from __future__ import annotations

from respkv.commands.shared.modules import BUILT_IN
from respkv.commands.shared.options import parse_choice
from respkv.engine.context import Request
from respkv.engine.declare import command, help_subcommand
from respkv.engine.plans.script import ask_node
from respkv.engine.spec import BOTH, EITHER, READ, WRITE, Command
from respkv.engine.syntax import Argument, arguments_of
from respkv.engine.table import text_of
from respkv.engine.users import access_of, categories_of
from respkv.errors import ClientError, SyntaxProblemError
from respkv.resp.glob import matches
from respkv.resp.writer import Encoded, array, bulk, bulks, encode, integer, mapping, set_of, status_set

_FLAGS = "loading stale"
_FLAGS_OF_ACCESS = {READ: ["RO", "access"], WRITE: ["RW", "update"], BOTH: ["RW", "access", "update"], EITHER: ["RO"]}


@command(
    "COMMAND",
    arity=-1,
    flags=_FLAGS,
    group="server",
    since="2.8.13",
    categories="connection",
    tips="nondeterministic_output_order",
    in_script=ask_node,
)
def command_(request: Request) -> bytes:
    """Lists the whole command table, with the arity, flags, key positions and ACL categories of each entry."""
    reply: bytes = request.context.cached(
        f"commands {request.resp} {request.mode.divides_keys}",
        None,
        lambda: encode([_describe(entry, request) for entry in request.context.renames.listed()], request.resp),
    )
    return reply


@command("COMMAND|COUNT", flags=_FLAGS, since="2.8.13", categories="connection")
def command_count(request: Request) -> bytes:
    """Tells how many entries the command table has, without subcommands."""
    return integer(len(request.context.renames.listed()))


@command(
    "COMMAND|LIST [FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern:pattern>]",
    flags=_FLAGS,
    since="7.0.0",
    categories="connection",
    tips="nondeterministic_output_order",
)
def command_list(request: Request) -> bytes:
    """Names the commands and subcommands, or those of one module, ACL category or glob."""
    words = request.words[2:]
    if not words:
        reply: bytes = request.context.cached("command names", None, lambda: _names(_with_subcommands(request)))
        return reply
    if len(words) != 3 or words[0].upper() != b"FILTERBY":
        raise SyntaxProblemError
    kind, wanted = parse_choice(words[1], (b"MODULE", b"ACLCAT", b"PATTERN")), words[2]
    found = _with_subcommands(request)
    if kind == b"PATTERN":
        return _names([entry for entry in found if matches(wanted.lower(), entry.shown_name.lower().encode())])
    if kind == b"MODULE":
        groups = [module.group for module in BUILT_IN if module.name.encode() == wanted]
        return _names([entry for entry in found if entry.group in groups])
    category = wanted.decode("latin-1").lower()
    return _names([entry for entry in found if category in categories_of(entry)])


def _with_subcommands(request: Request) -> list[Command]:
    return [each for entry in request.context.renames.listed() for each in (entry, *entry.subcommands.values())]


def _names(entries: list[Command]) -> bytes:
    return bulks([entry.shown_name.encode() for entry in entries])


@command(
    "COMMAND|INFO [command-name ...]",
    flags=_FLAGS,
    since="2.8.13",
    categories="connection",
    tips="nondeterministic_output_order",
)
def command_info(request: Request) -> bytes:
    """Shows arity, flags, key positions and ACL categories for the named commands, or else for all."""
    if len(request.words) == 2:
        return command_(request)

    def describe(word: bytes) -> bytes | None:
        entry = request.context.renames.find_shown(word)
        return None if entry is None else encode(_describe(entry, request), request.resp)

    found = request.context.limits.budget().look_up(map(bytes.lower, request.words[2:]), describe)
    return array([part or request.nil for part in found])


@command(
    "COMMAND|DOCS [command-name ...]",
    flags=_FLAGS,
    since="7.0.0",
    categories="connection",
    tips="nondeterministic_output_order",
)
def command_docs(request: Request) -> bytes:
    """Shows summary, group, first version and arguments for the named commands, or else for all."""
    renames = request.context.renames
    found = [renames.find_shown(word) for word in request.words[2:]] or list(renames.listed())
    entries = {entry.shown_name: entry for entry in found if entry is not None}
    names = [entry.shown_name for entry in found if entry is not None]
    # The names and subcommands of a node's commands are fixed at its start, and the same on all its ports.
    known: dict[str, bytes] = request.context.cached(f"command docs {request.resp}", None, dict)

    def page_of(name: str) -> bytes:
        if name not in known:
            known[name] = encode(_document(entries[name], request.resp), request.resp)
        return known[name]

    pages = request.context.limits.budget().look_up(names, page_of)
    return mapping([(bulk(name.encode()), page or b"") for name, page in zip(names, pages, strict=True)], request.resp)


@command("COMMAND|GETKEYS command [arg ...]", flags=_FLAGS, since="2.8.13", categories="connection")
def command_getkeys(request: Request) -> bytes:
    """Tells which words of a command line are keys, without running it."""
    return bulks(_keys_in(request)[1])


@command("COMMAND|GETKEYSANDFLAGS command [arg ...]", flags=_FLAGS, since="7.0.0", categories="connection")
def command_getkeysandflags(request: Request) -> bytes:
    """Tells which words of a command line are keys, and whether it would read or write each."""
    entry, keys = _keys_in(request)
    found = [entry.key_flags_of(request.words[2:]).split()] if entry.key_flags_of else _key_flags(entry)
    encoded = [status_set(each, request.resp).reply for each in found]
    flags = [encoded[min(place, len(encoded) - 1)] for place in range(len(keys))]
    return array([array([bulk(key), each]) for key, each in zip(keys, flags, strict=True)])


def _keys_in(request: Request) -> tuple[Command, list[bytes]]:
    """Return a command and its keys, or raise the error of COMMAND GETKEYS."""
    words = request.words[2:]
    entry = request.context.renames.find(words)
    if entry is None:
        raise ClientError("Invalid command specified")
    if not entry.keys or entry.key_flags == "not_key":
        raise ClientError("The command has no key arguments")
    if not entry.accepts(len(words)):
        raise ClientError("Invalid number of arguments specified for command")
    keys = entry.keys.of(words)
    if not keys and "no_mandatory_keys" not in entry.flags:
        raise ClientError("Invalid arguments specified for command")
    return entry, keys


help_subcommand("COMMAND", categories="connection")


def _describe(entry: Command, request: Request) -> list[object]:
    """Return a command's part of the reply of COMMAND."""
    keys, resp = entry.keys, request.resp
    nothing: set[object] = set()
    return [
        entry.shown_name,
        entry.arity,
        status_set(sorted(entry.flags), resp),
        keys.first,
        keys.last,
        keys.step,
        status_set([f"@{category}" for category in categories_of(entry)], resp),
        dict.fromkeys(tips(entry, divides_keys=request.mode.divides_keys)).keys(),
        Encoded(set_of([encode(each, resp) for each in _key_specifications(entry, resp)], resp)),
        [_describe(each, request) for each in entry.subcommands.values()] or nothing,
    ]


def _key_specifications(entry: Command, resp: int) -> list[dict[str, object]]:
    """Describe where the keys of a command are. For those of the type `unknown`, clients ask COMMAND GETKEYS."""
    keys, flags = entry.keys, _key_flags(entry)
    places: list[tuple[int, str, dict[str, int]]] = []
    if keys.first:
        first = keys.first
        if len(flags) > 1 and keys.last != first:
            places.append((first, "range", {"lastkey": 0, "keystep": 1, "limit": 0}))
            first += keys.step
        places.append(
            (
                first,
                "range",
                {"lastkey": keys.last - first if keys.last > 0 else keys.last, "keystep": keys.step, "limit": 0},
            )
        )
    if keys.count_at:
        places.append((keys.count_at, "keynum", {"keynumidx": 0, "firstkey": 1, "keystep": keys.count_step}))
    if keys.find_places:
        places.append((0, "unknown", {}))
    return [
        {
            "flags": status_set(flags[min(number, len(flags) - 1)], resp),
            "begin_search": {"type": "index", "spec": {"index": index}} if index else {"type": kind, "spec": {}},
            "find_keys": {"type": kind, "spec": spec},
        }
        for number, (index, kind, spec) in enumerate(places)
    ]


def tips(entry: Command, *, divides_keys: bool) -> list[str]:
    """Return the tips of a command. A client must not add up replies that each cover the whole cluster."""
    is_whole = entry.covers_cluster and not divides_keys
    return [tip for tip in entry.tips.split() if not (is_whole and "_policy:" in tip)]


def _key_flags(entry: Command) -> list[list[str]]:
    """Return what a command may do with each of its keys. The last item holds for all further keys."""
    if not entry.key_flags:
        return [_FLAGS_OF_ACCESS[access] for access in access_of(entry, [])]
    variable = ["variable_flags"] if entry.key_flags_of else []
    return [each.split() + variable for each in entry.key_flags.split(",")]


def _document(entry: Command, resp: int) -> dict[str, object]:
    """Return a command's part of the reply of COMMAND DOCS."""
    fields: dict[str, object] = {
        "summary": text_of(entry).partition("\n")[0],
        "since": entry.since,
        "group": entry.group,
    }
    if entry.syntax:
        fields["arguments"] = [_document_argument(each, resp) for each in arguments_of(entry.syntax)]
    if entry.subcommands:
        fields["subcommands"] = {each.shown_name: _document(each, resp) for each in entry.subcommands.values()}
    return fields


def _document_argument(argument: Argument, resp: int) -> Argument:
    """Flags must be simple strings, or an assertion in redis-cli fails."""
    fields = dict(argument)
    if "flags" in argument:
        fields["flags"] = status_set(argument["flags"], resp)
    if "arguments" in argument:
        fields["arguments"] = [_document_argument(each, resp) for each in argument["arguments"]]
    return fields
