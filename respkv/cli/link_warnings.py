"""The warnings of `respkv status` about a change of the secret, of TLS or of certificates that is not finished."""

from __future__ import annotations

from rich.text import Text

from respkv.cli.output import warning
from respkv.commands.cluster.reports import Status

TEXTS = {
    "secret": "the previous cluster secret is still accepted by {}: once all nodes have the new one, "
    "remove cluster-secret-previous",
    "tls": "links without TLS are still accepted by {}: once all nodes have tls-cluster optional, set it to yes or no",
    "renewal": "some links of {} cannot be renewed with the present certificates or secret, and would not come back "
    "after a restart: the log says why",
}


def link_warnings(status: Status) -> list[Text]:
    lines = []
    for word, text in TEXTS.items():
        if names := [node.name for node in status.nodes if word in node.unfinished.split(",")]:
            lines.append(warning(text.format(", ".join(names))))
    return lines
