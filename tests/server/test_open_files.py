"""The tables get more open files under a high limit, but none that `maxclients` needs."""

from __future__ import annotations

import resource

import pytest

from respkv.config.settings import Settings
from respkv.server.open_files import clients_allowed, connection_limits, table_files_max


@pytest.mark.parametrize(
    ("limit", "maxclients", "table_files", "clients"),
    [
        (1024, 10_000, 256, 512),
        (10_240, 10_000, 512, 9216),
        (65_536, 10_000, 16_384, 64_512),
        (65_536, 60_000, 5024, 64_512),
        (65_536, 100_000, 512, 64_512),
    ],
)
def test_clients_come_before_the_tables(
    monkeypatch: pytest.MonkeyPatch, limit: int, maxclients: int, table_files: int, clients: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    settings = Settings()
    settings.maxclients = maxclients
    assert (table_files_max(settings), clients_allowed(settings)) == (table_files, clients)


@pytest.mark.parametrize(
    ("limit", "total", "clients"),
    [(256, 144, 136), (1024, 640, 576), (2048, 1280, 1152), (10_240, 9472, 9344), (65_536, 48_896, 48_768)],
)
def test_connections_get_what_the_files_leave_and_that_is_enough_for_maxclients(
    monkeypatch: pytest.MonkeyPatch, limit: int, total: int, clients: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    settings = Settings()
    settings.maxclients = min(settings.maxclients, clients_allowed(settings))
    assert connection_limits(settings) == (total, clients)
    assert settings.maxclients < clients
