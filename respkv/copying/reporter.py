"""How the code that copies data shows messages and progress. The caller decides where they go."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple, Protocol


class ProgressBar(Protocol):
    """Shows a bar while its context is open.

    The context yields a function that takes `completed`, `advance`, `total`, and `said`, the text behind the bar.
    """

    def __call__(self, title: str, *, total: int | None = None) -> AbstractContextManager[Callable[..., None]]: ...


class Reporter(NamedTuple):
    """The command line passes one that writes to the terminal. The child process of SAVE passes one without a bar."""

    say: Callable[[str], None]
    """Shows a line about the progress."""
    complain: Callable[[str], None]
    """Shows a warning or an error."""
    progress_bar: ProgressBar


@contextmanager
def no_progress_bar(title: str, *, total: int | None = None) -> Iterator[Callable[..., None]]:
    yield lambda **_: None
