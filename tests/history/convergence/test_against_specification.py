"""The checkers for sets and counters may say unknown, but never contradict the specification."""

import math
import random
from collections import Counter
from itertools import product

import pytest

from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.convergence.counters import CounterKey
from faultline.history.convergence.sets import SetKey
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from tests.history.convergence import specification

#: For each type of key, the values that small histories update it with and read from it.
SMALL_VALUES = {
    SetKey: ([1, 2], [[], [1], [2], [1, 2], [1, 1]]),
    CounterKey: ([1, 2, -1], [0, 1, 2, 3]),
}


def verdict_of_the_rules(key_type, history):
    """Apply only the key's own rules, so that a lack of other evidence cannot mask a mistake."""
    findings = key_type("x", history, Circumstances(), math.inf).check()
    verdicts = {finding.verdict for finding in findings}
    return next((verdict for verdict in ("invalid", "unknown") if verdict in verdicts), "valid")


def assert_agrees_with_the_specification(verdict, history):
    if not specification.is_satisfied(history):
        assert verdict != "valid", history
    else:
        assert verdict != "invalid", history
    if not specification.has_all_final_reads(history):
        assert verdict != "valid", history


def assert_is_decisive(verdict, history):
    """With all final reads in place, only an update that took effect late can leave any doubt."""
    if verdict == "unknown" and specification.has_all_final_reads(history):
        assert not specification.is_satisfied(history), history
        assert any(operation.result == UNKNOWN for operation in history), history


def small_histories(key_type, length):
    """Yield every history of two readers, in which each operation may overlap with the next."""
    update, read = key_type.kinds
    update_values, read_values = SMALL_VALUES[key_type]
    steps = [("", update, *step) for step in product([OK, UNKNOWN, FAIL], update_values)]
    steps += [(client, read, OK, value) for client, value in product("ab", read_values)]
    steps += [("b", read, FAIL, None)]
    for sequence in product(steps, repeat=length):
        for overlaps in product([False, True], repeat=length - 1):
            history = []
            for at, (client, kind, result, value) in enumerate(sequence):
                ended = at + (1.5 if at < length - 1 and overlaps[at] else 0.5)
                process = client or f"writer-{at}"
                history.append(Operation(process, kind, "x", at, ended, result, value, "timeout"))
            yield history


@pytest.mark.parametrize("key_type", [SetKey, CounterKey])
@pytest.mark.parametrize("length", [1, 2, 3, pytest.param(4, marks=pytest.mark.large)])
def test_every_small_history(key_type, length):
    for history in small_histories(key_type, length):
        verdict = verdict_of_the_rules(key_type, history)
        assert_agrees_with_the_specification(verdict, history)
        assert_is_decisive(verdict, history)


def random_history(key_type, rng):
    """Return up to seven updates among stale reads, and then three final reads. A few are wrong."""
    update, read = key_type.kinds
    values = rng.choice([[1], [1, 2, 3], [2, 3, 7], [5, -1], range(-4, 5), range(1, 20)])
    updates = []
    for at in range(rng.randint(1, 7)):
        result = rng.choice([OK, OK, UNKNOWN, UNKNOWN, FAIL])
        ended = at + rng.choice([0, 0.5, 2])
        updates.append(Operation(f"w{at}", update, "x", at, ended, result, rng.choice(values)))
    chance = {OK: 0.98, UNKNOWN: 0.5, FAIL: 0.02}
    applied = [operation for operation in updates if rng.random() < chance[operation.result]]

    def read_at(at, client, visibility):
        source = applied if rng.random() < 0.85 else rng.sample(updates, len(updates) // 2 + 1)
        seen = [u.value for u in source if u.began <= at + 1 and rng.random() < visibility]
        value = sum(seen) if key_type is CounterKey else seen
        return Operation(client, read, "x", at, at + rng.choice([0, 1, 1, 1]), OK, value)

    times = rng.sample(range(0, 8, 2), rng.randint(0, 3))
    earlier = [read_at(at, rng.choice("abc"), visibility=0.8) for at in times]
    finals = [read_at(rng.randint(10, 13), client, visibility=1) for client in "abc"]
    return updates + earlier + finals


@pytest.mark.parametrize("key_type", [SetKey, CounterKey])
def test_random_histories(key_type):
    verdicts = Counter()
    for seed in range(2000):
        history = random_history(key_type, random.Random(seed))
        verdict = verdict_of_the_rules(key_type, history)
        assert_agrees_with_the_specification(verdict, history)
        assert_is_decisive(verdict, history)
        assert_agrees_with_the_specification(judge(history).verdict, history)
        verdicts[verdict] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) > 400
