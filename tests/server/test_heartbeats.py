"""When a node that is held up sends heartbeats."""

from __future__ import annotations

import signal
import threading

import pytest

from respkv.cluster.detector import BUSY_INTERVAL_S
from respkv.pulse import LONG_STEPS, PULSE, STEPS_PER_BEAT
from respkv.server.heartbeats import WORK_MIN_S, Heartbeats


class MainThread:
    """The clocks of a thread, and the heartbeats that it has sent."""

    def __init__(self):
        self.now = self.cpu_s = 0.0
        self.sent = []
        self.may_interrupt = True
        self.heartbeats = Heartbeats(
            lambda: self.sent.append(self.now), clock=lambda: self.now, cpu_clock=lambda: self.cpu_s
        )

    def work(self, seconds, *, share=1.0):
        for _ in range(round(seconds * 128)):
            self.now += 1 / 128
            self.cpu_s += share / 128
            PULSE.step(STEPS_PER_BEAT)


@pytest.fixture
def main():
    main = MainThread()
    with main.heartbeats.listening(may_interrupt=lambda: main.may_interrupt):
        yield main


def test_long_work_sends_heartbeats_at_intervals(main):
    main.work(0.35)
    assert main.sent == pytest.approx([BUSY_INTERVAL_S, 2 * BUSY_INTERVAL_S, 3 * BUSY_INTERVAL_S], abs=0.01)


def test_short_turns_send_none(main):
    for _ in range(10):
        main.heartbeats.begin_turn(main.now)
        main.work(0.08)
    assert not main.sent


def test_a_process_that_was_stopped_in_an_ordinary_turn_sends_none(main):
    main.work(0.01)
    main.now += 5
    main.work(0.01)
    main.heartbeats.after_read(0.001)
    assert not main.sent


def test_long_work_on_a_busy_machine_sends_one_before_peers_lose_patience(main):
    main.work(0.5, share=0.1)
    assert main.sent


def test_slow_reads_count_as_work_in_their_own_turn(main):
    main.now += 0.2
    main.heartbeats.after_read(0.2)
    assert main.sent == [0.2]
    main.heartbeats.begin_turn(main.now)
    main.work(1, share=0)
    assert main.sent == [0.2]


def test_only_a_long_call_is_announced_at_once(main):
    PULSE.announce(LONG_STEPS - 1)
    assert not main.sent
    PULSE.announce(LONG_STEPS)
    assert main.sent == [0.0]


def test_other_threads_send_none(main):
    thread = threading.Thread(target=lambda: (main.work(1), PULSE.announce(LONG_STEPS), main.heartbeats.after_read(1)))
    thread.start()
    thread.join()
    assert main.now == 1
    assert not main.sent


def test_the_timer_sends_for_code_without_steps_unless_the_links_may_be_in_use(main):
    assert signal.getitimer(signal.ITIMER_VIRTUAL)[1] > 0
    main.may_interrupt = False
    main.now, main.cpu_s = BUSY_INTERVAL_S, WORK_MIN_S
    signal.raise_signal(signal.SIGVTALRM)
    assert not main.sent
    main.may_interrupt = True
    signal.raise_signal(signal.SIGVTALRM)
    assert main.sent == [BUSY_INTERVAL_S]
