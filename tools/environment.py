"""Create or update the `.venv` of the checkout.

The first argument is a key of `PINS_BY_KIND`.
With the argument `check`, only say by the exit code whether this Python will do.

Rule 1: The stamp is written last, so an interrupted run is repeated.
Rule 2: A file lock lets one process work at a time. The next one finds nothing left to do.
Rule 3: Nothing is downloaded unless the requirements have changed, so a checkout works offline.
Rule 4: Every package is installed in the version that `LOCK` names, including those that only build respkv.
The lock is complete, so nothing is resolved.
Rule 5: uv installs, from the index that pip would use. If that fails, pip does, which is much slower.
"""

from __future__ import annotations

import fcntl
import json
import os
import platform
import re
import subprocess
import sys
import sysconfig
import time
import tomllib
import venv
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
PYTHON = VENV / "bin" / "python"
LOCK = ROOT / "tools" / "pins" / "respkv.txt"
PINS_BY_KIND = {"runtime": LOCK.with_name("runtime.txt"), "compile": LOCK.with_name("compile.txt"), "dev": LOCK}
"""The part of the lock that each kind of environment has. Each includes those before it."""
UV = "uv==0.14.1"
PIP_INSTALL = ["-m", "pip", "install", "--quiet", "--no-input", "--no-compile", "--disable-pip-version-check"]
FIRST_IMPORTS = ("respkv.server.main", "respkv.cli.app")
PURPOSES = {
    "runtime": "the libraries",
    "compile": "the compiler mypyc",
    "dev": "the libraries and the developers' tools",
}


def say(text: str) -> None:
    """Print what takes so long, to stderr because a program may read stdout."""
    print(f"respkv: {text}", file=sys.stderr, flush=True)


def stamp_path(kind: str) -> Path:
    """Return the file that says from which requirements and sources the environment was made."""
    return VENV / f"respkv-{kind}.stamp"


def read_stamp(kind: str) -> tuple[str, str]:
    """Return the checksum of the launcher and the requirements from the stamp; both are empty if there is none."""
    try:
        mark, requirements = stamp_path(kind).read_text().splitlines()
    except OSError, ValueError:
        return "", ""
    return mark, requirements


def requirements_of(project: dict[str, Any], kind: str) -> list[str]:
    """Return the direct requirements of a kind of environment."""
    extras = project["project"]["optional-dependencies"]
    return [
        *project["build-system"]["requires"],
        "pip",
        "editables",  # hatchling asks for it during an editable installation.
        *project["project"]["dependencies"],
        *(each for name, extra in extras.items() if name != "compile" or kind != "runtime" for each in extra),
        *(project["dependency-groups"]["dev"] if kind == "dev" else ()),
    ]


def fingerprint_of(project: dict[str, Any], kind: str) -> str:
    """Return everything that an environment depends on: parts of pyproject.toml, the lock, and the checkout's path."""
    about = project["project"]
    parts = [
        about["requires-python"],
        about["dependencies"],
        about["optional-dependencies"],
        about["scripts"],
        project["build-system"],
        requirements_of(project, kind),
        LOCK.read_text(),
    ]
    return json.dumps([str(ROOT), parts])


def reason_to_install(old_fingerprint: str) -> str:
    """Return why the environment is out of date. The fingerprint is empty if there was no environment."""
    if not old_fingerprint:
        return "this is needed only once"
    if json.dumps(str(ROOT)) not in old_fingerprint:
        return "the clone was moved or copied"
    return f"pyproject.toml or {LOCK.relative_to(ROOT)} has changed"


def read_project() -> dict[str, Any]:
    """Return the contents of pyproject.toml."""
    return tomllib.loads((ROOT / "pyproject.toml").read_text())


def is_supported() -> bool:
    """Return whether the libraries have wheels for the Python that runs this."""
    first, beyond = map(int, re.findall(r"3\.(\d+)", read_project()["project"]["requires-python"]))
    is_usual = sys.implementation.name == "cpython" and not sysconfig.get_config_var("Py_GIL_DISABLED")
    return is_usual and (3, first) <= sys.version_info[:2] < (3, beyond)


def is_usable() -> bool:
    """Return whether the environment has a supported Python and pip."""
    probes = ([__file__, "check"], ["-c", "import pip"])
    try:
        return all(
            subprocess.run([PYTHON, *probe], capture_output=True, check=False).returncode == 0 for probe in probes
        )
    except OSError:
        return False


