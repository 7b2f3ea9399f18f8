"""Stores the objects of an archive in S3, with obstore, which is an extra.

`Bucket` reads, writes, lists and deletes the objects below one prefix. It is the counterpart of `storage`, which keeps
an archive in a directory.

Rule 1: Credentials come from the environment, and no error shows them.
Rule 2: Any answer may come from a proxy. obstore takes each 404 for a missing object, and a page of HTML for an empty
listing or a stored object. So an object counts as stored only if the answer has its MD5 or it can be read back, and as
missing or damaged only if a listing agrees.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Final

from obstore.exceptions import BaseError, NotFoundError
from obstore.store import S3Store

from respkv.backup.archive.layout import unseal
from respkv.backup.archive.storage import Listed, MissingError, Storage, StorageFullError, StorageUnreachableError
from respkv.errors import DamageError

if TYPE_CHECKING:
    from obstore import ObjectMeta
    from obstore.store import ClientConfig, RetryConfig

_RETRIES: Final[RetryConfig] = {"max_retries": 3, "retry_timeout": timedelta(seconds=10)}
_DELETIONS_MAX: Final = 1000
_PAGE_LEN: Final = 1000
_TEXT_LEN_MAX: Final = 300
_SECRET_NAME: Final = re.compile(r"AWS_.*(KEY|TOKEN|SECRET).*")
_URL: Final = re.compile(r"\S+://\S+")
_USER_IN_URL: Final = re.compile(r"(?<=://)[^/\s]*@")
_S3_ERROR: Final = re.compile(r"<Code>(.*?)</Code>\s*(?:<Message>(.*?)</Message>)?", re.DOTALL)
_NO_SUCH_KEY: Final = "<Code>NoSuchKey</Code>"
_FULL: Final = re.compile(r"quota|storage ?full|insufficient ?storage|cap.exceeded|no space left", re.IGNORECASE)
_WORD: Final = re.compile(r"[!-~]*")
_ENDPOINT: Final = re.compile(r"https?://[\w.:@%\[\]~+=-]+(/[\w./%~+=-]*)?", re.ASCII)
_REQUEST_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION")
_ROLE_VARIABLES: Final = (
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
)


class Bucket(Storage):
    """The objects below a prefix in a bucket."""

    def __init__(self, url: str) -> None:
        """`url` is s3://BUCKET/PREFIX."""
        name, _, prefix = url.removeprefix("s3://").partition("/")
        names = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
        endpoint = next(filter(None, map(os.environ.get, names)), "")
        _check_variables(endpoint=endpoint)
        _check_credentials(has_endpoint=bool(endpoint))
        client: ClientConfig = {
            "allow_http": endpoint.startswith("http://"),
            "connect_timeout": timedelta(seconds=5),
            "read_timeout": timedelta(seconds=30),
            "timeout": timedelta(minutes=5),
        }
        self._url = url
        with self._explained():
            self._store = S3Store(name, prefix=prefix.strip("/") or None, client_options=client, retry_config=_RETRIES)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            reason = _reason_in(str(error))
            kind = StorageFullError if _FULL.search(_URL.sub("", reason)) else StorageUnreachableError
            raise kind(f"cannot use {self._url}: {reason}") from None

    def _put(self, name: str, data: bytes) -> None:
        with self._explained():
            tag = self._store.put(name, data, use_multipart=False)["e_tag"] or ""
        # With encryption by KMS, the ETag is not the MD5, so the object has to be read back.
        if tag.strip('"') != hashlib.md5(data, usedforsecurity=False).hexdigest():
            with suppress(MissingError):
                if self._get(name) == data:
                    return
            raise StorageUnreachableError(f"cannot use {self._url}: it accepts an object, but does not return it")

    def _get(self, name: str) -> bytes:
        with self._explained():
            try:
                return bytes(self._store.get(name).bytes())
            except (FileNotFoundError, NotFoundError) as error:
                if _NO_SUCH_KEY not in str(error):
                    if "<Code>" in str(error):
                        raise
                    raise StorageUnreachableError(
                        f"cannot use {self._url}: it answers 404, but not as S3 does"
                    ) from None
        raise MissingError(name)

    def get(self, name: str) -> bytes:
        data = None
        try:
            data = self._get(name)
            return unseal(name, data)
        except DamageError:
            if self._listed_size(name) == (None if data is None else len(data)):
                raise
        raise StorageUnreachableError(f"cannot use {self._url}: an object that it returns differs from its listing")

    def _listed_size(self, name: str) -> int | None:
        with self._explained():
            for page in self._store.list(name.rpartition("/")[0], offset=name[:-1], chunk_size=1):
                for each in page:
                    if each["path"] >= name:
                        return each["size"] if each["path"] == name else None
        return None

    def names(self, folder: str, after: str = "") -> Iterator[Listed]:
        with self._explained():
            for page in self._store.list(folder, offset=f"{folder}/{after}" if after else None, chunk_size=_PAGE_LEN):
                yield from _directly_in(folder, page)

    def objects(self, folder: str, *, after: str = "") -> list[Listed]:
        if after:
            return super().objects(folder, after=after)
        with self._explained():
            return sorted(_directly_in(folder, self._store.list_with_delimiter(folder)["objects"]))

    def folders(self, folder: str) -> list[str]:
        with self._explained():
            found = self._store.list_with_delimiter(folder or None)["common_prefixes"]
        return sorted(each.rstrip("/").rpartition("/")[2] for each in found)

    def delete(self, names: Sequence[str]) -> None:
        for start in range(0, len(names), _DELETIONS_MAX):
            with self._explained(), suppress(FileNotFoundError, NotFoundError):
                self._store.delete(list(names[start : start + _DELETIONS_MAX]))


