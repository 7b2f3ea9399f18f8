"""What a node publishes of its process, memory, indexes, set-aside data, certificates and queues. Pure.

These figures for `respkv status` share one value, because a node can publish only `APPLICATION_KEYS_MAX` values.
"""

from __future__ import annotations

import math
import re
import zlib
from typing import Final, NamedTuple

from respkv.cluster.published import decode_numbers

MARKS_MAX: Final = 10
"""How many indexes each of the two lists names, so that the text fits into a published value."""
MARKS_BESIDE_QUEUE_MAX: Final = 8
SIGNIFICANT_BITS: Final = 7
"""Sizes in use are rounded down to these, so that an idle node publishes nothing new."""
USED_BYTES_MAX: Final = 10**15 - 1
"""No machine has more, and further digits would not fit into a published value."""
SET_ASIDE_MIB_MAX: Final = 9_999_999
_SET_ASIDE: Final = re.compile(r"([0-9]{1,7})([rk])")
"""MiB, and whether the data is redundant or must be kept. Release 0.7.0 neither publishes nor reads this part."""
CERTIFICATE_WARNING_S_MAX: Final = 14 * 86400
COMPILED: Final = "compiled"
INTERPRETED: Final = "interpreted"
DISABLED: Final = "disabled"
"""The node runs the sources because its environment turns compiled code off."""
_CODES: Final = {code[0]: code for code in (COMPILED, INTERPRETED, DISABLED)}
_START: Final = re.compile(r"([0-9]{1,12})([a-z])")
"""Unix seconds, and the first letter of the kind of code. Release 0.7.0 neither publishes nor reads this part."""
_QUEUE: Final = re.compile(r"([0-9]{1,6}),([0-9]{1,6}),([0-9]{1,2}),([0-9a-f]{0,8})")
QUEUE_NUMBER_MAX: Final = 999_999


class LongestQueue(NamedTuple):
    """How many clients queue on a node. The rest describes the longest wait."""

    clients: int
    delay_ms: int
    database: int
    leader: str
    """The first digits of its id. Empty if the command needs no leader."""


class Overview(NamedTuple):
    """The first four are `used_memory`, `maxmemory`, `used_memory_rss` and `used_memory_rss_max` of INFO."""

    used_bytes: int
    used_bytes_max: int
    process_bytes: int
    process_bytes_max: int
    building: list[str]
    lacking: list[str]
    """The marks of the indexes that the node builds, and of those that it has given up."""
    set_aside_bytes: int = 0
    """While its disk is nearly full: what the data takes that it has set aside. Rounded up to whole MiB."""
    is_set_aside_redundant: bool = False
    """Whether the other replicas that are up and complete have every acknowledged write."""
    started_unix_s: int = 0
    """When the process started, by the time that the node uses now. Its clock may have been wrong back then."""
    code: str | None = None
    """COMPILED, INTERPRETED or DISABLED. None if the node publishes neither this nor its start."""
    certificate_expires_unix_s: int = 0
    """When the first certificate that it needs expires. 0 without TLS, and from releases up to 0.8.0."""
    certificate_warning_s: int = CERTIFICATE_WARNING_S_MAX
    """How long before that a warning is due. Release 0.9.0 neither publishes nor reads this part."""
    queue: LongestQueue | None = None
    """None unless it is overloaded. Release 0.10.0 neither publishes nor reads this part."""


def mark_of_index(place: tuple[int, bytes]) -> str:
    """Return a short hash of the database and the name of an index."""
    return f"{zlib.crc32(b'%d:%b' % place):08x}"[:6]


def _rounded(size_bytes: int) -> int:
    size_bytes = min(size_bytes, USED_BYTES_MAX)
    dropped = max(size_bytes.bit_length() - SIGNIFICANT_BITS, 0)
    return size_bytes >> dropped << dropped


def encode_overview(overview: Overview) -> str:
    used, used_max, process, process_max, building, lacking, set_aside_bytes, is_redundant, *_ = overview
    started_s, code, expires_s = overview.started_unix_s, overview.code, overview.certificate_expires_unix_s
    sizes = f"{_rounded(used)},{used_max},{_rounded(process)},{_rounded(process_max)}"
    marks_max = MARKS_BESIDE_QUEUE_MAX if overview.queue else MARKS_MAX
    parts = [sizes, ",".join(sorted(building)[:marks_max]), ",".join(sorted(lacking)[:marks_max])]
    set_aside = f"{min(math.ceil(set_aside_bytes / 2**20), SET_ASIDE_MIB_MAX)}{'r' if is_redundant else 'k'}"
    parts += [set_aside if set_aside_bytes else "", f"{started_s}{code[0]}" if code else "", str(expires_s or "")]
    parts.append(str(overview.certificate_warning_s) if expires_s else "")
    if overview.queue:
        clients, delay_ms, database, leader = overview.queue
        parts.append(f"{min(clients, QUEUE_NUMBER_MAX)},{min(delay_ms, QUEUE_NUMBER_MAX)},{database},{leader}")
    return ";".join(parts)


def decode_overview(text: object) -> Overview | None:
    sizes, building, lacking, set_aside, start, expiry, warning, queue, *_ = f"{text};;;;;;;".split(";")
    if (numbers := decode_numbers(sizes, count=4)) is None:
        return None
    used, used_max, process, process_max = numbers
    overview = Overview(used, used_max, process, process_max, _marks_in(building), _marks_in(lacking))
    if expires := decode_numbers(expiry, count=1):
        overview = overview._replace(certificate_expires_unix_s=expires[0])
    if warning_s := decode_numbers(warning, count=1):
        overview = overview._replace(certificate_warning_s=warning_s[0])
    if found := _START.fullmatch(start):
        overview = overview._replace(started_unix_s=int(found[1]), code=_CODES.get(found[2]))
    if found := _QUEUE.fullmatch(queue):
        overview = overview._replace(queue=LongestQueue(int(found[1]), int(found[2]), int(found[3]), found[4]))
    if found := _SET_ASIDE.fullmatch(set_aside):
        return overview._replace(set_aside_bytes=int(found[1]) << 20, is_set_aside_redundant=found[2] == "r")
    return overview


def _marks_in(text: str) -> list[str]:
    return text.split(",") if text else []
