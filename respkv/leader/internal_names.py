"""The names and fixed replies of the commands that only nodes send to a leader.

`commands.internal` has their functions. They travel between nodes, so their bytes never change.
"""

from __future__ import annotations

from typing import Final

from respkv.resp.writer import NULL_2, NULL_3, NULL_ARRAY_2

WAIT: Final = b"@wait"
MOVE: Final = b"@move"
INSIDE: Final = b"@inside"
RELEASE: Final = b"@release"
"""INSIDE and RELEASE do not wait while their key is reserved."""
ISOLATE: Final = b"@isolate"
"""Reserves the keys of a long-running script, or extends the reservation."""
COPY, HOLD, BUSY, BUSY_FUNCTION = b"copy", b"hold", b"busy", b"busy-function"
"""The modes of ISOLATE. COPY also returns the records, and HOLD only reserves. With BUSY or BUSY_FUNCTION, other
commands get -BUSY instead of waiting."""
SECTIONS: Final = b"@sections"
PATCH: Final = b"@patch"
"""SECTIONS copies a part of a large collection for a long-running script, and PATCH writes its changes (format 6)."""
AGAIN: Final = b"+AGAIN\r\n"
ELSEWHERE: Final = b"+ELSEWHERE\r\n"
"""The replies that end a wait without a result. The client's node retries it, after ELSEWHERE at the current leader."""
FREED: Final = b"+FREED\r\n"
"""The reply to a bare RELEASE that has ended a reservation of its key. Releases before 0.7.0 always reply OK."""
NOTHING: Final = (NULL_2, NULL_ARRAY_2, NULL_3)
"""The replies of commands that have found nothing."""
RESERVE: Final = b"@reserve"
FETCH: Final = b"@fetch"
PUT: Final = b"@put"
REMOVE: Final = b"@remove"
LIST_END: Final = b"@end"
MEMBER: Final = b"@member"
TAKE: Final = b"@take"
"""RESERVE to TAKE are the steps of a command whose keys are in several partitions."""
PEEK: Final = b"@peek"
POP: Final = b"@pop"
POP_AGAIN: Final = b"@pop-again"
"""The steps of a blocking pop (see `commands.pops`)."""
WITH_KEYS: Final = b"@with-keys"
"""Behind RELEASE: runs a command that has further keys besides the reserved one."""
AS_CONSUMER: Final = b"@consumer"
"""Runs UNREAD for a waiting consumer. Releases before 0.9.0 refuse the commands from PEEK to this one."""
IDENTITY: Final = b"identity"
IF_SMALL: Final = b"if-small"
EXCERPT: Final = b"excerpt"
RESULT: Final = b"result"
"""Behind the key of FETCH, these ask for less than a whole set or sorted set. Releases before 0.8.0 ignore them."""
DOCUMENT: Final = b"@document"
"""Reads a document that a search query has found (format 7)."""
GIVE_MEMBER: Final = b"@give-member"
"""Adds the member of an SMOVE to its destination, with its expiry (format 9)."""
CHANGES: Final = b"@changes"
"""Appends names to a change stream, and trims it (format 9)."""
UNITE: Final = b"@unite"
"""Merges a HyperLogLog into the HyperLogLog of a key (format 5)."""
AT_KEY: Final = b"@at"
AS_WRITER, AS_READER = b"@as", b"@as-reader"
"""AT_KEY runs a script on the leader of a key. AS_WRITER and AS_READER run it with the permissions of a user."""
MONITORED_WRITER, MONITORED_READER = b"@monitored", b"@monitored-reader"
"""Run a script or a transaction, and return with its reply the calls that scripts made, for MONITOR (format 6)."""
WITH_CALLS: Final = b"*3\r\n" + NULL_ARRAY_2
"""The beginning of a reply to MONITORED_WRITER or MONITORED_READER, which no script can return. An array of lines for
MONITOR and the actual reply follow."""
NO_TOUCH_WRITER, NO_TOUCH_READER = b"@no-touch", b"@no-touch-reader"
"""Run a command for a client that has sent CLIENT NO-TOUCH (format 7)."""
SCRIPTS, SCRIPTS_READING = b"@scripts", b"@scripts-reading"
"""Run the pipelined scripts of one connection. Releases before 0.6.0 refuse them."""
EXECUTE: Final = b"@execute"
EXECUTE_READS: Final = b"@execute-reads"
EXECUTE_BLINDLY: Final = b"@execute-blindly"
"""Run a transaction on the leader of its keys. EXECUTE_READS has only reads, and EXECUTE_BLINDLY only plain writes."""
MIX, MIX_READS = b"@mix", b"@mix-reads"
"""Run the pipelined GETs and SETs of one connection. Releases before 0.10.0 refuse them."""
APART: Final = b"+APART\r\n"
"""The reply to a transaction whose leader has done nothing, because it cannot list the keys of the database."""
BARRIER: Final = b"@settle"
VERSIONS: Final = b"@versions"
"""In a linearizable database, BARRIER brings the last write into the stores of a majority, and VERSIONS reads the keys
of WATCH."""
CLOSE: Final = b"@close"
"""Closes a series of commands, and returns its ledger (see `consensus.ledgers`, format 9)."""
LAST: Final = b"@last"
UNREAD: Final = b"@unread"
"""LAST returns the last ID of a stream. UNREAD tells whether a consumer group has entries left to read."""
RANGE: Final = b"@range"
SLICE: Final = b"@slice"
"""RANGE fixes a range of a sorted set, and SLICE removes a part of it. Releases before 0.8.0 refuse them."""
EVICT: Final = b"@evict"
"""Evicts keys from a cache. A leader only sends it to itself."""


def offers_others(words: list[bytes], reply: bytes) -> bool:
    """Return whether a take has removed nothing, and offers other elements instead. Its reservation stays."""
    return len(words) > 3 and words[0] == RELEASE and words[3] == POP and reply.startswith(b"*3")
