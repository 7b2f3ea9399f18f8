"""Freed memory goes back to the system. Each test needs a new process, because free space in a heap would hide it."""

import platform
import subprocess
import sys

import pytest

from tools.cluster.harness import ROOT

PROGRAM = """
import os
from tools.soaking.usage import process_use
{setup}
before = process_use(os.getpid()).allocated_bytes
for _ in range(3):
    {use}
    {free}
print(process_use(os.getpid()).allocated_bytes - before)
"""


def kept_bytes(**parts):
    return int(subprocess.check_output([sys.executable, "-c", PROGRAM.format(**parts)], cwd=ROOT))


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has this option")
def test_the_buffer_of_an_upload():
    setup = "from respkv.server.allocator import map_large_blocks; map_large_blocks()"
    assert kept_bytes(setup=setup, use="block = b'x' * (8 << 20)", free="del block") < 1 << 20


@pytest.mark.slow
def test_the_lru_table_of_a_node_that_has_led_a_cache_during_failovers():
    setup = "from respkv.keyspace.usage import Usage; usage = Usage(None, settings=None, rng=None)"
    use = "for number in range(5000): usage.set_frequency(b'%d' % number, 5, now_ms=1)"
    assert kept_bytes(setup=setup, use=use, free="usage.clear()") < 1 << 20
