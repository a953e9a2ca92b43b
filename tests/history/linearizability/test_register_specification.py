"""The register checker agrees with its specification, on all small histories and on random ones."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations_with_replacement, product
from typing import NamedTuple

import pytest

from faultline.history.checker import judge
from faultline.history.linearizability import search
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from tests.history.linearizability.register_specification import INITIAL_VALUES, is_linearizable


class Call(NamedTuple):
    """An operation without its times."""

    kind: str
    value: object
    result: str


def every_call(values: Sequence[object]) -> list[Call]:
    """Return all reads, writes and swaps of these values, with all results."""
    calls = [Call("read", value, OK) for value in values]
    calls.append(Call("read", None, FAIL))
    for result in (OK, UNKNOWN, FAIL):
        calls += [Call("write", value, result) for value in values]
        calls += [Call("swap", [old, new], result) for old, new in product(values, values)]
    return calls


def every_timing(length: int) -> Iterator[Sequence[tuple[int, int]]]:
    """Yield (began, ended) pairs for every order of the start and end times, including ties."""
    intervals = combinations_with_replacement(range(2 * length), 2)
    for timing in combinations_with_replacement(intervals, length):
        times = {time for interval in timing for time in interval}
        if times == set(range(len(times))):  # with gaps, it would repeat another order
            yield timing


def every_history(length: int, calls: Sequence[Call]) -> Iterator[list[Operation]]:
    for timing in every_timing(length):
        for chosen in product(calls, repeat=length):
            yield [
                Operation(f"client-{index}", kind, "x", *timing[index], result, value)
                for index, (kind, value, result) in enumerate(chosen)
            ]


def random_history(rng: random.Random, is_unique: bool) -> list[Operation]:
    """Generate a few operations with many equal timestamps and mostly correct results."""
    values = rng.sample([*INITIAL_VALUES, *range(1, 10)], 12)
    few_values = values[: rng.choice((2, 3, 5))]
    max_latency = rng.choice((1, 2, 4, 8))
    kinds = rng.choice((["read", "write"], ["read", "write", "swap"], ["read", "swap"]))
    results = [OK] * rng.choice((3, 8, 30)) + [UNKNOWN, UNKNOWN, FAIL]
    written = [rng.choice(INITIAL_VALUES)]
    now = -5
    operations = []
    for number in range(rng.randint(1, 11)):
        now += rng.randint(0, 2)
        kind = rng.choice(kinds)
        result = rng.choice(results)
        old = written[-1] if rng.random() < 0.8 else rng.choice([*written, values[number + 1]])
        new = values[number] if is_unique else rng.choice(few_values)
        value = {"read": old, "write": new, "swap": [old, new]}[kind]
        began = now - rng.randint(0, max_latency)
        ended = now + rng.randint(0, max_latency)
        operations.append(Operation(f"client-{number}", kind, "x", began, ended, result, value))
        if kind != "read" and (result == OK or rng.random() < 0.5):
            written.append(new)
    return rng.sample(operations, len(operations))


def compare_with_specification(histories: Iterable[list[Operation]]) -> Counter[str]:
    """Assert that the checker finds every violation, proves it, and invents none.

    A linearizable history may be unknown, for lack of evidence. Return the number of each verdict.
    """
    verdicts: Counter[str] = Counter()
    for history in histories:
        verdict = judge(history)
        verdicts[verdict.verdict] += 1
        if verdict.verdict == "invalid":
            assert not is_linearizable(history, required=verdict.witness), history
        else:
            assert is_linearizable(history), history
    return verdicts


def test_every_order_of_times_is_generated() -> None:
    assert list(every_timing(1)) == [((0, 0),), ((0, 1),)]
    assert len(list(every_timing(2))) == 14


#: All calls with two values would make 1.4 million histories of three operations, so use fewer.
TYPICAL_CALLS = [
    Call("read", 0, OK),
    Call("read", 1, OK),
    Call("write", 0, OK),
    Call("write", 1, UNKNOWN),
    Call("swap", [0, 1], OK),
]


@pytest.mark.parametrize(
    ("length", "calls"),
    [(1, every_call([None, 0, 1])), (2, every_call([0, 1])), (3, TYPICAL_CALLS)],
    ids=["one", "two", "three"],
)
def test_every_small_history_gets_the_specified_verdict(length: int, calls: list[Call]) -> None:
    verdicts = compare_with_specification(every_history(length, calls))
    assert verdicts["valid"] > 0
    assert verdicts["invalid"] > 0


@pytest.mark.parametrize("is_unique", [True, False])
def test_random_histories_get_the_specified_verdict(is_unique: bool) -> None:
    histories = (random_history(random.Random(seed), is_unique) for seed in range(800))
    verdicts = compare_with_specification(histories)
    assert min(verdicts["valid"], verdicts["invalid"]) > 130


@pytest.mark.parametrize("patience", [1, 4])
def test_a_search_that_keeps_getting_stuck_gets_the_specified_verdict(
    patience: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Normally, only long histories make the walks take turns and check the last steps alone."""
    monkeypatch.setattr(search, "PATIENCE", patience)
    monkeypatch.setattr(search, "SHORTEST_TAIL", 1)
    histories = (random_history(random.Random(seed), is_unique=False) for seed in range(800))
    verdicts = compare_with_specification(histories)
    assert min(verdicts["valid"], verdicts["invalid"]) > 130
