"""A bucket in memory on loopback, which can be full, and whose answers a proxy can replace."""

from __future__ import annotations

import hashlib
import re
import threading
import time
from contextlib import contextmanager
from datetime import UTC, datetime
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

URL = "s3://backups/shop"
PAGE_LEN = 1000
HTML = b"<html><head><title>Welcome</title></head><body><p>Please wait</p></body></html>"


def error(code):
    return f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode()


REPLACEMENTS = {
    "foreign 404": (404, HTML),
    "empty 404": (404, b""),
    "no such key": (404, error("NoSuchKey")),
    "no such bucket": (404, error("NoSuchBucket")),
    "403": (403, error("AccessDenied")),
    "503": (503, HTML),
    "html": (200, HTML),
    "empty": (200, b""),
}
"""Answers that a proxy gives without asking the storage."""
DISTORTIONS = ("answer lost", "short", "stale")
"""The storage is asked. A short listing lacks its end, and a stale one also has deleted objects."""
LIES = (*REPLACEMENTS, *DISTORTIONS)


class FakeS3(ThreadingHTTPServer):
    """`lie` gets GET, PUT, LIST or DELETE, and returns one of LIES or None."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Request)
        self.objects, self.former = {}, {}
        """(content, time) by name. `former` has what was replaced or deleted."""
        self.quota_bytes = None
        self.has_md5 = True
        self.lie = lambda _: None
        self.clock = lambda: time.time_ns() / 1e9
        self.lock = threading.Lock()
        self.environment = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}",
            "AWS_ACCESS_KEY_ID": "made-up",
            "AWS_SECRET_ACCESS_KEY": "made-up-too",
            "NO_PROXY": "127.0.0.1",
        }

    def size_bytes(self):
        return sum(len(content) for content, _ in list(self.objects.values()))

    def handle_error(self, *_):
        """A client that is killed resets its connection."""

    def put(self, name, content):
        if self.quota_bytes is not None and self.size_bytes() + len(content) > self.quota_bytes:
            return 403, error("QuotaExceeded")
        self.delete([name])
        self.objects[name] = content, self.clock()
        return 200, b""

    def delete(self, names):
        self.former |= {name: self.objects.pop(name) for name in names if name in self.objects}
        deleted = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
        return 200, f"<DeleteResult>{deleted}</DeleteResult>".encode()

    def get(self, name, lie):
        found = (self.objects | self.former if lie == "stale" else self.objects).get(name)
        if found is None:
            return 404, error("NoSuchKey")
        return 200, found[0][: len(found[0]) // 2 if lie == "short" else None]

    def listing(self, query, lie):
        prefix, after = query.get("prefix", ""), query.get("continuation-token") or query.get("start-after", "")
        entries = {}
        for name, (content, modified) in (self.objects | self.former if lie == "stale" else self.objects).items():
            folder, slash, _ = name.removeprefix(prefix).partition("/")
            if not name.startswith(prefix) or name <= after:
                continue
            if slash and "delimiter" in query:
                entries[f"{prefix}{folder}/"] = f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
            else:
                at = datetime.fromtimestamp(modified, UTC).isoformat(timespec="milliseconds")
                fields = f"<Key>{name}</Key><Size>{len(content)}</Size><LastModified>{at}</LastModified>"
                entries[name] = f"<Contents>{fields}</Contents>"
        page = sorted(entries)[: len(entries) // 2 if lie == "short" else PAGE_LEN]
        text = "".join(sorted((entries[name] for name in page), key=lambda entry: entry.startswith("<Common")))
        if len(entries) > PAGE_LEN and lie != "short":
            text += f"<NextContinuationToken>{page[-1]}</NextContinuationToken>"
        return 200, f"<ListBucketResult>{text}</ListBucketResult>".encode()


class _Request(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        """Log nothing."""

    def _serve(self):
        s3, url = self.server, urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        name = unquote(url.path).removeprefix("/backups").lstrip("/")
        kind = {"POST": "DELETE", "GET": "GET" if name else "LIST"}.get(self.command, self.command)
        with s3.lock:
            lie, tag = s3.lie(kind), "0"
            if lie in REPLACEMENTS:
                status, reply = REPLACEMENTS[lie]
            elif kind == "PUT":
                status, reply = s3.put(name, body)
                tag = hashlib.md5(body, usedforsecurity=False).hexdigest() if s3.has_md5 else tag
            elif kind == "GET":
                status, reply = s3.get(name, lie)
            elif kind == "LIST":
                status, reply = s3.listing(dict(parse_qsl(url.query)), lie)
            else:
                status, reply = s3.delete([name] if name else re.findall("<Key>(.*?)</Key>", body.decode()))
        if lie == "answer lost":
            status, reply = 504, HTML
        self.send_response(status)
        for header in (
            ("Content-Length", len(reply)),
            ("ETag", f'"{tag}"'),
            ("Last-Modified", formatdate(usegmt=True)),
        ):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(reply)

    do_GET = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815 - http.server asks for these names


@contextmanager
def running_fake_s3(monkeypatch):
    with FakeS3() as s3:
        for each in s3.environment.items():
            monkeypatch.setenv(*each)
        threading.Thread(target=s3.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield s3
        finally:
            s3.shutdown()
