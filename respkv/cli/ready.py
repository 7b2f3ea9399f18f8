"""`respkv ready`: declares the options and the help of `probe`, and shares `--conf` with `respkv metrics`."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import Annotated

import typer

from respkv.cli.next_restart import wait_for_next_restart
from respkv.cli.probe import OPTIONS, run_probe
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
            help="Read the address, port, socket, TLS files and requirepass from the node's configuration file. "
            "Options and environment variables take precedence.",
        ),
    ] = None,
    *,
    wait: Annotated[
        bool,
        typer.Option(
            "--wait",
            help="Wait until the next node may be restarted: all nodes are ready, count each other for quorums and "
            "have caught up on writes, its stop would cost no quorum, and it could return.",
        ),
    ] = False,
    accepts_risks: Annotated[
        bool,
        typer.Option(
            "--accept-risks", help="With --wait: only warn if the stop would cost a quorum, or the node may not return."
        ),
    ] = False,
    timeout_s: Annotated[
        int | None,
        typer.Option("--timeout", metavar="SECONDS", min=0, help="With --wait: give up after this time."),
    ] = None,
) -> int:
    """Check whether a node can serve clients (a readiness probe).

    A node is ready if it belongs to a cluster, has its data, and reaches quorums. If some keys have no quorum because a
    minority of the nodes is down, the other nodes stay ready.

    Exit code 0: it is ready; 1: it is not, for the reason that is printed; 2: it did not answer, or refused the
    password.
    """
    # The address also has the defaults, which must not take precedence over the file.
    del address, conf
    sources = {name: context.get_parameter_source(name) for name in context.params}
    given = {name: context.params[name] for name, source in sources.items() if source and source.name != "DEFAULT"}
    options = {name: str(value) for name, value in given.items() if name in OPTIONS and value is not False}
    if wait:
        # A larger integer may not fit into a float.
        timeout_s = sys.maxsize if timeout_s is None else min(timeout_s, sys.maxsize)
        return wait_for_next_restart(options, timeout_s=timeout_s, accepts_risks=accepts_risks)
    if timeout_s is not None or accepts_risks:
        raise typer.BadParameter("it needs --wait", param_hint="--accept-risks" if accepts_risks else "--timeout")
    return run_probe(options)
