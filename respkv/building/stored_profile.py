"""Read and write `profile.json`, the committed result of the training.

It identifies a function by its name, so it outlasts edits. An entry whose function no longer exists is ignored. A
function without an entry is compiled without optimization.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import CodeType
from typing import NamedTuple

from respkv.building.units import Heat


class FunctionName(NamedTuple):
    """A Python function."""

    path: str
    name: str
    scope: str
    """The classes and functions around it, joined by dots."""


def name_of(code: CodeType, path: str) -> FunctionName:
    # mypyc makes a comprehension part of the function around it.
    names = [name for name in code.co_qualname.split(".") if name == "<lambda>" or not name.startswith("<")]
    return FunctionName(path, names[-1] if names else "", ".".join(names[:-1]))


def write(shares: Mapping[FunctionName, float], file: Path) -> None:
    """Write one line for each function. The shares are rounded, so that renewing the file changes fewer lines."""
    rows = [json.dumps([*function, float(f"{share:.1g}")]) for function, share in sorted(shares.items())]
    file.write_text("[\n" + ",\n".join(rows) + "\n]\n")


def read(file: Path) -> dict[FunctionName, float]:
    return {FunctionName(*names): share for *names, share in json.loads(file.read_text())}


def functions_in(path: str, root: Path) -> dict[FunctionName, tuple[int, int]]:
    """Return the first and the last line of each function in a source file."""
    spans: dict[FunctionName, tuple[int, int]] = {}
    for code in _inner_codes(compile((root / path).read_bytes(), path, "exec")):
        function = name_of(code, path)
        lines = [code.co_firstlineno, *spans.get(function, ()), *(line for _, _, line in code.co_lines() if line)]
        spans[function] = min(lines), max(lines)
    return spans


def _inner_codes(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _inner_codes(constant)


def locate(shares: Mapping[FunctionName, float], root: Path) -> list[Heat]:
    """Return the entries whose functions exist in the sources below `root`, with their present lines."""
    return [
        Heat(path, function.name, *span, share=shares[function])
        for path in sorted({function.path for function in shares})
        if (root / path).is_file()
        for function, span in functions_in(path, root).items()
        if function in shares
    ]
