"""Runs the GETs and SETs of a pipeline on the leader of their keys (see `node.clients.mixes`)."""

from __future__ import annotations

from typing import Final

from respkv.engine.declare import internal
from respkv.engine.spec import KeyPositions
from respkv.engine.table import find
from respkv.errors import ClientError, NotReadyError, RefusalError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import MIX, MIX_READS
from respkv.resp.writer import bulks
from respkv.transport import codec

_COUNTED: Final = KeyPositions(count_at=1)
_decode: Final = codec.decoder(tuple[int, list[list[bytes]]])


@internal(MIX, keys=_COUNTED)
@internal(MIX_READS, keys=_COUNTED, flags="readonly")
def mix(db: Keyspace, words: list[bytes]) -> bytes:
    """Run the commands in the last word, which also limits the length of their replies. Return each reply as a string.

    It stops before a command that has to wait, is refused, or reads too much. The client's node runs the rest.
    """
    left_bytes, lines = _decode(words[-1])
    replies: list[bytes] = []
    for line in lines:
        reply = _run(db, line)
        left_bytes -= len(reply)
        if not reply or (left_bytes < 0 and len(line) == 2):
            break
        replies.append(reply)
    return bulks(replies)


def _run(db: Keyspace, line: list[bytes]) -> bytes:
    """Return the reply to one command, or nothing if it cannot run now."""
    command = find(line[0]) if len(line) > 1 else None
    if command is None or command.run is None or not command.accepts(len(line)):
        return b""
    try:
        return db.call(command.run, line, [line[1]])
    except NotReadyError, RefusalError:
        return b""
    except ClientError as error:
        return error.reply()
    finally:
        db.end()
