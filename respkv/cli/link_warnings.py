"""The warnings of `respkv status` about a change of the secret, of TLS or of certificates that is not finished."""

from __future__ import annotations

from rich.text import Text

from respkv.cli.output import warning
from respkv.commands.cluster.reports import Status

TEXTS = {
    "secret": "the previous cluster secret is still accepted by {}",
    "tls": "links without TLS are still accepted by {}",
    "renewal": "some links of {} cannot be renewed with the present certificates or secret, and would not come back "
    "after a restart: the log says why",
}
LAST_STEPS = {
    "secret": "once all nodes have the new one, remove cluster-secret-previous",
    "tls": "once all nodes have tls-cluster optional, set it to yes or no",
}


def link_warnings(status: Status) -> list[Text]:
    """The last step is not advised while a node is down. CONFIG SET would accept it, and a cut might never heal."""
    down = ", ".join(node.name for node in status.nodes if node.state == "down" and not node.has_left)
    wait = f"keep it so while nodes are down, because they may need it to return: {down}"
    lines = []
    for word, text in TEXTS.items():
        if names := [node.name for node in status.nodes if word in node.unfinished.split(",")]:
            advice = f": {wait if down else LAST_STEPS[word]}" if word in LAST_STEPS else ""
            lines.append(warning(text.format(", ".join(names)) + advice))
    return lines
