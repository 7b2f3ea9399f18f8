"""The interface of a storage for the objects of an archive, and its implementation for a folder."""

from __future__ import annotations

import errno
import os
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from respkv.backup.archive.layout import BASE, LOG, seal, unseal
from respkv.errors import DamageError, RespkvError
from respkv.storage.disk.files import free_disk_bytes, make_directory, replace_file


class StorageUnreachableError(RespkvError):
    """The storage does not answer, or refuses a request. The message contains no credentials."""


class StorageFullError(StorageUnreachableError):
    """The storage says that it has no room for an object."""


class MissingError(DamageError):
    """An object does not exist."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} is missing")


class Listed(NamedTuple):
    """An object in a folder."""

    name: str
    """Without the folder."""
    size_bytes: int
    modified_s: float
    """By the clock of the storage."""


class Storage(ABC):
    """Objects with names like paths. All methods raise StorageAwayError, and any thread may call them."""

    def put(self, name: str, content: bytes) -> None:
        """Store an object durably, and in one step."""
        self._put(name, seal(name, content))

    def get(self, name: str) -> bytes:
        """Raises DamageError if the object is missing, damaged or foreign."""
        return unseal(name, self._get(name))

    def get_newest(self, name: str) -> bytes:
        """Like `get`, but refuse an outdated version from a cache, which is noticed by its size in the listing.

        Use it only for an object that is no longer being replaced.
        """
        folder, _, own = name.rpartition("/")
        data = self._get(name)
        if (own, len(data)) not in {listed[:2] for listed in self.objects(folder)}:
            raise StorageUnreachableError("the storage returns an object that differs from its listing")
        return unseal(name, data)

    @abstractmethod
    def _put(self, name: str, data: bytes) -> None: ...

    @abstractmethod
    def _get(self, name: str) -> bytes: ...

    @abstractmethod
    def names(self, folder: str, after: str = "") -> Iterator[Listed]:
        """Yield the objects that are directly in a folder and sort after `after`, in any order.

        Only one page of the listing is in memory. A bucket also lists all subfolders to do this, so use `objects` for a
        folder that has subfolders.
        """

    def objects(self, folder: str, *, after: str = "") -> list[Listed]:
        """Return the objects that `names` yields, as a sorted list. Use this for folders with few objects."""
        return sorted(self.names(folder, after))

    @abstractmethod
    def folders(self, folder: str) -> list[str]:
        """Return the names of the folders in a folder, sorted. The top one is the empty string."""

    @abstractmethod
    def delete(self, names: Sequence[str]) -> None:
        """Delete objects, if they exist."""

    def make_root(self) -> None:  # noqa: B027 - a bucket has no folders
        """Make the top folder, unless it exists."""

    def begin_chain(self, chain: str) -> None:  # noqa: B027 - a bucket has no folders
        """Make the folders of a chain."""

    def end_chain(self, chain: str) -> None:  # noqa: B027 - a bucket has no folders
        """Remove the folders of a chain whose objects were deleted."""


class Folder(Storage):
    """A folder on this machine, or one that is mounted from another.

    Only `make_root` and `begin_chain` make folders, and only on the mount of the last chain. So if a mount disappears,
    the archive is not silently continued on the disk below the mount point.
    """

    def __init__(
        self, root: Path, *, free_bytes_min: Callable[[Path], int] = lambda _: 0, mount_file: Path | None = None
    ) -> None:
        """`free_bytes_min` says how much space has to stay free in a folder, which may share its disk with a node.

        A node remembers the mount point of the folder in `mount_file`.
        """
        self._root = root
        self._mount_file = mount_file
        self._free_bytes_min = free_bytes_min

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except StorageUnreachableError:
            raise
        except FileNotFoundError as error:
            raise StorageUnreachableError(f"{Path(error.filename).parent} does not exist") from None
        except (OSError, RespkvError) as error:
            is_full = getattr(error.__cause__ or error, "errno", None) in {errno.ENOSPC, errno.EDQUOT}
            kind = StorageFullError if is_full else StorageUnreachableError
            raise kind(f"cannot use {self._root}: {getattr(error, 'strerror', None) or error}") from None

    def _check_root(self) -> None:
        if not self._root.is_dir():
            raise StorageUnreachableError(f"{self._root} is no folder")

    def _check_mount(self) -> None:
        if self._mount_file is None:
            return
        root = mount = ""
        with self._explained(), suppress(FileNotFoundError):
            root, _, mount = os.fsdecode(self._mount_file.read_bytes()).partition("\n")
        if root == str(self._root) and not Path(mount).is_mount():
            raise StorageUnreachableError(
                f"{mount} is not mounted. If the archive has moved, delete {self._mount_file}"
            )

    def _remember_mount(self) -> None:
        if self._mount_file is not None:
            folder = self._root.resolve()
            mount = next(path for path in (folder, *folder.parents) if path.is_mount())
            replace_file(self._mount_file, os.fsencode(f"{self._root}\n{mount}"))

    def _put(self, name: str, data: bytes) -> None:
        self._check_root()
        with self._explained():
            is_full = free_disk_bytes(self._root) - len(data) < self._free_bytes_min(self._root)
            # Replacing an object is allowed on a full disk: old objects are deleted only after the index is replaced.
            if not is_full or (self._root / name).exists():
                replace_file(self._root / name, data)
                return
        raise StorageFullError(f"the disk of {self._root} is nearly full")

    def _get(self, name: str) -> bytes:
        with self._explained(), suppress(FileNotFoundError):
            return (self._root / name).read_bytes()
        self._check_mount()
        self._check_root()
        raise MissingError(name)

    def _entries(self, folder: str) -> Iterator[os.DirEntry[str]]:
        """Yield the entries of a folder, without unfinished files and the hidden ones of file managers and NFS."""
        self._check_root()
        with self._explained(), suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            yield from (each for each in entries if not each.name.startswith(".") and not each.name.endswith(".tmp"))
            return
        self._check_mount()

    def names(self, folder: str, after: str = "") -> Iterator[Listed]:
        with self._explained():
            for entry in self._entries(folder):
                if entry.name > after and not entry.is_dir():
                    try:
                        status = entry.stat()
                    except FileNotFoundError:
                        continue
                    yield Listed(entry.name, status.st_size, status.st_mtime)

    def folders(self, folder: str) -> list[str]:
        return sorted(entry.name for entry in self._entries(folder) if entry.is_dir())

    def delete(self, names: Sequence[str]) -> None:
        with self._explained():
            for name in names:
                (self._root / name).unlink(missing_ok=True)

    def make_root(self) -> None:
        self._check_mount()
        with self._explained():
            make_directory(self._root)

    def begin_chain(self, chain: str) -> None:
        path = self._root / chain
        self.make_root()
        with self._explained():
            # Each level is made separately, so that none of them is readable by other users of the machine.
            for folder in (path.parents[1], path.parent, path, path / LOG, path / BASE):
                make_directory(folder)
            self._remember_mount()

    def end_chain(self, chain: str) -> None:
        shutil.rmtree(self._root / chain, ignore_errors=True)
        with suppress(OSError):
            (self._root / chain).parent.rmdir()
