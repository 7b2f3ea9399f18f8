"""Runs the GETs and SETs of a pipeline on the leader of their keys (see `node.clients.mixes`)."""

from __future__ import annotations

from typing import Final

from respkv.commands.strings.basic import get, set_led
from respkv.coordinator.batches import LONG_VALUE_BYTES
from respkv.engine.declare import internal
from respkv.engine.spec import KeyPositions
from respkv.errors import ClientError, NotReadyError, RefusalError
from respkv.keyspace.keyspace import Keyspace
from respkv.leader.internal_names import MIX, MIX_READS
from respkv.resp.writer import bulks
from respkv.transport import codec

_COUNTED: Final = KeyPositions(count_at=1)
_decode: Final = codec.decoder(list[tuple[bytes, bytes | None]])


@internal(MIX, keys=_COUNTED)
@internal(MIX_READS, keys=_COUNTED, flags="readonly")
def mix(db: Keyspace, words: list[bytes]) -> bytes:
    """Run the commands in the last word, each a key with a value to set or with None. Return each reply as a string.

    It stops before a command that has to wait, is refused, or reads a long value. The client's node runs the rest.
    """
    replies: list[bytes] = []
    for key, value in _decode(words[-1]):
        reply = _run(db, key, value)
        if not reply or len(reply) > LONG_VALUE_BYTES:
            break
        replies.append(reply)
    return bulks(replies)


def _run(db: Keyspace, key: bytes, value: bytes | None) -> bytes:
    """Return the reply to one command, or nothing if it has to wait or is refused."""
    try:
        return db.call(get, [b"GET", key], [key]) if value is None else db.call(set_led, [b"SET", key, value], [key])
    except (NotReadyError, RefusalError):
        return b""
    except ClientError as error:
        return error.reply()
    finally:
        db.end()
