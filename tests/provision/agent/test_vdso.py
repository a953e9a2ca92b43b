"""Stepping the wall clock of one running process."""

import os
import signal
import subprocess
import sys
import time

import pytest

from cgroups import processes
from provision.agent.faults import vdso
from provision.agent.faults.clock_code import ClockStep
from provision.agent.faults.held_threads import while_held
from tests.runner.machine import require_x86_64
from tests.support.netns import poll

#: For each line of input, print the readings of every wall clock, and then the monotonic clock's.
#: Another thread keeps reading the clock, so that it is often in the code that is being patched.
READER = """
import ctypes, sys, threading, time
libc = ctypes.CDLL(None)
libc.time.restype = ctypes.c_long
def spin():
    while True:
        libc.time(None)
threading.Thread(target=spin, daemon=True).start()
for _ in sys.stdin:
    timeval, stored = (ctypes.c_long * 2)(), ctypes.c_long()
    assert libc.gettimeofday(timeval, None) == libc.gettimeofday(None, None) == 0
    assert libc.clock_gettime(99, timeval) == -1
    assert libc.time(ctypes.byref(stored)) == stored.value
    precise = time.time(), timeval[0] + timeval[1] / 1e6
    print(*precise, time.clock_gettime(5), libc.time(None), time.monotonic(), flush=True)
"""


@pytest.fixture
def reader():
    require_x86_64()
    command, pipe = [sys.executable, "-IS", "-c", READER], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as child:
        try:
            assert_step(child, 0)
            yield child
        finally:
            child.kill()


def step(child, seconds, lasts=600):
    return vdso.set_step(processes.look(child.pid), ClockStep(seconds, time.time() + lasts))


def assert_step(child, seconds):
    earliest, monotonic_before = time.time() + seconds, time.monotonic()
    print(file=child.stdin)
    *precise, coarse, whole_seconds, monotonic = map(float, child.stdout.readline().split())
    latest = time.time() + seconds

    assert all(earliest - 1e-5 <= reading <= latest + 1e-5 for reading in precise)
    assert all(earliest - 2 <= reading <= latest for reading in (coarse, whole_seconds))
    assert monotonic_before <= monotonic <= time.monotonic()


def test_every_wall_clock_is_stepped_and_restored_but_the_monotonic_clock_is_not(reader):
    for seconds in (-3600, 0.75, -0.75, 50 * 365 * 86400, -50 * 365 * 86400):
        step(reader, seconds)
        assert_step(reader, seconds)
        assert vdso.set_step(processes.look(reader.pid), None)
        assert_step(reader, 0)
    assert not vdso.set_step(processes.look(reader.pid), None)


def test_a_step_ends_at_its_deadline_even_if_nobody_removes_it(reader):
    assert step(reader, 3600, lasts=-1)
    assert_step(reader, 0)


def test_a_paused_process_is_stepped_and_stays_paused(reader):
    reader.send_signal(signal.SIGSTOP)
    poll(lambda: set(processes.thread_states(reader.pid)) == {"T"})
    step(reader, 3600)
    poll(lambda: set(processes.thread_states(reader.pid)) == {"T"})
    reader.send_signal(signal.SIGCONT)
    assert_step(reader, 3600)


def test_a_signal_that_arrives_while_a_process_is_held_is_delivered(reader):
    def terminate(thread_addresses):
        assert len(thread_addresses) == 2
        assert all(thread_addresses)
        os.kill(reader.pid, signal.SIGTERM)

    while_held(reader.pid, terminate)
    assert reader.wait() == -signal.SIGTERM


def test_no_jump_is_written_under_a_thread(reader, monkeypatch):
    maps = processes.read(reader.pid, "maps").decode().splitlines()
    (start,) = (int(line.partition("-")[0], 16) for line in maps if line.endswith("[vdso]"))
    within_a_jump = start + min(vdso._entry_points().values()) + 1
    monkeypatch.setattr(vdso, "while_held", lambda _, work: work([within_a_jump]))
    with pytest.raises(OSError, match="just as it began to read the clock"):
        step(reader, 3600)
    assert_step(reader, 0)


def test_a_process_that_took_over_the_pid_is_left_alone(reader):
    process = processes.look(reader.pid)
    earlier_process = process._replace(start=process.start - 1)
    assert not vdso.set_step(earlier_process, ClockStep(3600, time.time() + 600))
    assert_step(reader, 0)
