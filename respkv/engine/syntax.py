"""Reads the syntax with which a command is declared, such as `SETEX key seconds:integer value`.

It is written as in Redis's manual: `[...]` is optional, `<a | b>` is a choice, `(...)` is a group, and `...` means that
the part before it may be repeated. Words in capitals are typed as they are. Other names are strings, or have the type
after the colon, as in `count:integer`. `key` is a key.

HELP shows the syntax, and redis-cli gives hints from COMMAND DOCS. The arity of a command and the positions of its keys
follow from it, too.
"""

from __future__ import annotations

import re
from typing import Any

from respkv.engine.spec import FIRST, KeyPositions

Argument = dict[str, Any]
_TOKENS = re.compile(r"\.\.\.|[][<>()|]|[^][<>()|\s]+")
_SIGNS = {"=": "equal", "~": "approximately", "*": "auto-id", "$": "new-id"}
"""Signs that are typed as they are, and their names."""
_CLOSING = {"[": "]", "<": ">", "(": ")"}


def usage_of(syntax: str) -> str:
    """Return the arguments of a command as text, for HELP."""
    return re.sub(r":[a-z-]+", "", syntax)


def arguments_of(syntax: str) -> list[Argument]:
    """Return the arguments of a command, nested as in COMMAND DOCS."""
    arguments, rest = _sequence(_TOKENS.findall(syntax))
    assert not rest, f"{syntax}: {rest}"
    return arguments


def words_count(arguments: list[Argument]) -> tuple[int, bool]:
    """Return how many words the arguments have at least, and whether there may be more."""
    least, is_open = 0, False
    for argument in arguments:
        flags = argument.get("flags", ())
        if "optional" in flags:
            is_open = True
            continue
        inner = [words_count([each]) for each in argument.get("arguments", ())]
        counts = [count for count, _ in inner] or [1]
        is_choice = argument["type"] == "oneof"
        least += min(counts) if is_choice else sum(counts)
        least += "token" in argument and argument["type"] != "pure-token"
        is_open = (
            is_open or "multiple" in flags or any(each for _, each in inner) or (is_choice and len(set(counts)) > 1)
        )
    return least, is_open


def key_positions(arguments: list[Argument], start: int) -> KeyPositions:
    """Return where the keys of a command are whose first argument has the position `start`.

    Keys behind words in capitals are left out.
    """
    first = last = step = 0
    for position, argument in enumerate(arguments, start):
        if argument["name"] == "numkeys":
            counted = arguments[position - start + 1]
            return KeyPositions(first, last, step, position, len(counted.get("arguments", [counted])))
        inner = argument.get("arguments", [argument])
        if inner[0]["type"] == "key" and "token" not in argument:
            is_last = "multiple" in argument.get("flags", ())
            first, last, step = (
                first or position,
                position - start - len(arguments) if is_last else position,
                len(inner),
            )
    return FIRST if (first, last, step) == (1, 1, 1) else KeyPositions(first, last, step)


def _sequence(words: list[str]) -> tuple[list[Argument], list[str]]:
    """Parse arguments up to a closing bracket, a bar or the end. Returns them and the remaining words."""
    arguments: list[Argument] = []
    while words and words[0] not in {"]", ">", ")", "|"}:
        if words[0] == "...":
            _flags(arguments[-1]).append("multiple")
            words = words[1:]
            continue
        argument, words = _argument(words)
        arguments.append(argument)
    return arguments, words


def _argument(words: list[str]) -> tuple[Argument, list[str]]:
    word, words = words[0], words[1:]
    if word in _CLOSING:
        return _bracket(word, words)
    if word in _SIGNS:
        return {"name": _SIGNS[word], "type": "pure-token", "token": word}, words
    if not word.isupper():
        return _named(word), words
    # A word that is typed as it is, alone or before an argument.
    if words and (words[0] in {"<", "("} or words[0][0].islower()):
        argument, words = _argument(words)
        return {**argument, "token": word}, words
    return {"name": word.lower(), "type": "pure-token", "token": word}, words


def _bracket(opening: str, words: list[str]) -> tuple[Argument, list[str]]:
    choices: list[Argument] = []
    while True:
        arguments, words = _sequence(words)
        choices.append(_together(arguments))
        bar, words = words[0], words[1:]
        if bar != "|":
            break
    assert bar == _CLOSING[opening], f"{opening} is closed by {bar}"
    argument = (
        choices[0] if len(choices) == 1 else {"name": _joined_names(choices), "type": "oneof", "arguments": choices}
    )
    if opening == "[":
        _flags(argument).append("optional")
    return argument, words


def _together(arguments: list[Argument]) -> Argument:
    return (
        arguments[0]
        if len(arguments) == 1
        else {"name": _joined_names(arguments), "type": "block", "arguments": arguments}
    )


def _joined_names(arguments: list[Argument]) -> str:
    return "-".join(each["name"] for each in arguments)


def _named(word: str) -> Argument:
    name, _, kind = word.partition(":")
    argument: Argument = {"name": name, "type": kind or ("key" if name == "key" else "string")}
    if argument["type"] == "key":
        argument["key_spec_index"] = 0
    return argument


def _flags(argument: Argument) -> list[str]:
    flags: list[str] = argument.setdefault("flags", [])
    return flags
