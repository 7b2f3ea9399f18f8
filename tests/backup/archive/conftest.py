from __future__ import annotations

import pytest

from tests.backup.archive.nodes import disks


@pytest.fixture
def three(tmp_path):
    found = disks(tmp_path, 3)
    yield found
    for each in found:
        each.log.close()


@pytest.fixture
def disk(tmp_path):
    (found,) = disks(tmp_path, 1)
    yield found
    found.log.close()
