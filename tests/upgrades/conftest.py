"""The earlier releases as a fixture."""

from __future__ import annotations

from functools import cache

import pytest

from tests.upgrades.releases import has_commit, unpack


@pytest.fixture(scope="session")
def release(tmp_path_factory, worker_id):
    """Return the command that is `respkv` of a commit: `node.entry = [*release(FORMAT_2), "server"]`."""
    # All workers use the same files, so that Python compiles each release to bytecode only once.
    own = tmp_path_factory.getbasetemp()
    shared = own if worker_id == "master" else own.parent

    @cache
    def command_of(commit):
        if not has_commit(commit):
            pytest.skip(f"the git history lacks commit {commit}, so only its stored directories are tested")
        return unpack(commit, shared / commit)

    return command_of
