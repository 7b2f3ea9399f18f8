"""Opens the storage that a URL names."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from respkv.backup.archive.storage import Folder, Storage, StorageUnreachableError
from respkv.config.archive_url import folder_in, is_bucket, url_problem


def open_storage(
    url: str, *, free_bytes_min: Callable[[Path], int] = lambda _: 0, mount_file: Path | None = None
) -> Storage:
    """Raises StorageAwayError, and ModuleNotFoundError without obstore. The options are for a `Folder`."""
    if problem := url_problem(url):
        raise StorageUnreachableError(problem)
    if not is_bucket(url):
        return Folder(Path(folder_in(url)).absolute(), free_bytes_min=free_bytes_min, mount_file=mount_file)
    from respkv.backup.archive.bucket import Bucket  # noqa: PLC0415 - obstore is optional

    return Bucket(url)
