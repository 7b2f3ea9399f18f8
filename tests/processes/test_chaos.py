"""`tools/chaos.py` measures pauses that no timeout of its own explains, and its matrix can be resumed."""

import json
import math
import signal
import subprocess
import sys
import threading

import pytest

from tests.processes.namespaces import UNSHARE
from tests.support.client_programs import PATIENT
from tools.cluster.harness import PATIENCE_S, ROOT
from tools.faults.elements import count_elements
from tools.faults.overwrites import HEALTHY_INDEX, LateWrite
from tools.faults.probes import Pause, Probe, longest_pause, missed_share
from tools.faults.systems import running


def test_a_pause_ends_with_the_first_success_of_any_later_probe():
    late, lost = Probe(1, succeeded_s=6), Probe(2, succeeded_s=math.inf)
    probes = [Probe(0, succeeded_s=0.125), late, lost, Probe(3, succeeded_s=3.125)]
    assert longest_pause(probes, ended_s=8) == Pause(2.125)
    assert missed_share(probes, ended_s=8) == pytest.approx(0.5)
    assert str(longest_pause([*probes, Probe(4)], ended_s=8)) == "> 4"


def test_only_an_acknowledged_element_that_is_neither_popped_nor_queued_is_lost():
    pushes = [*(Probe(0, succeeded_s=1) for _ in range(4)), Probe(0, error="TIMEOUT"), Probe(0, error="no reply")]
    pops = [Probe(0, succeeded_s=1, result=[b"queue", b"%08d" % number]) for number in (0, 1, 1, 4)]
    pops += [Probe(0, succeeded_s=1), Probe(0, error="no reply")]
    assert count_elements(pushes=pushes, pops=pops, left=[b"00000003"]) == {"pushed": 4, "lost": 1, "twice": 1}


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.release
@pytest.mark.stock("ip", "iptables", "unshare")
def test_the_matrix_does_a_run_once_and_prints_its_row(tmp_path):
    if subprocess.run([*UNSHARE, "iptables", "--list"], capture_output=True, check=False).returncode:
        pytest.skip("this system allows no network namespace with iptables")
    path = tmp_path / "runs.jsonl"
    options = ["--matrix", path, "--fault", "silent-death", "--runs", "1", "--seconds", "1"]
    options.append(f"--directives={' '.join(PATIENT)}")
    outputs = [
        subprocess.check_output([*UNSHARE, sys.executable, ROOT / "tools/chaos.py", *options], timeout=PATIENCE_S)
        for _ in range(2)
    ]
    (run,) = map(json.loads, path.read_text().splitlines())
    assert run["cells"]["respkv: linearizable"]["twice"] == 0
    queue = run["queues"]["respkv: linearizable"]
    assert queue["pushed"] > 0
    assert queue["twice"] == 0
    assert outputs[0] == outputs[1]
    assert outputs[0].count(b"| silent death |") == 5
    assert b"not measured" not in outputs[0]


@pytest.mark.cluster
@pytest.mark.slow
@pytest.mark.release
def test_a_key_is_tried_if_its_first_write_times_out_and_overwritten_if_it_loses_the_second(tmp_path):
    with running("respkv", tmp_path, PATIENT, count=3) as system:
        served, late = (LateWrite(system, "", database=0, timeout_s=each, delay_s=0) for each in (PATIENCE_S, 0.1))
        served.run(threading.Event())
        system.cluster[0].signal(signal.SIGSTOP)
        late.run(threading.Event())
        assert (served.is_tried, late.is_tried, late.is_overwritten()) == (False, True, False)
        assert system.cluster[HEALTHY_INDEX].ask("SET", late.key, "old") == b"OK"
        assert late.is_overwritten()
