"""Earlier releases, taken from the history of the repository and run as real processes."""

from __future__ import annotations

import fcntl
import subprocess
import sys
from pathlib import Path

from tools.cluster.harness import ROOT

FORMAT_1 = "5b04e9c0"
FORMAT_2 = "0f2420d2"
FORMAT_3 = "e233f3e8"
FORMAT_4 = "63374665"
FORMAT_5 = "57dd2b3f"
FORMAT_6 = "7f6c948d"
FORMAT_7 = "71d0f787"
FORMAT_8 = "da8ed6e6"
RELEASE_0_8 = "d38186d2"
"""The second and last release of format 8."""
FORMAT_9 = "cf0af9c1"
"""Release 0.9.0."""
RELEASE_0_10 = "dc73aa5e"
"""The last release before this one."""


def has_commit(commit: str) -> bool:
    """Return False for a shallow clone, an unpacked archive, or a machine without git."""
    try:
        found = subprocess.run(
            ["git", "-C", ROOT, "cat-file", "-e", f"{commit}^{{tree}}"], capture_output=True, check=False
        )
    except FileNotFoundError:
        return False
    return found.returncode == 0


def unpack(commit: str, folder: Path) -> list[str]:
    """Put the package of a commit into a folder, unless it is there. Return the command that is its `respkv`."""
    folder.mkdir(exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "respkv").exists():
            archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit, "respkv"])
            subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    # Without the safe path, Python would take the package in the working directory.
    return ["env", f"PYTHONPATH={folder}", "PYTHONSAFEPATH=1", "RESPKV_COMPILED=no", sys.executable, "-m", "respkv"]
