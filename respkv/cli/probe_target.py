"""Finds the node that `respkv ready` asks: by its options, and then by the node's configuration file.

The result is a `Target`: the address of the node, and how to log in there.

Rule 1: Only the directives that are needed to reach the node are checked. The files of all nodes are often edited at
once, and a mistake in another line must not take them all out of service.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final, NoReturn

from respkv.config.includes import last_arguments
from respkv.errors import ConfigurationError
from respkv.server.config_file import read_files

LOOPBACK: Final = "127.0.0.1"
PORT_WITHOUT_FILE: Final = "7001"
DEFAULTS: Final = {"bind": LOOPBACK, "port": "6379", "tls-port": "0", "tls-auth-clients": "yes", "dir": "./respkv-data"}
"""A copy of the defaults in `config.directives` that are not empty. Importing it would double a probe's time."""
_HOST_OF_BIND: Final = {"*": LOOPBACK, "0.0.0.0": LOOPBACK, "::*": "::1", "::": "::1"}


class Target:
    """A node, and how to log in there. An empty text stands for none."""

    def __init__(self, options: Mapping[str, str]) -> None:
        self.host = options.get("host", LOOPBACK)
        self.port = int(options.get("port", PORT_WITHOUT_FILE))
        self.socket = options.get("socket", "")
        self.user = options.get("user", "")
        self.password = options.get("password", "")
        self.password_advice = "Give it with -a, or in REDISCLI_AUTH."
        self.has_tls = "tls" in options
        self.ca_file = options.get("ca_file", "")
        self.ca_dir = ""
        self.node_cert_file = ""
        """The node's certificate is trusted directly: the node's CAs verify clients, and may not have signed it."""
        self.cert_file = options.get("cert_file", "")
        self.key_file = options.get("key_file", "")
        self.passphrase = ""

    def __str__(self) -> str:
        return self.socket or (f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}")


def is_port(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= 5 and 0 < int(text) < 1 << 16


def target_of(options: Mapping[str, str]) -> Target:
    """Raises ConfigurationError."""
    if options.get("socket") and "tls" in options:
        raise ConfigurationError("a Unix socket has no TLS: give either -s or --tls")
    target = Target(options)
    if "conf" not in options:
        return target
    try:
        file = _File(options["conf"])
    except ConfigurationError:
        # These options are enough by themselves.
        if target.password and options.keys() & {"port", "socket"}:
            return target
        raise
    if not target.password:
        target.password = file.value("requirepass")
        target.password_advice = f"It was taken from requirepass in {file.path}."
    if not target.socket:
        _choose_listener(target, file, options)
    if target.has_tls:
        _add_tls_files(target, file)
    return target


class _File:
    def __init__(self, path: str) -> None:
        self.path = path
        try:
            self.lines = last_arguments(path, read=read_files)
        except (OSError, ConfigurationError) as error:
            self._refuse(str(error))

    def value(self, name: str) -> str:
        return self.lines[name][0] if name in self.lines else DEFAULTS.get(name, "")

    def port(self, name: str) -> int:
        if self.value(name) != "0" and not is_port(self.value(name)):
            self._refuse(f"{name} is no port")
        return int(self.value(name))

    def inside_dir(self, name: str) -> str:
        return self.value(name) and os.path.join(self.value("dir"), self.value(name))  # noqa: PTH118

    def located(self, name: str) -> str:
        """Like `server.config_file.located`."""
        is_inside = not os.path.lexists(self.value(name)) and os.path.lexists(self.inside_dir(name))
        return self.inside_dir(name) if is_inside else self.value(name)

    def _refuse(self, problem: str) -> NoReturn:
        """Raise the error that a node would, which shows the line."""
        from respkv.config.conf_file import settings_in

        settings_in(self.path, read=read_files)
        raise ConfigurationError(f"{self.path}: {problem}")


def _choose_listener(target: Target, file: _File, options: Mapping[str, str]) -> None:
    """Prefer the plain port, then the socket, then TLS."""
    port, tls_port, socket = file.port("port"), file.port("tls-port"), file.inside_dir("unixsocket")
    if "port" in options:
        # The node may have got its port on the command line. The image sets RESPKV_PORT for all its commands.
        target.has_tls |= target.port == tls_port
    elif port and not (target.has_tls and tls_port):
        target.port = port
    elif socket and not options.keys() & {"host", "tls"} and (os.path.lexists(socket) or not tls_port):
        target.socket = socket
    elif tls_port:
        target.port, target.has_tls = tls_port, True
    else:
        raise ConfigurationError(f"{file.path} has port 0 and no tls-port: give the node's port with -p")
    if "host" not in options:
        bound = " ".join(file.lines.get("bind", [])).split() or [DEFAULTS["bind"]]
        # An address with a dash may be missing on this machine.
        required = [each for each in bound if not each.startswith("-")] or [each[1:] for each in bound]
        hosts = [_HOST_OF_BIND.get(each, each) for each in required]
        target.host = LOOPBACK if LOOPBACK in hosts else hosts[0]


def _add_tls_files(target: Target, file: _File) -> None:
    if not target.ca_file:
        target.ca_file, target.ca_dir = file.located("tls-ca-cert-file"), file.located("tls-ca-cert-dir")
        target.node_cert_file = file.located("tls-cert-file")
    logs_in_by_certificate = not target.password and file.value("tls-auth-clients-user").lower() in {"cn", "uri"}
    if not target.cert_file and (file.value("tls-auth-clients").lower() == "yes" or logs_in_by_certificate):
        prefix = "tls-client" if file.value("tls-client-cert-file") else "tls"
        target.cert_file, target.key_file = file.located(f"{prefix}-cert-file"), file.located(f"{prefix}-key-file")
        target.passphrase = file.value(f"{prefix}-key-file-pass")
