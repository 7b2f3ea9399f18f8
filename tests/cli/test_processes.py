from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

from respkv.cli.processes import ending_of, start, stop

DEAF = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('ready', flush=True); signal.pause()"
ROOT = Path(__file__).parent.parent.parent
GRACE_S = 10


def test_a_process_ends_with_sigterm(tmp_path: Path) -> None:
    process = start([sys.executable, "-c", "import signal; signal.pause()"], log_path=tmp_path / "log")
    assert stop([process], is_hurried=lambda: False) == 0
    assert process.returncode == -signal.SIGTERM


def test_a_paused_process_ends_too(tmp_path: Path) -> None:
    process = start([sys.executable, "-c", "import signal; signal.pause()"], log_path=tmp_path / "log")
    process.send_signal(signal.SIGSTOP)
    assert stop([process], is_hurried=lambda: False) == 0


def test_a_process_that_ignores_sigterm_is_killed(tmp_path: Path) -> None:
    log = tmp_path / "log"
    os.mkfifo(log)
    reader = os.open(log, os.O_RDONLY | os.O_NONBLOCK)
    process = start([sys.executable, "-c", DEAF], log_path=log)
    assert select.select([reader], [], [], GRACE_S)[0]
    os.close(reader)
    assert stop([process], is_hurried=lambda: True) == 1
    assert process.returncode == -signal.SIGKILL


def test_processes_end_with_a_killed_supervisor(tmp_path: Path) -> None:
    program = (
        "import signal, sys; from pathlib import Path; from respkv.cli.processes import start\n"
        "process = start([sys.executable, '-c', 'import signal; signal.pause()'], log_path=Path(sys.argv[1]))\n"
        "print(process.pid, flush=True); signal.pause()"
    )
    # The process writes nothing to its log, so the pipe becomes readable only when the process has ended.
    log = tmp_path / "log"
    os.mkfifo(log)
    reader = os.open(log, os.O_RDONLY | os.O_NONBLOCK)
    with subprocess.Popen([sys.executable, "-c", program, log], cwd=ROOT, stdout=subprocess.PIPE) as supervisor:
        assert supervisor.stdout.readline()
        was_running = not select.select([reader], [], [], 0)[0]
        supervisor.kill()
    has_ended = select.select([reader], [], [], GRACE_S)[0]
    os.close(reader)
    assert was_running
    assert has_ended


def test_a_fork_has_its_own_output_signals_and_title_and_no_other_files(tmp_path):
    program = (
        "import os, signal, sys; from pathlib import Path; from respkv.cli.processes import Fork, stop\n"
        "log, kept = Path(sys.argv[1]), os.open(sys.argv[1], os.O_CREAT)\n"
        "signal.signal(signal.SIGTERM, lambda *_: None)\n"
        "os.closerange = lambda low, high, close=os.closerange: close(low, high) if high < 100 else 1 / 0\n"
        "def describe():\n"
        "    print(Path('/proc/self/cmdline').read_text().strip('\\0 '), os.getpgid(0) == os.getpid(), flush=True)\n"
        "    return 3 if os.path.exists(f'/proc/self/fd/{kept}') else 4\n"
        "print(*(Fork(run, title='a node', log_path=log).wait() for run in (describe, lambda: 1 / 0)))\n"
        "waiting = Fork(signal.pause, title='', log_path=log)\n"
        "print(stop([waiting], is_hurried=lambda: False), waiting.returncode)"
    )
    done = subprocess.run([sys.executable, "-c", program, tmp_path / "log"], cwd=ROOT, capture_output=True, check=True)
    assert done.stdout.decode().split() == ["4", "1", "0", "-15"]
    first, *_, last = (tmp_path / "log").read_text().splitlines()
    assert (first, last) == ("a node True", "ZeroDivisionError: division by zero")


def test_ends_are_described() -> None:
    assert ending_of(1) == "ended with exit code 1"
    assert ending_of(-9) == "was ended by SIGKILL"
