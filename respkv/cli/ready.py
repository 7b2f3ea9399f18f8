"""`respkv ready`: declares the options and the help of `probe`, and shares `--conf` with `respkv metrics`."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import typer

from respkv.cli.probe import run_probe
from respkv.client.connection import Address
from respkv.config.conf_file import settings_in
from respkv.server.config_file import read_files

ConfOption = Annotated[
    str | None,
    typer.Option(
        "--conf", metavar="CONF_FILE", help="Use the requirepass of this configuration file, unless -a is given."
    ),
]


def with_password_from(conf: str | None, address: Address) -> Address:
    """Return the address with the password in a configuration file. Raises ConfigurationError."""
    if conf is None or address.password:
        return address
    password = settings_in(conf, read=read_files).requirepass or None
    return replace(address, password=password, password_advice=f"It was taken from requirepass in {conf}.")


def check_ready(
    context: typer.Context,
    address: Address,
    conf: Annotated[
        str | None,
        typer.Option(
            "--conf",
            metavar="CONF_FILE",
            help="Take from the node's configuration file what no option or variable says: its address, port, socket, "
            "files for TLS, and requirepass.",
        ),
    ] = None,
) -> int:
    """Check whether this node serves clients: it belongs to a cluster, has its data, and reaches quorums.

    If some keys have no quorum because a minority of the nodes is down, the others stay ready.

    Exit code 0: it is ready; 1: it is not, for the reason that is printed; 2: it did not answer, or refused the
    password.
    """
    # The address also has the defaults, which must not take precedence over the file.
    del address, conf
    sources = {name: context.get_parameter_source(name) for name in context.params}
    given = {name: context.params[name] for name, source in sources.items() if source and source.name != "DEFAULT"}
    return run_probe({name: str(value) for name, value in given.items() if value is not False})
