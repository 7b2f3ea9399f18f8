"""Small directories that earlier releases have written, for checkouts without the git history.

Each archive in `directories` holds the nodes of a cluster that was killed, and what `contents.fill` returned.
To make them again: python -m tests.upgrades.stored
"""

from __future__ import annotations

import io
import tarfile
import tempfile
from pathlib import Path

import msgspec

from tests.upgrades import contents
from tests.upgrades.releases import FORMAT_1, FORMAT_2, unpack
from tools.cluster.harness import running_cluster

NODES_COUNT = 4
EXPECTED_NAME = "expected.msgpack"
# The notes of RocksDB about the machine, and the ports and the archive's path that the nodes had.
LEFT_OUT = ("tables/LOG*", "tables/OPTIONS-*", "state/addresses", "holds/*", "holds/*/*")


def archive_of(commit):
    return Path(__file__).parent / "directories" / f"{commit}.tar.xz"


def extract(commit, folder):
    """Put the directories n1, n2, ... into a folder, and return what they must hold."""
    return extract_from(archive_of(commit), folder)


def extract_from(packed, folder):
    with tarfile.open(packed) as archive:
        for member in archive:
            path = folder / member.name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(archive.extractfile(member).read())
    return msgspec.msgpack.decode((folder / EXPECTED_NAME).read_bytes())


def make(commit, folder):
    (folder / "release").mkdir()
    command = unpack(commit, folder / "release")
    data = folder / "data"
    with running_cluster(data, count=NODES_COUNT, directives=contents.DIRECTIVES, start=False) as cluster:
        for node in cluster.nodes:
            node.entry = [*command, "server"]
        cluster.start()
        expected = contents.fill(cluster, has_collections=commit != FORMAT_1)
    pack(data, archive_of(commit), expected, "n?/**/*")


def pack(data, packed, expected, *patterns):
    """Write some files of a folder, and what they must hold, for `extract_from`."""
    (data / EXPECTED_NAME).write_bytes(msgspec.msgpack.encode(expected))
    found = sorted(path for pattern in patterns for path in data.glob(pattern))
    paths = [path for path in found if path.is_file() and not any(map(path.match, LEFT_OUT))]
    with tarfile.open(packed, "w:xz") as archive:
        for path in [*paths, data / EXPECTED_NAME]:
            member = tarfile.TarInfo(str(path.relative_to(data)))
            member.size = path.stat().st_size
            archive.addfile(member, io.BytesIO(path.read_bytes()))


if __name__ == "__main__":
    for each in (FORMAT_1, FORMAT_2):
        with tempfile.TemporaryDirectory() as temporary:
            make(each, Path(temporary))
