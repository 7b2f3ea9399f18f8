"""The earlier releases as a fixture."""

from __future__ import annotations

from functools import cache

import pytest

from tests.upgrades.releases import has_commit, unpack


@pytest.fixture(scope="session")
def release(tmp_path_factory):
    """Return the command that is `respkv` of a commit: `node.entry = [*release(FORMAT_2), "server"]`."""

    @cache
    def command_of(commit):
        if not has_commit(commit):
            pytest.skip(f"the git history lacks commit {commit}, so only its stored directories are tested")
        return unpack(commit, tmp_path_factory.mktemp(commit))

    return command_of
