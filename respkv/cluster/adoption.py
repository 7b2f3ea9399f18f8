"""Turns copied or restored data directories into a cluster of their own, for `respkv adopt`. Pure.

A node cannot tell a restore from a loss of data, or a test copy from a moved directory. The operator can, and says so
by giving the directories a new cluster id. The handshake then refuses all nodes with the former id, and the archive
uses a new folder.

Rule 1: the new id depends only on the token and on the lineage of the id (see `ids`), which never changes. So
directories on different machines get the same id, also if some of them were adopted with another token by mistake.
Rule 2: the ring is written last. Until then, the directory is an ordinary copy in its former cluster.
Rule 3: an adopted directory counts as a copy, because snapshots of several nodes are never of quite the same moment.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from respkv.cluster.state import NODE_FILE, RING_FILE, VOTES_FILE
from respkv.errors import RefusedError
from respkv.ids import CLUSTER_BYTES, LINEAGE_BYTES, lineage_of
from respkv.placement.decoding import decode_ring, format_of_file
from respkv.storage.small_files import COPIED_NAME, COPY, IDENTITY_NAME

ADOPTED_FILE: Final = "adopted"
FILES_READ: Final = (RING_FILE, NODE_FILE, COPIED_NAME, IDENTITY_NAME, ADOPTED_FILE)
"""The small files that a `Candidate` needs."""


class _Adopted(msgspec.Struct, frozen=True):
    """The content of `ADOPTED_FILE`, as JSON."""

    token: str
    former_cluster: bytes
    identity: bytes
    """The small file `identity` at that time. Each start of the node replaces that file."""


def adopted_id(cluster: bytes, token: str) -> bytes:
    lineage = lineage_of(cluster)
    return hashlib.sha256(lineage + token.encode()).digest()[: CLUSTER_BYTES - LINEAGE_BYTES] + lineage


class Candidate:
    """The directory of a stopped node."""

    def __init__(self, name: str, files: Mapping[str, bytes]) -> None:
        """`name` is for messages. Raises RefusedError if the small files are not those of a member."""
        self.name = name
        self._files = files
        try:
            ring = decode_ring(files[RING_FILE]) if files.get(RING_FILE) else None
            adopted = msgspec.json.decode(files[ADOPTED_FILE], type=_Adopted) if ADOPTED_FILE in files else None
        except msgspec.DecodeError as error:
            raise RefusedError(f"another version of respkv has written {name} ({error})") from None
        if ring is None or not ring.epoch:
            raise RefusedError(f"{name} belongs to no cluster: its node has left one, or has never joined one")
        if NODE_FILE not in files:
            raise RefusedError(f"{name} is incomplete: it lacks state/{NODE_FILE}")
        self.ring = ring
        self.node = files[NODE_FILE].decode()
        self.token = adopted.token if adopted and adopted_id(ring.cluster, adopted.token) == ring.cluster else ""
        """The token that gave the directory its cluster id, if that is known."""
        self.last_run_in = ring.cluster
        """The id of the cluster in which the node has last run."""
        if adopted and adopted.identity == files.get(IDENTITY_NAME, b""):
            self.last_run_in = adopted.former_cluster

    def has_run_with(self, token: str) -> bool:
        """Return whether the node has run in the cluster that this token makes."""
        return self.last_run_in == self.ring.cluster == adopted_id(self.ring.cluster, token)

    def changes(self, token: str) -> list[tuple[str, bytes | None]]:
        """Return the small files to write, in this order. None deletes a file."""
        cluster = adopted_id(self.ring.cluster, token)
        if cluster == self.ring.cluster:
            return []
        adopted = _Adopted(token, self.last_run_in, self._files.get(IDENTITY_NAME, b""))
        ring = msgspec.structs.replace(self.ring, cluster=cluster)
        return [
            (ADOPTED_FILE, msgspec.json.encode(adopted)),
            # An accepted ring in the votes has the former id.
            (VOTES_FILE, None),
            (COPIED_NAME, self._files.get(COPIED_NAME) or COPY),
            (RING_FILE, ring.marked(format_of_file(self._files[RING_FILE]))),
        ]


def check_together(candidates: Sequence[Candidate], token: str) -> None:
    """Raise RefusedError unless these directories can become one new cluster with this token."""
    by_node: dict[str, Candidate] = {}
    for each in candidates:
        if (first := by_node.setdefault(each.node, each)) is not each:
            raise RefusedError(
                f"{first.name} and {each.name} are copies of the same node, {each.node[:8]}. A cluster can use only "
                "one of them. For two test copies, run the command once for each, with different tokens"
            )
    waiting = [each for each in candidates if not each.has_run_with(token)]
    if not waiting:
        raise RefusedError(
            f"{candidates[0].name} has already run in the cluster that the token {token} makes. "
            "For a new restore or test copy, use a new token. Otherwise there is nothing to do"
        )
    is_one_lineage = len({lineage_of(each.ring.cluster) for each in candidates}) == 1
    if not is_one_lineage or len({each.last_run_in for each in waiting}) > 1:
        lines = [
            f"  {each.name}: cluster {each.ring.cluster.hex()}{each.token and f', adopted with --token {each.token}'}"
            for each in candidates
        ]
        advice = "Name only those of one cluster"
        if is_one_lineage:
            advice += ". To add a directory to a cluster that was adopted before, use the token of that cluster"
        raise RefusedError("\n".join(["the directories belong to different clusters:", *lines, advice]))


def missing_members(candidates: Sequence[Candidate]) -> list[str]:
    """Return the active members of the newest ring that have no directory among these."""
    newest = max((each.ring for each in candidates), key=lambda ring: ring.epoch)
    return sorted(newest.active - {each.node for each in candidates})
