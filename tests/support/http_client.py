"""Sends HTTP requests to `respkv console`."""

from __future__ import annotations

import contextlib
import json
from http.client import HTTPConnection


def request(place: str, path: str, body: object = None, **headers: str) -> tuple[int, str]:
    """Return the status and the text of an answer. Underscores in the names of headers stand for hyphens."""
    with contextlib.closing(HTTPConnection(place, timeout=20)) as connection:
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, data, {name.replace("_", "-"): value for name, value in headers.items()})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
