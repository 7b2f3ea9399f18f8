"""The child process of a node that builds its share of a backup: a file with the node's rows at one moment.

`server.shares` starts it with the hold (a folder of hard links to the tables and the log), the path of the file and the
moment. With an exit code other than 0, standard error has the reason.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec

from respkv.backup.replay import Place, find_place
from respkv.backup.share_file import build_share
from respkv.config import change_streams, shared_config
from respkv.errors import DamageError, RespkvError
from respkv.server.children.child import begin_child
from respkv.storage.disk.log_recovery import LogRecovery
from respkv.storage.disk.mark import read_marks


def main() -> None:
    hold, path, moment = Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3])
    begin_child(f"respkv share {hold}")
    try:
        place = find_place(lambda: _read_log(hold / "log"), moment)
        build_share(path, _without_secrets(place), log=lambda: _read_log(hold / "log"), tables=hold / "tables")
    except (RespkvError, OSError) as error:
        sys.exit(str(error))


def _read_log(folder: Path) -> Iterator[tuple[int, bytes]]:
    recovery = LogRecovery(folder, owner=read_marks(folder)[0].owner)
    for kind, body, _ in recovery.records():
        if recovery.damages:
            raise DamageError(str(recovery.damages[0]))
        yield kind, body


def _without_secrets(place: Place) -> Place:
    """Remove the users, and the directives that a backup does not need, because a client will read this share."""
    config = shared_config.decode(place.state.config)
    # A config whose quorums exceed its N is invalid.
    kept = (*shared_config.RULE, "replication-factor", *change_streams.DIRECTIVES)
    needed = {name: text for name, text in config.settings.items() if name in kept}
    left = shared_config.encode(msgspec.structs.replace(config, settings=needed, users={}))
    return place._replace(state=msgspec.structs.replace(place.state, config=left))
