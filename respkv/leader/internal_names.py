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
"""The last two run on a key although it is reserved."""
ISOLATE: Final = b"@isolate"
"""Reserves the keys of a script that takes long, or reserves them for longer."""
COPY, HOLD, BUSY, BUSY_FUNCTION = b"copy", b"hold", b"busy", b"busy-function"
"""What ISOLATE does besides: return the records, nothing, or let other commands get -BUSY instead of waiting."""
SECTIONS: Final = b"@sections"
PATCH: Final = b"@patch"
"""Copy a part of a large collection for such a script, and write what it has changed (format 6)."""
AGAIN: Final = b"+AGAIN\r\n"
ELSEWHERE: Final = b"+ELSEWHERE\r\n"
"""The replies that end a wait without a result."""
NOTHING: Final = (NULL_2, NULL_ARRAY_2, NULL_3)
"""The replies of commands that have found nothing."""
RESERVE: Final = b"@reserve"
FETCH: Final = b"@fetch"
PUT: Final = b"@put"
REMOVE: Final = b"@remove"
LIST_END: Final = b"@end"
MEMBER: Final = b"@member"
TAKE: Final = b"@take"
"""The steps of a command whose keys are in several partitions."""
UNITE: Final = b"@unite"
"""Merges a HyperLogLog into that of a key (format 5)."""
AT_KEY: Final = b"@at"
AS_WRITER, AS_READER = b"@as", b"@as-reader"
"""Run a script on the leader of a key, or with the rights of a user."""
MONITORED_WRITER, MONITORED_READER = b"@monitored", b"@monitored-reader"
"""Run a script or a transaction, and return the calls of scripts with its reply (format 6)."""
WITH_CALLS: Final = b"*3\r\n" + NULL_ARRAY_2
"""The beginning of such a reply, which no script can return. An array of lines for MONITOR and the reply follow."""
NO_TOUCH_WRITER, NO_TOUCH_READER = b"@no-touch", b"@no-touch-reader"
"""Run a command for a client that has sent CLIENT NO-TOUCH (format 7)."""
SCRIPTS, SCRIPTS_READING = b"@scripts", b"@scripts-reading"
"""Run the pipelined scripts of one connection. Releases before 0.6.0 refuse them."""
EXECUTE: Final = b"@execute"
EXECUTE_READS: Final = b"@execute-reads"
EXECUTE_BLINDLY: Final = b"@execute-blindly"
"""Run a transaction on the leader of its keys. The second has only reads, the last only plain writes."""
APART: Final = b"+APART\r\n"
"""The reply to a transaction whose leader has done nothing, because it cannot list the keys of the database."""
BARRIER: Final = b"@settle"
VERSIONS: Final = b"@versions"
"""In a linearizable database: bring the last write into the stores of a majority, and read the keys of WATCH."""
LAST: Final = b"@last"
UNREAD: Final = b"@unread"
"""Commands that return the last ID of a stream, and whether a consumer group has not got all entries yet."""
EVICT: Final = b"@evict"
"""Evicts keys from a cache. A leader only gives it to itself."""
