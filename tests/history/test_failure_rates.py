"""A streak of failures is evidence only if it is unlikely at the rate before the faults.

To see the verdicts of many simulated runs, run `python -m tests.history.test_failure_rates RUNS`.
"""

import sys
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from faultline.history.availability import judge_availability
from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import Recovery
from faultline.testing.clients.block import SETTLED_SECONDS
from tests.history.test_evidence import done, fault
from tests.runner.large import large
from tests.support.records import fault_record

#: Each client makes this many attempts per second.
RATE = 20
BEGAN = 5
HEALED = 6
#: The test leaves its block at STOPPED, and the clients get until END to recover.
STOPPED = 8
END = 28
GIVEN = {"faults": [fault(BEGAN, HEALED)], "patience": 10, "stopped": STOPPED}


# A behavior is a function that takes a random generator and returns the result of each attempt.


def always(result):
    return lambda rng: [result] * (END * RATE)


def by_chance(share, failure=FAIL, streak=1):
    """Succeed in a share of the attempts, and keep each result for ``streak`` attempts."""

    def results(rng):
        draws = [OK if rng.random() < share else failure for _ in range(END * RATE)]
        return [draws[number // streak] for number in range(END * RATE)]

    return results


def lucky(*numbers):
    return lambda rng: [OK if number in numbers else FAIL for number in range(END * RATE)]


def changing(before, after, at=BEGAN):
    return lambda rng: before(rng)[: int(at * RATE)] + after(rng)[int(at * RATE) :]


SERVED = always(OK)
REFUSED = always(FAIL)
SILENT = always(UNKNOWN)
LUCKY = lucky(3)


def history_of(behaviors, seed=0, key="x"):
    """Return the clients' writes. ``key`` can contain {client} and {second}."""
    rng = Random(seed)
    history = []
    for place, behavior in enumerate(behaviors):
        client = f"h{place + 1}"
        for number, result in enumerate(behavior(rng)):
            at = (number + place / 10) / RATE
            name = key.format(client=client, second=int(at))
            history.append(Operation(client, "write", name, at, at + 0.001, result, at))
    return sorted(history, key=lambda write: write.began)


def circumstances_of(history, **given):
    return Circumstances(clients=sorted({use.process for use in history}), **GIVEN | given)


def until_recovered(history, **given):
    """Cut a history off where `cluster.clients()` would have stopped waiting."""
    circumstances = circumstances_of(history, **given)
    now = STOPPED
    while now < END:
        so_far = [write for write in history if write.ended < now]
        if not Recovery(RecordedRun(so_far, circumstances), SETTLED_SECONDS).shortfalls():
            return so_far
        now += 1
    return history


def verdict_of(history, **given):
    """Check the writes, after reading back the last one to each key so that they can be valid."""
    last_writes = {write.of: write for write in history if write.result == OK}
    end = history[-1].ended + 0.01
    reads = [done(end, "read", write.value, OK, "h1", key) for key, write in last_writes.items()]
    return judge(history + reads, **vars(circumstances_of(history, **given)))


CORRECT = {
    "a follower's client was lucky once": [SERVED, LUCKY],
    "it was lucky at once": [SERVED, lucky(0)],
    "it was lucky just before the fault": [SERVED, lucky(BEGAN * RATE - 1)],
    "it was lucky again afterwards": [SERVED, lucky(3, 7 * RATE)],
    "the leader changes": [changing(SERVED, REFUSED), changing(LUCKY, SERVED, at=7)],
    "a client that was often lucky gets the leader": [
        changing(SERVED, REFUSED), changing(lucky(*range(0, 100, 20)), SERVED), LUCKY],
    "a client moves between the leader and followers": [
        SERVED, lucky(*range(30), *range(70, 100), *range(140, 460))],
}  # fmt: skip


@pytest.mark.parametrize("key", ["x", "{client}"])
@pytest.mark.parametrize("behaviors", CORRECT.values(), ids=CORRECT)
def test_refusals_like_those_before_the_faults_are_valid(behaviors, key):
    assert verdict_of(history_of(behaviors, key=key))


@pytest.mark.parametrize("key", ["x", "{client}"])
@pytest.mark.parametrize("name", ["a follower's client was lucky once", "the leader changes"])
def test_the_clients_do_not_wait_for_a_follower_to_serve_them(name, key):
    assert until_recovered(history_of(CORRECT[name], key=key))[-1].ended < STOPPED + 2


STARTING = changing(REFUSED, SERVED, at=1)
BROKEN = {
    "a client is refused for good": [SERVED, changing(SERVED, REFUSED)],
    "it had been refused once": [SERVED, changing(lucky(*range(50), *range(51, 100)), REFUSED)],
    "it had been refused while the system started": [SERVED, changing(STARTING, REFUSED)],
    "it had lost half of its races": [SERVED, changing(by_chance(0.5), REFUSED)],
    "it recovers only briefly": [SERVED, changing(SERVED, REFUSED, at=7)],
    "nobody succeeds": [changing(SERVED, REFUSED), LUCKY],
    "nobody takes over": [changing(SERVED, REFUSED), by_chance(0.05)],
    "a follower stops answering": [SERVED, changing(LUCKY, SILENT)],
    "it stops answering later": [SERVED, changing(LUCKY, SILENT, at=7)],
    "the former leader stops answering": [changing(SERVED, SILENT), changing(LUCKY, SERVED)],
}


@pytest.mark.parametrize("behaviors", BROKEN.values(), ids=BROKEN)
def test_failures_that_are_unlikely_at_the_earlier_rate_are_a_violation(behaviors):
    assert verdict_of(until_recovered(history_of(behaviors))).anomalies == ("no-recovery",)


def verdict_with_a_fault_at(began, behaviors, key="x", kind="slow", **given):
    """Return the verdict on a run that has another fault before the usual one."""
    given["faults"] = [fault_record(began, began + 3, kind), *GIVEN["faults"]]
    return verdict_of(until_recovered(history_of(behaviors, key=key), **given), **given)


DEPOSED = changing(SERVED, REFUSED)
ELECTED = changing(REFUSED, SERVED, at=5.5)
WITH_FOLLOWERS = {
    "a lucky follower": [SERVED, LUCKY],
    "a deposed leader": [DEPOSED, ELECTED, REFUSED],
    "a leader that is deposed at once": [lucky(0, 1), changing(REFUSED, SERVED, at=1)],
    "a leader that returns": [
        changing(changing(SERVED, REFUSED, at=2), SERVED),
        changing(changing(REFUSED, SERVED, at=2), REFUSED)],
}  # fmt: skip


@pytest.mark.parametrize("key", ["x", "{client}"])
@pytest.mark.parametrize("began", [0, 0.2, 1])
@pytest.mark.parametrize("name", WITH_FOLLOWERS)
def test_followers_are_recognized_however_early_the_first_fault_comes(name, began, key):
    assert verdict_with_a_fault_at(began, WITH_FOLLOWERS[name], key)


def test_followers_may_answer_writes_with_errors():
    writes = history_of([changing(SERVED, SILENT), changing(SILENT, SERVED)])
    reads = [replace(write, kind="read", of="y", result=OK, value=None) for write in writes]
    assert verdict_of(writes + reads, faults=[fault(0, HEALED)])


def test_an_isolated_leader_may_serve_alongside_its_successor():
    behaviors = [changing(SERVED, REFUSED, at=3), changing(REFUSED, SERVED, at=1.5)]
    assert verdict_with_a_fault_at(0, behaviors, kind="partition")


@pytest.mark.parametrize("kind", ["slow", "partition"])
@pytest.mark.parametrize("began", [0, 0.2, 1])
def test_a_replica_that_served_alongside_another_must_recover(began, kind):
    verdict = verdict_with_a_fault_at(began, [SERVED, DEPOSED, REFUSED], kind=kind)
    assert verdict.anomalies == ("no-recovery",)


@pytest.mark.parametrize("began", [0.05, 0.2, 1])
def test_a_replica_that_only_served_briefly_is_neither_accused_nor_excused(began):
    verdict = verdict_with_a_fault_at(began, [SERVED, changing(SERVED, REFUSED, at=began)])
    assert verdict.verdict == "unknown"
    assert "had worked too briefly" in verdict.reason


def test_no_baseline_is_needed_if_every_server_refuses():
    behaviors = [changing(SERVED, REFUSED, at=1), REFUSED]
    assert verdict_with_a_fault_at(1, behaviors, hosts=["h1", "h2"]).verdict == "invalid"
    assert verdict_with_a_fault_at(1, behaviors, hosts=["h1", "h2", "h3"]).verdict == "unknown"


@pytest.mark.parametrize(
    "behaviors",
    [[LUCKY], [LUCKY, LUCKY], [SERVED, lucky(*range(20), *range(80, 100))]],
    ids=["alone", "only followers", "long streaks"],
)
def test_likely_failures_are_no_violation_but_do_not_show_a_recovery_either(behaviors):
    verdict = verdict_of(until_recovered(history_of(behaviors)))
    assert verdict.verdict == "unknown"
    assert "of the time even before the faults" in verdict.reason


def test_a_shard_must_work_for_the_new_leaders_client():
    history = history_of(CORRECT["the leader changes"])
    for write in history[::5]:
        write.of = "y"
        if write.began > BEGAN:
            write.fail()
    verdict = verdict_of(history)
    assert verdict.verdict == "invalid"
    assert "`write` of 'y' did not recover" in verdict.reason


@pytest.mark.parametrize("began", [0, BEGAN])
def test_a_lucky_success_does_not_make_a_followers_refusals_an_outage(began):
    def check(writes):
        reads = [replace(write, kind="read", result=OK) for write in writes]
        circumstances = circumstances_of(writes, faults=[fault(began, HEALED)])
        return judge_availability(writes + reads, circumstances, within=5)

    assert check(history_of([SERVED, LUCKY]))
    assert check(history_of(CORRECT["the leader changes"]))
    assert check(history_of([SERVED, changing(SERVED, REFUSED)])).verdict == "invalid"


@pytest.mark.parametrize("began", [0, 0.2, BEGAN])
def test_a_follower_may_refuse_the_final_read_although_it_served_the_first_request(began):
    adds = [replace(write, kind="add") for write in history_of([SERVED, lucky(0)])]
    elements = [add.value for add in adds if add.result == OK]
    refused = replace(done(END, "read_all", None, FAIL, "h2"), refused=True)
    history = [*adds, done(END, "read_all", elements, OK, "h1"), refused]
    assert judge(history, **vars(circumstances_of(history, faults=[fault(began, HEALED)])))


@pytest.mark.parametrize(("last_failures", "verdict"), [(20, "valid"), (200, "unknown")])
def test_a_history_may_end_in_as_many_lost_races_as_it_had_before(last_failures, verdict):
    results = ([FAIL] * 9 + [OK]) * 10 + [FAIL] * last_failures
    history = [done(n / 100, "write", n, result) for n, result in enumerate(results)]
    assert judge([*history, done(0.5, "read", 49)]).verdict == verdict


SIMULATED_CORRECT = {
    "refused 99% of the time": [SERVED, by_chance(0.01), by_chance(0.01)],
    "a new leader": [changing(SERVED, by_chance(0.01)), changing(by_chance(0.01), SERVED)],
    "streaks": [by_chance(1 / 3, streak=10)] * 3,
    "lost races": [by_chance(0.7), by_chance(0.2), by_chance(0.1)],
    "a lossy link": [SERVED, by_chance(0.3, UNKNOWN)],
}
SIMULATED_BROKEN = {
    "a reliable client is refused": [SERVED, changing(by_chance(0.98), REFUSED)],
    "a client no longer wins races": [by_chance(0.7), changing(by_chance(0.3), REFUSED)],
    "nobody wins races": [changing(by_chance(share), REFUSED) for share in (0.7, 0.2, 0.1)],
    "nobody finds the leader": [changing(by_chance(1 / 3, streak=10), REFUSED)] * 3,
    "a follower times out": [SERVED, changing(by_chance(0.05), SILENT)],
}


def simulate(behaviors, runs):
    histories = (until_recovered(history_of(behaviors, seed)) for seed in range(runs))
    return Counter(verdict_of(history).verdict for history in histories)


RUNS = [10, pytest.param(200, marks=large)]


@pytest.mark.parametrize("runs", RUNS)
@pytest.mark.parametrize("behaviors", SIMULATED_CORRECT.values(), ids=SIMULATED_CORRECT)
def test_simulated_correct_stores_are_valid(behaviors, runs):
    verdicts = simulate(behaviors, runs)
    assert not verdicts["invalid"]
    assert verdicts["unknown"] <= 0.02 * runs


@pytest.mark.parametrize("runs", RUNS)
@pytest.mark.parametrize("behaviors", SIMULATED_BROKEN.values(), ids=SIMULATED_BROKEN)
def test_simulated_broken_stores_are_not_valid(behaviors, runs):
    assert simulate(behaviors, runs)["valid"] <= 0.02 * runs


if __name__ == "__main__":
    for name, behaviors in (SIMULATED_CORRECT | SIMULATED_BROKEN).items():
        print(f"{name}: {dict(simulate(behaviors, int(sys.argv[1])))}")
