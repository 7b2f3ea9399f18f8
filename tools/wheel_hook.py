"""Adds the files of conf/ to the wheel, and compiled files if its environment has some for these sources.

So `respkv compile`, and then `pip wheel --no-build-isolation --no-deps .`, make a wheel for this platform. Other builds
make one for all.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from respkv.cli.conf_files import conf_files
from respkv.compilation import compiled_folder


class CompiledFiles(BuildHookInterface):  # type: ignore[type-arg]  # Their number depends on its version.
    """The hook that hatchling runs."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Let the files be installed where `respkv conf` and `respkv server` look for them."""
        # An editable installation uses the clone. A folder `respkv` in the environment would only be in its way.
        if version != "editable":
            build_data["force_include"] |= {str(path): f"respkv/conf/{name}" for name, path in conf_files().items()}
        folder = compiled_folder()
        if folder.is_dir():
            build_data["shared_data"][str(folder)] = f"{folder.parent.name}/{folder.name}"
            build_data["pure_python"] = False
            build_data["infer_tag"] = True
