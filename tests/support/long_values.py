"""RDB files with one long key of each type, and the peak memory of the processes that work on them."""

from __future__ import annotations

import random
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from xxhash import xxh3_64_intdigest

from respkv.datatypes.dumps import long_elements
from respkv.datatypes.kinds.hashes import HASH_KIND
from respkv.datatypes.kinds.lists import LIST_KIND
from respkv.datatypes.kinds.sets import SET_KIND
from respkv.datatypes.kinds.sorted_sets import SORTED_SET_KIND
from respkv.datatypes.kinds.streams import STREAM_KIND
from respkv.datatypes.kinds.strings import dump_string
from respkv.datatypes.rdb import files
from respkv.datatypes.rdb.filters import packed_filter
from respkv.datatypes.rdb.streams import GroupStart, cells_of_group, last_cells
from respkv.datatypes.types.consumer_groups import Consumer, Pending
from respkv.datatypes.types.entry_ids import NO_ID, pack_id
from respkv.datatypes.types.filter_layers import DEFAULT_LAYER
from respkv.datatypes.types.streams import StreamState
from respkv.resp.writer import bulks
from tests.support.snapshots import children_of

NAMES = ("list", "set", "zset", "hash", "stream", "bitmap", "filter")
LATE_MS = 4_000_000_000_000


def body_of(name, *, size_bytes, element_bytes):
    """Return a payload without its footer. Half of a hash has deadlines, and half of a stream is pending."""
    rng = random.Random(1)
    words = enumerate(rng.randbytes(element_bytes) for _ in range(size_bytes // element_bytes))
    makers = {
        "list": lambda: LIST_KIND.pieces.dump((word,) for _, word in words),
        "set": lambda: SET_KIND.pieces.dump((word,) for _, word in words),
        "zset": lambda: SORTED_SET_KIND.pieces.dump((word, b"%d" % number) for number, word in words),
        "hash": lambda: HASH_KIND.pieces.dump((b"%d" % at, word, b"%d" % LATE_MS)[: 2 + at % 2] for at, word in words),
        "stream": lambda: _stream([(pack_id(number + 1, 0), bulks([b"job", word])) for number, word in words]),
        "bitmap": lambda: dump_string(rng.randbytes(size_bytes)),
        "filter": lambda: _filter(rng.randbytes(size_bytes)),
    }
    return makers[name]()


def _stream(entries):
    delivered = [entry_id for entry_id, _ in entries[: len(entries) // 2]]
    members = [Consumer(b"%d" % number, 5, 5) for number in range(3)]
    members += [Pending(entry_id, b"%d" % (number % 3), 5, 1) for number, entry_id in enumerate(delivered)]
    start = GroupStart(b"workers", delivered[-1], len(delivered))
    last = last_cells(StreamState(entries[-1][0], NO_ID, 0), [start], entries_count=len(entries))
    return STREAM_KIND.dump_cells([*entries, *cells_of_group(b"workers", iter(members)), *last])


def _filter(bits):
    layer = DEFAULT_LAYER._replace(bits=8 * len(bits))
    return b"".join(packed_filter({layer: 7}, [[bits]]))


def write_file(path, bodies):
    """Write keys with these names and payloads. Strings are marked as bitmaps."""
    records = (
        (b"" if body[0] else files.packed_bitmap_mark()) + files.packed_body(name.encode(), LATE_MS, body)
        for name, body in bodies
    )
    with path.open("wb") as file:
        file.writelines(files.packed_file(records))


def digests_in(path):
    """Return the expiry and a hash of the elements of each key. Only for a list does their order count."""
    found = {}
    for entry in files.File(path.read_bytes(), whole_bytes_max=0).records():
        elements = long_elements(entry.value)
        is_list = elements.kind is LIST_KIND
        hashes = (xxh3_64_intdigest(b" ".join(each), at * is_list) for at, each in enumerate(elements))
        found[entry.key] = entry.expire_at_ms, entry.is_bitmap, sum(hashes)
    return found


def peak_of(pid):
    """Return the most resident memory that a process has had in MB, or 0 if it has ended."""
    with suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10
    return 0


def peaks_during(*arguments, nodes=()):
    """Run the command line. Returns its peak of memory, and the highest one among the children of some nodes."""
    tool_peak = children_peak = 0
    with subprocess.Popen([sys.executable, "-m", "respkv", *map(str, arguments)]) as tool:
        while tool.returncode is None:
            tool_peak = max(tool_peak, peak_of(tool.pid))
            for child in [child for node in nodes for child in children_of(node)]:
                # Before its `exec`, a child shows the memory of its node.
                with suppress(OSError):
                    if Path(f"/proc/{child}/cmdline").read_bytes().startswith(b"respkv share"):
                        children_peak = max(children_peak, peak_of(child))
            with suppress(subprocess.TimeoutExpired):
                tool.wait(0.02)
    assert tool.returncode == 0
    return tool_peak, children_peak
