"""The nodes that the libraries connect to. `REDIS_URLS`, separated by blanks, names other servers to compare with."""

from __future__ import annotations

import os

import pytest

from tools.cluster.harness import HOST

os.environ["RQ_KEY_PREFIX"] = "{rq}"  # Must be set before a test imports rq. Workers inherit it.


@pytest.fixture
def urls(request: pytest.FixtureRequest) -> list[str]:
    """The address of every node."""
    if named := os.environ.get("REDIS_URLS"):
        return named.split()
    return [f"redis://{HOST}:{node.port}" for node in request.getfixturevalue("cluster").nodes]


@pytest.fixture
def url(urls: list[str]) -> str:
    """The address of one node."""
    return urls[0]
