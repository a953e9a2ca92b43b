"""The driver's adaptive poll interval and its stall timer."""

from wc.crdt.status import NO_DIGEST, ReplicaJobStatus
from wc.driver.poll_interval import LONGEST, SHORTEST, SLOW_SUM_SECONDS, PollInterval, StallTimer
from wc.protocol.host_state import OriginFacts


def status(applied: int, total: int | None) -> ReplicaJobStatus:
    origin = OriginFacts(total=total, high=applied, applied=applied, digest=NO_DIGEST)
    return ReplicaJobStatus({"h1": origin}, {}, "")


def test_the_interval_grows_while_there_is_no_progress() -> None:
    interval = PollInterval(0.0)
    pauses = []
    for now in range(8):
        interval.update(status(0, 10), 0.0, float(now))
        pauses.append(interval.seconds)
    assert pauses == sorted(pauses)
    assert pauses[0] > SHORTEST
    assert pauses[-1] == LONGEST


def test_the_interval_is_shortest_if_the_last_update_of_the_sum_was_slow() -> None:
    interval = PollInterval(0.0)
    interval.update(status(1, 1000), SLOW_SUM_SECONDS, 10.0)
    assert interval.seconds == SHORTEST


def test_the_interval_shrinks_as_the_job_nears_completion() -> None:
    interval = PollInterval(0.0)
    interval.lengthen()
    interval.update(status(50, 100), 0.0, 10.0)
    assert interval.seconds == LONGEST  # about 10 s remain
    interval.update(status(99, 100), 0.0, 10.0)
    assert SHORTEST < interval.seconds < 0.1  # about 0.1 s remains
    interval.update(status(999, 1000), 0.0, 10.0)
    assert interval.seconds == SHORTEST


def test_the_interval_is_reset_when_the_local_replica_has_every_split() -> None:
    interval = PollInterval(0.0)
    interval.lengthen()
    pauses = []
    for now in range(9):
        interval.update(status(10, 10), 0.0, float(now))
        pauses.append(interval.seconds)
    assert (pauses[0], pauses[-1]) == (SHORTEST, LONGEST)


def test_the_interval_grows_if_the_last_split_is_overdue() -> None:
    interval = PollInterval(0.0)
    for now in (10.0, 100.0, 1000.0):
        interval.update(status(99, 100), 0.0, now)
    for _ in range(9):
        interval.update(status(99, 100), 0.0, 1000.0)
    assert interval.seconds == LONGEST


def test_the_interval_does_not_shrink_while_the_number_of_splits_is_unknown() -> None:
    interval = PollInterval(0.0)
    interval.lengthen()
    interval.update(status(5, None), 0.0, 1.0)
    assert interval.seconds == LONGEST


def test_the_stall_timer_restarts_when_it_expires_or_the_watched_value_changes() -> None:
    timer = StallTimer(1.0)
    seen = [timer.expired(value, now) for value, now in (("a", 0), ("a", 0.9), ("b", 1.1))]
    assert seen == [False, False, False]
    assert [timer.expired("b", now) for now in (2.0, 2.1, 3.0, 3.2)] == [False, True, False, True]


def test_the_end_is_near_at_the_start_of_a_job_and_when_few_splits_are_left() -> None:
    interval, seen = PollInterval(0.0), []
    for applied, now in ((0, 0.1), (0, 1.0), (50, 5.0), (99, 10.0), (100, 10.1), (100, 10.2)):
        interval.update(status(applied, 100), 0.0, now)
        seen.append((interval.is_near_end, interval.has_just_settled))
    near, settled, neither = (True, False), (False, True), (False, False)
    assert seen == [near, neither, neither, near, settled, neither]
