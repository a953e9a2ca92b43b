"""When to stop waiting for one of faultline's own programs."""

from collections.abc import Callable

from provision.agent.programs.ready import NotReady, ProcessUsage
from provision.host.supervisord.progress_deadline import MAX_EXTENSION_SECONDS, ProgressDeadline

SECONDS = 60


def expiry(process_at: Callable[[int], ProcessUsage]) -> int:
    """Look at a worker once a second, and return the time at which the deadline expires."""
    deadline = ProgressDeadline(SECONDS, 0)
    for now in range(10_000):
        worker = NotReady(reason="starting", ended_at=0, is_final=False, process=process_at(now))
        deadline.observe({"worker-0": worker}, now)
        if deadline.has_expired(now):
            return now
    raise AssertionError("The deadline never expired.")


def test_the_wait_for_a_hung_process_counts_from_its_last_progress() -> None:
    assert expiry(lambda now: ProcessUsage(pid=7, cpu_seconds=min(now, 100))) == 100 + SECONDS


def test_a_process_that_only_polls_is_not_making_progress() -> None:
    assert expiry(lambda now: ProcessUsage(pid=7, cpu_seconds=5 + now / 1000)) == SECONDS


def test_a_crash_loop_is_not_progress() -> None:
    """Each process is busy for 10 s, and only the first two count."""
    assert expiry(lambda now: ProcessUsage(pid=7 + now // 10, cpu_seconds=now % 10)) == 19 + SECONDS


def test_an_endless_loop_ends_the_wait_eventually() -> None:
    limit = SECONDS + MAX_EXTENSION_SECONDS
    assert expiry(lambda now: ProcessUsage(pid=7, cpu_seconds=now)) == limit
