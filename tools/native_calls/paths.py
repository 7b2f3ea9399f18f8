"""One way through a native library."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import cycle
from typing import Any, NamedTuple


class CallPath(NamedTuple):
    """A call that can be repeated without end, and keeps nothing."""

    name: str
    call: Callable[[], object]
    calls_max: int = 0
    """Limits a call that mostly waits, because the limit on processor time would not end it."""
    collect: Callable[[], object] = lambda: None
    """Frees the garbage of a library that has a collector of its own."""


def calling(name: str, function: Callable[..., object], *arguments: Any) -> CallPath:
    return CallPath(name, lambda: function(*map(fresh, arguments)))


def returning(name: str, expected: object, function: Callable[..., object], *arguments: Any) -> CallPath:
    """Return the path of a call, after checking by its result that the call takes this path."""
    result = function(*arguments)
    assert result == expected, f"{name}: got {result!r}"
    return calling(name, function, *arguments)


def raising(name: str, error: type[BaseException], function: Callable[..., object], *arguments: Any) -> CallPath:
    """Return the path of a call that has to fail each time."""

    def call() -> None:
        try:
            function(*map(fresh, arguments))
        except error:
            return
        raise AssertionError(f"{name}: no {error.__name__}")

    return CallPath(name, call)


def in_turn(name: str, function: Callable[[Any], object], arguments: Iterable[object]) -> CallPath:
    """Return a path that uses each of the arguments in turn."""
    following = cycle(list(arguments)).__next__
    return CallPath(name, lambda: function(fresh(following())))


def fresh(argument: Any) -> Any:
    """Copy bytes. If a library never releases its argument, that costs memory only when each call has a new one."""
    return argument[:1] + argument[1:] if type(argument) is bytes else argument
