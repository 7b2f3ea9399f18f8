"""The URL of an archive: a folder, or s3://BUCKET/PREFIX."""

from __future__ import annotations

import re
from pathlib import Path

_BUCKET = re.compile(r"s3://[A-Za-z0-9][\w.-]*(/[\w.=+-]+)*/?")
_SCHEME = re.compile(r"[A-Za-z][\w+.-]*:/")


def is_bucket(url: str) -> bool:
    return url.startswith("s3://")


def folder_in(url: str) -> str:
    return url.removeprefix("file://")


def absolute_url(url: str) -> str:
    return str(Path(url).absolute()) if url and not _SCHEME.match(url) else url


def url_problem(url: str) -> str:
    """Return what is wrong with a URL, or an empty string. The text omits the URL, which may contain a password."""
    if not url.isprintable():
        return "the URL of an archive has no control characters"
    if is_bucket(url) and not _BUCKET.fullmatch(url):
        return (
            "the URL of an archive in S3 is s3://BUCKET/PREFIX, and nothing else. The endpoint and the credentials "
            "come from AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    if _SCHEME.match(url) and not url.startswith(("s3://", "file:///")):
        return "an archive is in a folder, or at s3://BUCKET/PREFIX. For another endpoint, set AWS_ENDPOINT_URL"
    return ""
