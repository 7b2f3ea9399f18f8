"""What a node does differently in the container image: its defaults, its user and its health check.

The image starts as root, because volumes and secrets from releases up to 0.10.0 belong to root.

Rule 1: A command line means what it meant in those images. So the working directory is still `/`, and data that is
mounted where they kept it is used there.
Rule 2: The node becomes an ordinary user before it opens a port. It takes over its own files in `dir`, and no others.
Rule 3: It keeps a capability of root only if its configuration needs that, and logs why.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Container, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from respkv.config.archive_url import folder_in, is_bucket
from respkv.config.conf_file import Start
from respkv.config.settings import Settings
from respkv.server.config_file import keep_open, located

USER: Final = 1000
"""The id of the user and of its group, as in conf/Dockerfile and the Helm chart."""
ALL_ADDRESSES: Final = ("*", "-::*")
HEALTH_FILE: Final = Path("/dev/shm/respkv-health")
"""Empty while the node starts, and then rewritten by its event loop. HEALTHCHECK reads it, and needs no password."""
HEALTH_INTERVAL_S: Final = 5.0
_OWN_FILES: Final = ("lock", "state", "summary*", "log", "log.set-aside", "tables", "tables.*", "holds")
_TLS_FILES: Final = ("cert-file", "key-file", "client-cert-file", "client-key-file", "ca-cert-file", "dh-params-file")
_PORT_MIN: Final = 1024
# From linux/capability.h and linux/prctl.h. Python has no function for capabilities.
_DAC_OVERRIDE: Final = 1
_NET_BIND_SERVICE: Final = 10
_CAPABILITY_VERSION: Final = 0x20080522
_SET_KEEPCAPS: Final = 8
_AMBIENT: Final = 47
_AMBIENT_RAISE: Final = 2


def apply_defaults(settings: Settings, *, given: Container[str], volume: str) -> None:
    """Listen on all addresses unless `bind` is given, and keep the data in the volume."""
    settings.is_in_image = True
    if "bind" not in given:
        settings.bind, settings.has_image_bind = ALL_ADDRESSES, True
    path = Path(settings.dir)
    is_mounted = path.is_absolute() or Path.cwd() != Path("/") or (bool(path.parts) and Path(path.parts[0]).exists())
    if not is_mounted:
        settings.dir = str(Path(volume, settings.dir if "dir" in given else ""))


def become_user(start: Start) -> list[str]:
    """Give up root, if the process has it. Returns warnings for the log."""
    _write_health(b"")
    if os.geteuid():
        return []
    settings = start.settings
    try:
        _take_over(Path(settings.dir), settings.dbfilename)
        for path in filter(os.path.isfile, [start.conf_file or "", *start.sources]):
            keep_open(path)
        with suppress(OSError):
            os.chown(HEALTH_FILE, USER, USER)
        refused = _refused(list(_needs(start)))
        ports = (
            settings.port,
            settings.tls_port,
            settings.peer_port,
            *(p.number for p in settings.mode_ports().values()),
        )
        switch_user([_DAC_OVERRIDE] * bool(refused) + [_NET_BIND_SERVICE] * any(0 < each < _PORT_MIN for each in ports))
    except OSError as error:
        return [f"this node stays root, because it cannot become user {USER}: {error}"]
    advice = "so this node keeps the capability DAC_OVERRIDE. Give that to the user, and restart"
    return [f"user {USER} has no access to {path}, {advice}" for path in refused]


def _take_over(directory: Path, snapshot_name: str) -> None:
    """Give the user the directory and the node's files in it. Other files may be mounted from the host."""
    directory.mkdir(parents=True, mode=0o700, exist_ok=True)
    paths = [directory.resolve()] if _refused([(directory, os.R_OK | os.W_OK | os.X_OK)]) else []
    for found in (path for pattern in _OWN_FILES for path in directory.glob(pattern)):
        paths += [found.resolve(), *found.rglob("*")]
    for path in paths:
        if path.lstat().st_uid != USER:
            os.lchown(path, USER, USER)
    with suppress(OSError):
        os.lchown(directory / snapshot_name, USER, USER)


def _needs(start: Start) -> Iterator[tuple[Path, int]]:
    """Yield each path that the node may use while it runs, with the mode for `os.access`."""
    settings, to_create = start.settings, os.W_OK | os.X_OK
    acl_file = located(settings.aclfile, settings)
    read = [located(settings.show(f"tls-{name}"), settings) for name in (*_TLS_FILES, "ca-cert-dir")]
    if is_bucket(settings.archive_url):
        read += [str(Path.home() / ".aws"), *(os.environ[name] for name in os.environ if name.startswith("AWS_"))]
    elif settings.archive_url:
        folder = Path(folder_in(settings.archive_url))
        yield next(each for each in (folder, *folder.parents) if each.exists()), os.R_OK | to_create
    yield from ((Path(name), os.R_OK) for name in filter(None, [acl_file, *read]))
    yield Path(settings.dir), os.R_OK | to_create
    # CONFIG REWRITE and ACL SAVE replace these files, which is impossible if one is mounted by itself.
    for name in filter(None, [start.conf_file, acl_file]):
        if not os.path.ismount(name) and os.access(name, os.W_OK):
            yield Path(name).parent, to_create
    if settings.unixsocket:
        yield Path(settings.dir, settings.unixsocket).parent, to_create
    if settings.logfile:
        log = Path(settings.logfile)
        yield (log, os.W_OK) if log.exists() else (log.parent, to_create)


def _refused(needs: list[tuple[Path, int]]) -> list[Path]:
    """Return the paths that root may use, but not the user."""
    possible = [(path, mode) for path, mode in needs if os.access(path, mode)]
    os.setgroups([group for group in os.getgroups() if group])
    os.setegid(USER)
    os.seteuid(USER)
    try:
        return list(dict.fromkeys(path for path, mode in possible if not os.access(path, mode, effective_ids=True)))
    finally:
        os.seteuid(0)
        os.setegid(0)


def switch_user(capabilities: list[int]) -> None:
    """Become the user for good. The process and its children keep only the given capabilities."""
    library = ctypes.CDLL(None)
    library.prctl(_SET_KEEPCAPS, bool(capabilities), 0, 0, 0)
    os.setgroups([group for group in os.getgroups() if group])
    os.setgid(USER)
    os.setuid(USER)
    mask = sum(1 << each for each in capabilities)
    library.capset(struct.pack("Ii", _CAPABILITY_VERSION, 0), struct.pack("6I", mask, mask, mask, 0, 0, 0))
    for each in capabilities:
        library.prctl(_AMBIENT, _AMBIENT_RAISE, each, 0, 0)


async def report_health() -> None:
    """Run until the node stops."""
    while True:
        _write_health(b"serving\n")
        await trio.sleep(HEALTH_INTERVAL_S)


def _write_health(content: bytes) -> None:
    """Overwrite the file without truncating it first, because a check may be reading it."""
    with suppress(OSError), HEALTH_FILE.open("r+b" if content else "wb") as file:
        file.write(content)
