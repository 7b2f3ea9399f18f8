"""Turns a directory of format 1 into one of format 2.

`migrate` runs at each start, before the small files of the data directory are used. It must survive a crash at any
point.

Rule 1: Each step replaces or deletes one small file atomically, and the content of a file tells its format. So the next
start goes on where a migration was interrupted. The log and the tables are not touched.
Rule 2: The ring is replaced before the shared config, because converting it needs the old config. The steps before it
only add files that format 1 ignores. From the ring on, format 1 refuses the directory.
Rule 3: The file that names the format comes last. `node.startup` writes it, as for any directory that lacks it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

import msgspec

from respkv.cluster.state import NODE_FILE, RING_FILE, SHARED_CONFIG_FILE
from respkv.config import shared_config
from respkv.config.settings import Settings
from respkv.errors import DamageError, PeerProtocolError, StorageError
from respkv.node.membership.addresses import ADDRESSES_FILE, encode_addresses
from respkv.placement.decoding import decode_ring, format_of_file
from respkv.server.migration import format_1
from respkv.server.migration.format_1 import NO_CONFIG, OldConfig, OldRing
from respkv.storage.disk.directory import DataDirectory, state_path
from respkv.storage.disk.files import read_checked
from respkv.storage.small_files import COMPLETE_NAME

INHERITED_FILE = "inherited-settings"
"""Directives of this node that CONFIG SET made for all nodes in format 1. JSON: name -> [that value, the configured
value].

Each applies until its configured value changes.
"""

Log = Callable[[str, str], None]
"""Takes a level and a line."""


def awaits_migration(folder: Path) -> bool:
    """Return whether a directory still has the ring of format 1. Changes nothing."""
    try:
        return format_1.decode(read_checked(state_path(folder, RING_FILE)) or b"", OldRing) is not None
    except DamageError:
        return False


def migrate(directory: DataDirectory, settings: Settings, *, given: Collection[str], log: Log) -> None:
    """Call this at each start, before the small files are used. `given` names the directives of the configuration."""
    files = directory.small_files
    ring = format_1.decode(files.get(RING_FILE, b""), OldRing)
    old = format_1.decode(files[SHARED_CONFIG_FILE], OldConfig) if SHARED_CONFIG_FILE in files else NO_CONFIG
    if old is not None and (ring is not None or old is not NO_CONFIG):
        log("notice", f"migrating {directory.path} from format 1 to format 2")
        try:
            _convert(directory, ring, old, settings=settings, given=given)
        except StorageError as error:
            raise StorageError(
                f"the migration from format 1 goes on at the next start, and nothing is lost: {error}"
            ) from error
    # The start reports files that no release has written.
    with suppress(msgspec.DecodeError, PeerProtocolError):
        _doubt_ring_if_marked(directory)
    _apply_inherited(directory, settings, log)


def _convert(
    directory: DataDirectory, ring: OldRing | None, old: OldConfig, *, settings: Settings, given: Collection[str]
) -> None:
    """`ring` is None if it was converted before an interruption, or is damaged."""
    config = format_1.convert_config(old, settings, given=given)
    inherited = {
        name: (text, settings.show(name))
        for name, text in format_1.node_settings(old).items()
        if settings.show(name) != text
    }
    if inherited:
        directory.keep(INHERITED_FILE, msgspec.json.encode(inherited))
    if ring is not None:
        me = directory.small_files.get(NODE_FILE, b"").decode()
        if addresses := format_1.member_addresses(ring, settings.founders(), me=me):
            # Without them, a new node could not take the place of a member that never starts again.
            directory.keep(ADDRESSES_FILE, encode_addresses(addresses))
        may_lack_config = old is NO_CONFIG and (COMPLETE_NAME not in directory.small_files or bool(directory.losses))
        replication_factor = int(config.settings["replication-factor"])
        converted = format_1.convert_ring(
            ring, replication_factor=replication_factor, resize=old.resize, is_doubtful=may_lack_config
        )
        directory.keep(RING_FILE, converted.encoded)
    if old is not NO_CONFIG:
        directory.forget(format_1.RESIZED_FILE)
        directory.keep(SHARED_CONFIG_FILE, shared_config.encode(config))


def _doubt_ring_if_marked(directory: DataDirectory) -> None:
    """Let the others' ring win if this node is marked for rebuilding, because changes of N did not wait for it.

    A node that was away learns of its mark after the migration, and then starts again.
    """
    files = directory.small_files
    if not files.get(RING_FILE) or SHARED_CONFIG_FILE not in files:
        return
    ring = decode_ring(files[RING_FILE])
    if format_1.is_converted(ring) and shared_config.mark_of(
        shared_config.decode(files[SHARED_CONFIG_FILE]), files.get(NODE_FILE, b"").decode()
    ):
        doubtful = msgspec.structs.replace(ring, epoch=format_1.DOUBTFUL_EPOCH)
        directory.keep(RING_FILE, doubtful.marked(format_of_file(files[RING_FILE])))


def _apply_inherited(directory: DataDirectory, settings: Settings, log: Log) -> None:
    if INHERITED_FILE not in directory.small_files:
        return
    inherited = msgspec.json.decode(directory.small_files[INHERITED_FILE], type=dict[str, tuple[str, str]])
    applied = {name: text for name, (text, configured) in inherited.items() if settings.show(name) == configured}
    settings.update(applied)
    for name, text in applied.items():
        advice = f"To end that, configure another value, or delete state/{INHERITED_FILE}"
        log("notice", f"{name} is {text}, as CONFIG SET made it in format 1. {advice}")
    if not applied:
        directory.forget(INHERITED_FILE)
