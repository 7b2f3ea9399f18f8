"""Nodes on kernels that implement only a part of Linux, and the command line on other systems."""

import re
import subprocess
import sys

import pytest

from tests.support.machines import patched_server
from tools.cluster.harness import ROOT, running_cluster, wait_until

LACKING = """
import errno, fcntl, os, pathlib, signal, socket, time
def refuse(*_):
    raise OSError(errno.ENOSYS, "Function not implemented")
def getsockopt(self, level, name, *size, real=socket.socket.getsockopt):
    return {} if level == socket.IPPROTO_TCP else real(self, level, name, *size)
def setsockopt(self, level, name, value, real=socket.socket.setsockopt):
    is_basic = level == socket.SOL_SOCKET and name in (socket.SO_REUSEADDR, socket.SO_RCVBUF, socket.SO_SNDBUF)
    return real(self, level, name, value) if is_basic else refuse()
def open_file(self, *rest, real=pathlib.Path.open, **options):
    return refuse() if self.is_relative_to("/proc") else real(self, *rest, **options)
socket.socket.getsockopt, socket.socket.setsockopt, pathlib.Path.open = getsockopt, setsockopt, open_file
fcntl.ioctl = signal.setitimer = time.clock_gettime = os.statvfs = os.nice = refuse
"""


@pytest.mark.cluster
@pytest.mark.slow
def test_nodes_serve_without_any_optional_system_call(tmp_path):
    with running_cluster(tmp_path, count=2, start=False) as cluster:
        for node, tcp_info in zip(cluster.nodes, ["refuse()", "real(self, level, name, 4)"], strict=True):
            node.entry = patched_server(LACKING.format(tcp_info))
        cluster.start()
        for number, node in enumerate(cluster.nodes * 2, start=1):
            assert node.ask("INCR", "k") == number
        for node in cluster.nodes:
            wait_until("it has measured its links", lambda node=node: int(node.info()["uptime_in_seconds"]) >= 2)
            assert node.ask("GET", "k") == b"4"


def test_only_one_file_of_the_server_makes_such_calls():
    calls = re.compile(r"\.([gs]etsockopt|ioctl|setitimer|clock_gettime|nice)\(")
    found = [path.name for path in (ROOT / "respkv" / "server").rglob("*.py") if calls.search(path.read_text())]
    assert found == ["kernel.py"]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["up", "server"])
def test_other_systems_are_sent_to_the_container(command, tmp_path):
    program = "import sys; from respkv.cli.entry import main; sys.platform = 'darwin'; sys.exit(main())"
    words = [sys.executable, "-c", program, command, "--dir", tmp_path]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert re.search("needs Linux.*container", done.stderr)
