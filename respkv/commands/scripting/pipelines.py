"""Runs the pipelined scripts of one connection on their leader (see `node.clients.script_pipelines`).

Several scripts travel to the leader as one command, which saves a round trip for each. The leader runs as many as it
can, in order, and returns their replies.

Rule 1: Each script is a step of its own. If it is undone, those before it stay.
Rule 2: Only the first script can start again here. Any other one that needs further keys, its text or another turn ends
the command, and the node of the client sends it again with those behind it.
Rule 3: No script runs behind one that takes long, because that has not taken effect yet.
"""

from __future__ import annotations

from typing import Final

from respkv.engine.declare import internal
from respkv.engine.forwarding import NOT_KNOWN
from respkv.engine.spec import KeyPositions
from respkv.engine.table import find_forwarded
from respkv.errors import ClientError, NotReadyError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.host import reservations_in, scripts_in
from respkv.leader.internal_names import SCRIPTS, SCRIPTS_READING
from respkv.leader.runner import RUN_BYTES_MAX
from respkv.resp.writer import bulks
from respkv.transport import codec

_COUNTED: Final = KeyPositions(count_at=1)
_decode_lines: Final = codec.decoder(list[list[bytes]])


@internal(SCRIPTS, keys=_COUNTED)
@internal(SCRIPTS_READING, keys=_COUNTED, flags="readonly")
def run_scripts(db: Keyspace, words: list[bytes]) -> bytes:
    """Run the first of some scripts, and as many of the others as possible. Return each reply as a string."""
    asked, resp = db.asked, db.resp
    assert asked is not None
    found = asked[int(words[1]) :]
    """The keys for which the first script has started again."""
    meter = db.new_undo()
    replies: list[bytes] = []
    size = 0
    for line in _decode_lines(words[-1]):
        command = find_forwarded(line)
        declared = [] if command is None else command.keys.of(line)
        if command is None or command.run is None or not declared:
            # Its node sends it again, alone.
            break
        # A script that takes long reserves its own keys only.
        used = declared + found
        db.begin_pipelined_script(used, resp)
        named_count, found = len(used), []
        try:
            reply = command.run(db, line)
        except ClientError as error:
            reply = error.reply()
        except NotReadyError:
            if replies:
                break
            raise
        db.end()
        asked += used[named_count:]
        replies.append(reply)
        size += len(reply)
        if _is_last(db) or size + meter.written_bytes(used) > RUN_BYTES_MAX:
            break
    return bulks(replies) if replies else NOT_KNOWN


def _is_last(db: Keyspace) -> bool:
    """Return whether no script may follow the one that has just run.

    The reply can tell of one script that it has replaced siblings. After too many restarts, only the first script may
    use keys that were not checked.
    """
    return reservations_in(db).has_offer or db.has_replaced or scripts_in(db).has_restarted
