"""`respkv conf`: prints or copies the files for configuration and deployment."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from respkv.cli.conf_files import PURPOSES, conf_files
from respkv.cli.output import EXIT_OK, own_command, say
from respkv.errors import RefusedError


def show_conf(
    name: Annotated[str | None, typer.Argument(metavar="[NAME]", show_default=False)] = None,
    to: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Write the file or the chart into this directory, or all files without NAME."),
    ] = None,
) -> int:
    """List the files for configuration, systemd, Docker, Kubernetes and Grafana, or print one.

    Exit code 0: done; 1: there is no such file, or the directory has a different file of that name.
    """
    if name is None and to is None:
        width = max(map(len, PURPOSES))
        say("\n".join(f"{each:<{width}}  {purpose}" for each, purpose in PURPOSES.items()))
        return EXIT_OK
    wanted = Path(name or "")
    files = {each: path for each, path in conf_files().items() if Path(each).is_relative_to(wanted)}
    if not files:
        raise RefusedError(f"there is no file {name}: choose from {', '.join(PURPOSES)}")
    if to is not None:
        _copy({to / each: path.read_bytes() for each, path in files.items()})
    elif wanted.as_posix() in files:
        sys.stdout.buffer.write(files[wanted.as_posix()].read_bytes())
    else:
        raise RefusedError(f"{wanted} is a folder: copy it with `{own_command()} conf {wanted} --to FOLDER`")
    return EXIT_OK


def _copy(contents: dict[Path, bytes]) -> None:
    """Write nothing if that would replace a file which the operator may have edited."""
    try:
        present = [path for path in contents if path.exists()]
        if different := [str(path) for path in present if path.read_bytes() != contents[path]]:
            raise RefusedError(f"nothing was written, because these files exist and differ: {', '.join(different)}")
        for path, content in contents.items():
            if path not in present:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content)
            say(str(path))
    except OSError as error:
        raise RefusedError(f"cannot write the files: {error}") from None
