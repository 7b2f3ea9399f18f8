import platform
import subprocess
import sys

import pytest

from tools.cluster.harness import ROOT

PROGRAM = """
import os
from respkv.server.allocator import configure_allocator
from tools.soaking.usage import process_use

configure_allocator(large_block_bytes=8 << 20)
before = process_use(os.getpid()).allocated_bytes
for _ in range(3):
    block = b"x" * (8 << 20)
    del block
print(process_use(os.getpid()).allocated_bytes - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has these options")
def test_a_large_block_goes_back_to_the_system_each_time():
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT)) < 1 << 20
