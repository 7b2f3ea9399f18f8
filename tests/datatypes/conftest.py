"""Fixtures for the tests of collections."""

from __future__ import annotations

import pytest

from respkv.datatypes.elements import sections


@pytest.fixture
def small_sections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sections, "CELLS_MAX", 4)
