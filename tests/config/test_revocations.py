"""Revoked passwords and baselines in the shared config: merging, and limits."""

from __future__ import annotations

import pytest

from respkv.config import baseline, shared_config
from respkv.config.revocations import BY_COMMAND, COUNT_MAX, Revocations
from respkv.config.settings import Settings

FIRST = shared_config.founding_config(Settings(), {})


def changed(config, *, removed=(), valid=(), in_file=(), stamp):
    revoked = Revocations(config.settings)
    revoked.note("app", removed=removed, valid=valid, in_file=in_file, way=BY_COMMAND, stamp=stamp)
    return shared_config.with_revocations(config, revoked)


def forbidden(config, *logins):
    revoked = Revocations(config.settings)
    return [login for login in logins if revoked.forbids("app", login)]


def test_both_sides_of_a_network_partition_keep_their_revocations():
    common = changed(FIRST, removed=[b"a"], stamp=1)
    left, right = changed(common, removed=[b"b"], valid=[b"a"], stamp=2), changed(common, removed=[b"c"], stamp=3)
    merged = shared_config.merge(left, right)
    assert forbidden(merged, b"a", b"b", b"c") == [b"b", b"c"]
    assert merged == shared_config.merge(right, left) == shared_config.merge(merged, left)


def test_a_password_from_a_file_outlasts_any_number_of_others():
    config = changed(FIRST, removed=[b"in a file", b"other"], in_file=[b"in a file"], stamp=1)
    config = changed(config, removed=[b"%d" % number for number in range(COUNT_MAX - 1)], stamp=2)
    assert forbidden(config, b"in a file", b"other", b"0") == [b"in a file", b"0"]


@pytest.mark.slow
def test_baselines_and_revocations_leave_the_users_their_room():
    lines = {f"user {number:040}": b"on" for number in range(3000)}
    config = baseline.first(FIRST, lines)
    for value in range(baseline.HISTORY_MAX + 1):
        config = baseline.moved(config, dict.fromkeys(lines, b"%d" % value))
    config = changed(config, removed=[b"%d" % number for number in range(COUNT_MAX)], stamp=1 << 62)
    config = shared_config.with_users(config, {"large": bytes(shared_config.ENCODED_BYTES_MAX // 2 - 100)}, 1)
    assert 0 < len(baseline.lines_in(config)) < len(lines)
    assert forbidden(shared_config.decode(shared_config.encode(config)), b"0")
