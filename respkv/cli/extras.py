"""The optional libraries: whether they are installed, and the command that adds them to this installation.

Some features need an *extra*, a group of libraries that is not installed by default. Their error messages use this file
to tell the user what to install.

Rule 1: respkv is not on PyPI, so the command names the libraries of an extra, and never respkv itself.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import re
import shlex
import shutil
import sys
from typing import Final

from respkv.compilation import PACKAGE

MODULES: Final = {
    "compile": ("mypyc", "setuptools"),
    "console": ("hypercorn", "starlette", "prometheus_client"),
    "s3": ("obstore",),
}
"""What each extra of pyproject.toml provides."""


def is_installed(extra: str) -> bool:
    return all(importlib.util.find_spec(module) for module in MODULES[extra])


def install_command(extra: str) -> str:
    """Return a shell command that installs an extra for the Python that runs."""
    try:
        declared = importlib.metadata.requires("respkv") or []
    except importlib.metadata.PackageNotFoundError:
        declared = []
    wanted = [each.partition(";")[0].strip() for each in declared if re.search(rf"extra == .{extra}\b", each)]
    # A checkout that is only on the path has no metadata.
    return shlex.join([*_installer(), *(wanted or ["--editable", f"{PACKAGE.parent}[{extra}]"])])


def _installer() -> list[str]:
    if importlib.util.find_spec("pip"):
        return [sys.executable, "-m", "pip", "install"]
    # The environments that uv makes have no pip of their own.
    if shutil.which("uv"):
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]