def _directly_in(folder: str, page: Sequence[ObjectMeta]) -> Iterator[Listed]:
    for each in page:
        if "/" not in (name := each["path"].removeprefix(f"{folder}/")):
            yield Listed(name, each["size"], each["last_modified"].timestamp())


def _check_variables(*, endpoint: str) -> None:
    """Refuse values of the AWS variables that would make obstore panic.

    A secret that was read from a file often ends with a line break.
    """
    for name in _REQUEST_VARIABLES:
        if not _WORD.fullmatch(os.environ.get(name, "")):
            raise StorageUnreachableError(f"{name} has a space, a line break or a character that is not ASCII")
    if endpoint and not _ENDPOINT.fullmatch(endpoint):
        raise StorageUnreachableError("AWS_ENDPOINT_URL has to be http://HOST[:PORT] or https://HOST[:PORT]")


def _check_credentials(*, has_endpoint: bool) -> None:
    """Require credentials where obstore must not fall back on the metadata service of EC2.

    Without credentials obstore asks that service, which is only right for Amazon's own S3.
    """
    if any(map(os.environ.get, ("AWS_ACCESS_KEY_ID", "AWS_SKIP_SIGNATURE", *_ROLE_VARIABLES))):
        return
    is_disabled = os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower()
    if is_disabled == "true" or (has_endpoint and is_disabled != "false"):
        raise StorageUnreachableError("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment")


def _reason_in(text: str) -> str:
    """Return the reason in an error of obstore as one short line, without secrets.

    obstore adds a dump of the error, and S3 repeats the id of an access key that it refuses.
    """
    answer = _S3_ERROR.search(text)
    reason = ": ".join(filter(None, answer.groups())) if answer else text.strip().partition("\n")[0]
    for name, value in os.environ.items():
        if value and _SECRET_NAME.fullmatch(name):
            reason = reason.replace(value, "(hidden)")
    # Remove the object's name and the time waited. They differ on each try, and the same problem should be logged only
    # once.
    reason = re.sub(r"(://[^/\s]+)/\S*|( in [\d.]+\S*s\b)", lambda found: found[1] or "", _USER_IN_URL.sub("", reason))
    return " ".join(reason.split())[:_TEXT_LEN_MAX]
