"""Values for the Helm chart, and access to what it renders."""

from __future__ import annotations

import re

from respkv.config.directives import ACCEPTED


def only(objects, kind):
    (found,) = (each for each in objects.values() if each["kind"] == kind)
    return found


def all_defaults():
    """Return a value for `config` with the default of every directive that the chart does not set itself."""
    own = (
        r"requirepass|cluster-(secret.*|nodes|announce-.*)|(.*-)?port|tls-(.*-file|auth-clients|cluster|replication)"
        r"|archive-.*|sigterm-.*|bind|dir|daemonize|machine-name|maxmemory|rename-command"
    )
    config = {name: each.default for name, each in ACCEPTED.items() if not re.fullmatch(own, name)}
    config["proc-title-template"] = f'"{config["proc-title-template"]}"'
    return config
