"""What every check uses: a folder, programs, and the ways to end.

Rule 1: a check never works around a refusal. It asks with `probe` whether the machine allows something, once and in the
usual way, and is skipped if it does not.
Rule 2: a probe involves nothing of respkv, so that a fault of respkv cannot pass as a refusal.
Rule 3: whatever a check starts or creates outside its folder is put on an ExitStack at once.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tools.programs import SERVERS_FOLDER

ROOT = Path(__file__).resolve().parents[2]
CONF = ROOT / "conf"
PATIENCE_S = 120
SHOWN_CHARACTERS_MAX = 3000
HOLDS = True


class SkippedError(Exception):
    """The machine lacks or refuses what a check needs. The text names it."""


class FailedError(Exception):
    """The files of conf/, or respkv, do not do what the manual says."""


@dataclass
class Workspace:
    """What the checks of one run share."""

    folder: Path
    """It is deleted at the end."""
    at_end: ExitStack
    """Cleans up what several checks use."""
    compiles: bool = True
    """Whether the image is built with `respkv compile`."""
    _results: dict[object, Any] = field(default_factory=dict)

    def once[T](self, make: Callable[[Workspace], T]) -> T:
        """Return what `make` returns, or raise what it raises. Only the first call runs it."""
        if make not in self._results:
            try:
                self._results[make] = make(self)
            except (SkippedError, FailedError) as error:
                self._results[make] = error
        result: T | SkippedError | FailedError = self._results[make]
        if isinstance(result, SkippedError | FailedError):
            raise result
        return result

    def subfolder(self, name: str) -> Path:
        (self.folder / name).mkdir()
        return self.folder / name


def need(program: str, *, debian: str = "", conda_forge: str = "") -> str:
    """Return the path of a program on PATH or in `.programs`. If it is missing, skip the check and name its package."""
    folders = [os.environ.get("PATH", os.defpath), *map(str, sorted(SERVERS_FOLDER.glob("*/bin")))]
    if found := shutil.which(program, path=os.pathsep.join(folders)):
        return found
    if debian:
        raise SkippedError(f"{program} is missing: install Debian's {debian}")
    prefix = f"{SERVERS_FOLDER.name}/{conda_forge}"
    raise SkippedError(f"{program} is missing: micromamba create --prefix ./{prefix} -c conda-forge {conda_forge}")


def attempt(
    *words: str | Path, stdin: str = "", variables: Mapping[str, str] | None = None, within_s: float = PATIENCE_S
) -> subprocess.CompletedProcess[str]:
    """Run a program in the top folder, and return its exit code and its output."""
    try:
        return subprocess.run(
            words,
            input=stdin,
            env={**os.environ, **(variables or {})},
            cwd=ROOT,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=within_s,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise FailedError(f"`{shlex.join(map(str, words))}` did not end within {within_s:g} s") from None


def run(
    *words: str | Path, stdin: str = "", variables: Mapping[str, str] | None = None, within_s: float = PATIENCE_S
) -> str:
    """Run a program that has to succeed, and return its standard output."""
    done = attempt(*words, stdin=stdin, variables=variables, within_s=within_s)
    if done.returncode:
        output = (done.stdout + done.stderr)[-SHOWN_CHARACTERS_MAX:]
        raise FailedError(f"`{shlex.join(map(str, words))}` exited with {done.returncode}:\n{output}")
    return done.stdout.strip()


@contextmanager
def running(*words: str | Path, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program in the background, and stop it with SIGTERM. If the check fails, show the end of its output."""
    with log.open("wb") as file:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True)
    with process:
        try:
            yield process
        except FailedError:
            print(f"  {log.name}: {log.read_text(errors='replace')[-SHOWN_CHARACTERS_MAX:]}", flush=True)
            raise
        finally:
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(PATIENCE_S)
            process.kill()


def probe(what: str, *words: str | Path, within_s: float = PATIENCE_S) -> str:
    """Run a program that tries whether the machine allows `what`. If it fails, skip the check with its last words."""
    done = attempt(*words, within_s=within_s)
    if done.returncode:
        lines = (done.stdout + done.stderr).strip().splitlines() or [f"exit code {done.returncode}"]
        raise SkippedError(f"this machine refuses {what}: {' / '.join(lines[-3:])}")
    return done.stdout.strip()


def expect(what: str, seen: object, wanted: object = HOLDS) -> None:
    """Print `what` if it holds. Otherwise the check fails."""
    if seen != wanted:
        raise FailedError(f"{what}: expected {wanted!r}, but found {seen!r}")
    print(f"  {what}", flush=True)


def wait_for(what: str, look: Callable[[], object], wanted: object = HOLDS, *, within_s: float = PATIENCE_S) -> None:
    """Like `expect`, but look again until the deadline. A look that fails counts as too early."""
    deadline = time.monotonic() + within_s
    while True:
        try:
            seen = look()
        except FailedError as error:
            seen = str(error)
        if seen == wanted or time.monotonic() > deadline:
            return expect(what, seen, wanted)
        time.sleep(1)
