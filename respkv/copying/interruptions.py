"""Lets work clean up before a signal ends the process."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@contextmanager
def signals_as_interrupts() -> Iterator[None]:
    """Raise KeyboardInterrupt for each signal that would end the process at once, such as that of a lost terminal."""
    numbers = _ENDING if threading.current_thread() is threading.main_thread() else ()
    changed = [number for number in numbers if signal.getsignal(number) is signal.SIG_DFL]
    for number in changed:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        for number in changed:
            signal.signal(number, signal.SIG_DFL)


@contextmanager
def deferred_signals() -> Iterator[Callable[[], bool]]:
    """Delay a fatal signal until the block ends. Yields a function that says whether one has arrived.

    A second signal acts at once. Signals that the program handles or ignores are left alone.
    """
    defaults = (signal.SIG_DFL, signal.default_int_handler)
    numbers = _ENDING if threading.current_thread() is threading.main_thread() else ()
    handlers = {number: handler for number in numbers if (handler := signal.getsignal(number)) in defaults}
    received: list[int] = []

    def put_back() -> None:
        for number, handler in handlers.items():
            signal.signal(number, handler)

    def note(number: int, _frame: object) -> None:
        received.append(number)
        put_back()

    for number in handlers:
        signal.signal(number, note)
    try:
        yield lambda: bool(received)
    finally:
        put_back()
        if received:
            signal.raise_signal(received[0])