def lock_variables() -> dict[str, str]:
    """Return the environment variables that make pip use the lock.

    The option `--constraint` would not reach the environment in which pip builds respkv. There, pip reads the first
    variable before version 25.3, and the second since. It splits them at spaces, so the path is written as a URI.
    """
    names = ("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT")
    return {name: f"{os.environ.get(name, '')} {LOCK.as_uri()}".strip() for name in names}


def run(*command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)


def variables_for_uv(pip_config: str) -> dict[str, str] | None:
    """Translate the output of `pip config list`. Return None if uv would connect where pip does not."""
    settings = {
        name: value
        for section in ("global", "install", ":env:")
        for name, value in re.findall(rf"^{section}\.([\w-]+)='(.*)'$", pip_config, re.MULTILINE)
    }
    if settings.keys() & {"no-index", "proxy"}:
        return None
    return {"UV_DEFAULT_INDEX": settings["index-url"]} if "index-url" in settings else {}


def install_with_uv(steps: list[list[str]]) -> bool:
    """Return whether it has worked. uv comes from the pip of the Python that runs this."""
    folder = VENV / UV.replace("==", "-")
    uv, config = folder / "bin" / "uv", run(sys.executable, "-m", "pip", "config", "list")
    if config.returncode or (variables := variables_for_uv(config.stdout)) is None:
        return False
    if not uv.exists():
        run(sys.executable, *PIP_INSTALL, "--only-binary=:all:", "--upgrade", "--target", folder, UV)
    options = ["--no-deps", "--no-cache", "--no-config", "--system-certs", f"--python={PYTHON}"]
    return uv.exists() and not any(run(uv, "pip", "install", *options, *step, **variables).returncode for step in steps)


def install_with_pip(steps: list[list[str]]) -> None:
    """Show pip's output if it fails, without its warnings."""
    run(PYTHON, "-m", "ensurepip", "--default-pip")
    for step in steps:
        if (done := run(PYTHON, *PIP_INSTALL, "--no-deps", *step)).returncode:
            lines = (done.stdout + done.stderr).splitlines()
            print("\n".join(line for line in lines if not line.startswith("WARNING")), file=sys.stderr)
            say("pip could not install the libraries, see above. Run the command again to retry.")
            raise SystemExit(1)


def install(kind: str, *, with_respkv: bool) -> None:
    """Install the packages, and compile bytecode so that the nodes of the first start need not each do that."""
    steps = [["-r", str(PINS_BY_KIND[kind])]] + [["--no-build-isolation", "--editable", str(ROOT)]] * with_respkv
    with ThreadPoolExecutor() as pool:
        pool.submit(run, PYTHON, "-m", "compileall", "-q", ROOT / "respkv")
        if not install_with_uv(steps):
            install_with_pip(steps)
        for module in FIRST_IMPORTS if with_respkv else ():
            pool.submit(run, PYTHON, "-Pc", f"import {module}", PYTHONDONTWRITEBYTECODE="")


def update(kind: str, mark: str) -> None:
    """Bring the environment up to date. The caller holds the file lock."""
    if read_stamp(kind)[0] == mark and PYTHON.exists():
        return
    project = read_project()
    fingerprint = fingerprint_of(project, kind)
    usable = is_usable()
    if not usable or read_stamp(kind)[1] != fingerprint:
        started = time.monotonic()
        if not usable:
            say(f"making a private environment in .venv with Python {platform.python_version()}")
            venv.create(VENV, clear=True)
        why = reason_to_install(read_stamp(kind)[1] if usable else "")
        say(f"installing {PURPOSES[kind]} into .venv: {why}")
        is_outdated = read_stamp("runtime")[1] != fingerprint_of(project, "runtime")
        # Otherwise a return to the previous lock would find its stamps, and keep the versions that are installed now.
        for each in PINS_BY_KIND if is_outdated else ():
            stamp_path(each).unlink(missing_ok=True)
        install(kind, with_respkv=is_outdated)
        say(f".venv is ready after {time.monotonic() - started:.0f} s")
    kinds = list(PINS_BY_KIND)
    for each in kinds[: kinds.index(kind) + 1]:
        stamp_path(each).write_text(f"{mark}\n{fingerprint_of(project, each)}\n")


def main() -> None:
    """Take the file lock and update. This file itself is locked, so that no extra file is left behind."""
    if sys.argv[1:] == ["check"]:
        raise SystemExit(0 if is_supported() else 1)
    kind = sys.argv[1]
    mark = sys.argv[2] if sys.argv[2:] else read_stamp("runtime")[0]
    with Path(__file__).open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("waiting for another process that is preparing .venv")
            fcntl.flock(lock, fcntl.LOCK_EX)
        update(kind, mark)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        raise SystemExit(130) from None
