"""The checker must agree with the brute-force definition of availability in `brute_force.py`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import combinations, combinations_with_replacement, product
from random import Random

import pytest

from faultline.history.availability import judge_availability
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.history.verdict import Verdict
from tests.history.availability import brute_force
from tests.history.availability.brute_force import NEVER, Case, Fault
from tests.runner.large import large
from tests.support.records import fault_record

AFTER = ("start", "heal")


def judge(case: Case) -> Verdict:
    faults = [
        fault_record(
            fault.began,
            None if fault.ended == NEVER else fault.ended,
            "kill" if fault.began == fault.ended else "pause",
            host=fault.stalls or "h1",
            target="client-1" if fault.stalls else "store",
        )
        for fault in case.faults
    ]
    # Threads only belong to their client if faultline ran it.
    threads = [operation for operation in case.operations if "/" in operation.process]
    clients = sorted({brute_force.client_of(operation) for operation in threads})
    circumstances = Circumstances(faults, clients)
    return judge_availability(case.operations, circumstances, case.within, case.after, case.clients)


def compare(cases: Iterable[Case]) -> Counter[str]:
    """Check that exactly the unavailable cases are invalid, and count the verdicts."""
    verdicts: Counter[str] = Counter()
    for case in cases:
        verdict = judge(case)
        if verdict.verdict == "invalid":
            without_followers = replace(case, may_have_followers=False)
            assert not brute_force.is_available(without_followers), (verdict, case)
        else:
            assert brute_force.is_available(case), (verdict, case)
        if verdict and case.after == "start" and case.clients != "majority":
            assert succeeded_regularly(case), (verdict, case)
        verdicts[verdict.verdict] += 1
    return verdicts


def succeeded_regularly(case: Case) -> bool:
    """Return True if every client succeeded soon after each fault started, and throughout it."""
    last_request = int(max(operation.began for operation in case.operations))
    for client, fault in product(brute_force.selected_clients(case), case.faults):
        if fault.began > last_request:
            continue
        successes = {
            operation.ended
            for operation in case.operations
            if operation.result == OK and brute_force.client_of(operation) == client
        }
        last_start = min(fault.ended, last_request) - case.within - 1
        for began in range(fault.began, max(fault.began, last_start) + 1):
            if successes.isdisjoint(range(began + 1, began + case.within + 1)):
                return False
    return True


def write(client: str, began: int, ended: int, result: str) -> Operation:
    return Operation(client, "write", "x", began, ended, result)


def every_timeline(began: int, ended: int) -> Iterator[list[Operation]]:
    """Yield every way in which a client can spend some time resting, succeeding and failing."""
    if began == ended:
        yield []
        return
    yield from every_timeline(began + 1, ended)
    for until, result in product(range(began + 1, ended + 1), (OK, UNKNOWN)):
        for later in every_timeline(until, ended):
            yield [write("h1", began, until, result), *later]


def every_fault(end: int) -> list[Fault]:
    spans = combinations_with_replacement([*range(1, end), NEVER], 2)
    return [Fault(began, ended) for began, ended in spans if began != NEVER]


@pytest.mark.parametrize("seconds", [4, pytest.param(6, marks=large)])
def test_every_small_history_of_one_client(seconds: int) -> None:
    end = 1 + seconds
    choices = product(every_timeline(1, end), every_fault(end - 1), AFTER)
    verdicts = compare(
        Case([write("h1", 0, 1, OK), *timeline], [fault], 2, after)
        for timeline, fault, after in choices
    )
    assert verdicts["valid"] + verdicts["invalid"] > verdicts["unknown"]


@pytest.mark.parametrize("seconds", [3, pytest.param(4, marks=large)])
def test_every_small_history_of_three_hosts_and_two_kills(seconds: int) -> None:
    timelines = list(product((OK, FAIL), repeat=seconds))
    cases = []
    for hosts in combinations_with_replacement(timelines, 3):
        operations = [
            write(f"h{number}", second, second + 1, result)
            for number, results in enumerate(hosts, 1)
            for second, result in enumerate((*results, OK))
        ]
        for kills, after in product(combinations(range(seconds + 1), 2), AFTER):
            faults = [Fault(second, second) for second in kills]
            cases.append(Case(operations, faults, 1, after, "majority"))
    verdicts = compare(cases)
    assert verdicts["unknown"] < 0.02 * len(cases)


def random_fault(rng: Random, hosts: list[str], end: int) -> Fault:
    seconds = rng.choice([0, 0, 1, 2, 3, 5, 8, 12])
    began = rng.randrange(end - 3 - seconds)
    ended = began + seconds
    if rng.random() < 0.03:
        ended = NEVER
    return Fault(began, ended, stalls=rng.choice(hosts) if rng.random() < 0.1 else None)


def random_timeline(rng: Random, process: str, case: Case, end: int) -> Iterator[Operation]:
    """Yield the operations of a client, which may be slow, rest, and fail for a while."""
    kinds = rng.choice([["write"], ["write", "read"], ["write", "read"], ["swap", "read"]])
    failing_kinds = rng.choice([kinds, kinds, kinds[:1]])
    failing_seconds: set[int] = set()
    for fault in case.faults:
        began = rng.choice([fault.began, fault.began + 1, fault.ended, rng.randrange(end)])
        failing_seconds.update(range(began, began + rng.choice([0, 0, 1, 2, 4, 6, 9])))
    rests = rng.choice([[0], [0], [0, 0, 1], [0, 0, 0, 1, 2], [0, 0, 0, 0, 1, 3, 7]])
    durations = rng.choice([[1], [1], [1, 1, 2], [1, 1, 1, 1, 2, 3, 6]])
    began = 0
    while began < end:
        kind = rng.choice(kinds)
        ended = began + rng.choice(durations)
        fails = kind in failing_kinds and ended in failing_seconds
        result = rng.choice([FAIL, UNKNOWN]) if fails else OK
        yield Operation(process, kind, "x", began, ended, result, [0, 1])
        began = ended + rng.choice(rests)


def random_case(seed: int) -> Case:
    rng = Random(seed)
    end = rng.randint(16, 28)
    hosts = [f"h{number}" for number in range(1, rng.choice([1, 2, 3, 3, 3, 4, 5]) + 1)]
    faults = [random_fault(rng, hosts, end) for _ in range(rng.randint(1, 4))]
    clients = rng.choice([None, "majority", "majority", ["h1.1"], rng.sample(hosts, 1)])
    case = Case([], faults, rng.randint(3, 6), rng.choice(AFTER), clients)
    for host in hosts:
        for suffix in rng.choice([[".1"], [".1"], [".1"], [".1", ".2"], [".1/a", ".1/b"]]):
            case.operations.extend(random_timeline(rng, host + suffix, case, end))
    rng.shuffle(case.operations)
    return case


@pytest.mark.parametrize("histories", [300, pytest.param(10_000, marks=large)])
def test_random_histories(histories: int) -> None:
    verdicts = compare(map(random_case, range(histories)))
    assert verdicts["unknown"] < 0.3 * histories
    assert min(verdicts["valid"], verdicts["invalid"]) > 0.25 * histories
