"""The search agrees with a brute-force specification, and with the register checker."""

import copy
import random
from collections import Counter
from dataclasses import replace
from itertools import product

import pytest

from bench.suite import simulated
from bench.suite.simulated_calls import DATA_TYPES, Bug, simulate
from faultline.history.checker import judge
from faultline.history.modeling import model_rules
from faultline.history.operation import CALL, FAIL, OK, UNKNOWN, Operation
from faultline.models import Lock, Queue, Transactions
from tests.history.linearizability.test_register_specification import every_timing


def has_an_order(instance, calls):
    """Try every order that has each answered call, no failed one, and any unanswered ones."""
    answered = [call for call in calls if call.result == OK]
    if not answered:
        return True

    for call in calls:
        must_wait = any(other.ended < call.began for other in answered)
        if call.result == FAIL or must_wait:
            continue
        changed = copy.deepcopy(instance)
        result = getattr(changed, call.method)(*copy.deepcopy(call.arguments))
        remaining = [other for other in calls if other is not call]
        if (call.result == UNKNOWN or result == call.value) and has_an_order(changed, remaining):
            return True
    return False


class Register:
    """Its methods have the names of built-in operations, and often leave the state as it is."""

    def __init__(self):
        self.value = None

    def read(self):
        return self.value

    def write(self, value):
        self.value = value

    def swap(self, old, new):
        if self.value != old:
            return False
        self.value = new
        return True


class Stack(Queue):
    """It contradicts the search's guess that values come back in the order of their calls."""

    def get(self):
        return self.items.pop() if self.items else None

    def read_all(self):
        return list(self.items)


class Account:
    def __init__(self):
        self.balance = 0

    def add(self, amount):
        self.balance += amount

    def withdraw(self, amount):
        taken = min(amount, self.balance)
        self.balance -= taken
        return taken


#: Each model's requests, given a value that may be unique, and one that is 1 or 2.
REQUESTS = {
    Queue: lambda value, _: [("put", value), ("get",)],
    Stack: lambda value, _: [("put", value), ("put", value), ("get",), ("read_all",)],
    Register: lambda value, small: [("read",), ("write", value), ("swap", small, value)],
    Account: lambda value, small: [("add", value), ("withdraw", small)],
    Lock: lambda _, small: [("acquire", small), ("release", small)],
    Transactions: lambda value, small: [
        ("transact", ["x", "y"], {}),
        ("transact", ["x"], {"xy"[small - 1]: value}),
    ],
}


def call(request, value, result, began, ended):
    method, *arguments = request
    fields = {"method": method, "arguments": tuple(arguments)}
    return Operation(f"client-{began}", CALL, "x", began, ended, result, value, **fields)


def random_history(model, rng):
    """Run a few calls with many equal timestamps, and then spoil some of their results."""
    instance = model()
    is_unique = rng.random() < 0.5
    latency = rng.choice((1, 2, 4))
    calls = []
    for at in range(rng.randint(2, 8)):
        small = rng.randint(1, 2)
        request = rng.choice(REQUESTS[model](at + 1 if is_unique else rng.randint(1, 2), small))
        result = rng.choices((OK, UNKNOWN, FAIL), (12, 5, 1))[0]
        takes_effect = result == OK or rng.random() < 0.5
        value = getattr(instance, request[0])(*request[1:]) if takes_effect else None
        began = at - rng.randint(0, latency)
        ended = began if result == UNKNOWN else at + rng.randint(0, latency)
        calls.append(call(request, value, result, began, ended))

    for _ in range(rng.randint(0, 3)):
        spoiled = rng.choice(calls)
        spoiled.value = rng.choice(calls).value
    for answered in calls:
        answered.has_value = answered.method not in ("put", "write", "add", "release")
        answered.value = answered.value if answered.has_value else None
    return calls


def compare_with_specification(model, histories, *, may_run_out=False):
    outcomes = Counter()
    for calls in histories:
        verdict = judge(calls, model=model)
        assert not any(finding.is_mistake for finding in verdict.findings), verdict
        if "ran out" in verdict.reason:
            assert may_run_out
            outcomes["ran out"] += 1
            continue

        is_linearizable = has_an_order(model(), calls)
        assert (verdict.verdict != "invalid") == is_linearizable, [*map(str, calls), verdict]
        outcomes[is_linearizable] += 1
    return outcomes


@pytest.mark.parametrize("model", REQUESTS)
def test_random_histories_get_the_specified_verdict(model):
    histories = (random_history(model, random.Random(seed)) for seed in range(500))
    outcomes = compare_with_specification(model, histories)
    assert min(outcomes[True], outcomes[False]) > 25


def test_every_queue_history_of_three_calls_gets_the_specified_verdict():
    choices = [
        (("put", 1), None, OK),
        (("put", 1), None, UNKNOWN),
        (("get",), 1, OK),
        (("get",), None, OK),
        (("get",), None, UNKNOWN),
    ]
    histories = (
        [call(*choice, *times) for choice, times in zip(chosen, timing, strict=True)]
        for timing in list(every_timing(3))[::5]
        for chosen in product(choices, repeat=3)
    )
    assert min(compare_with_specification(Queue, histories).values()) > 500


def test_a_search_that_runs_out_of_memory_is_never_wrong(monkeypatch):
    monkeypatch.setattr(model_rules, "MEMORY", 8000)
    monkeypatch.setattr("faultline.history.modeling.order_search.KEPT_POINTS", 1)
    histories = (random_history(Stack, random.Random(seed)) for seed in range(300))
    outcomes = compare_with_specification(Stack, histories, may_run_out=True)
    assert outcomes["ran out"] > 10
    assert outcomes[True] > 100


def as_call(operation):
    if operation.kind == "read":
        return replace(operation, kind=CALL, method="read")
    if operation.kind == "write":
        fields = {"arguments": (operation.value,), "value": None, "has_value": False}
    else:
        fields = {"arguments": tuple(operation.value), "value": True}
    return replace(operation, kind=CALL, method=operation.kind, **fields)


@pytest.mark.parametrize("values", [0, 4], ids=["unique", "repeated"])
def test_a_register_model_agrees_with_the_register_checker(values):
    verdicts = Counter()
    for seed in range(100):
        rng = random.Random(seed)
        operations = simulated.history(60, clients=4, unanswered=4, values=values, seed=seed)
        reads = [read for read in operations if read.kind == "read" and read.value]
        if reads:
            rng.choice(reads).value = rng.choice(reads).value

        verdict = judge(operations).verdict
        assert judge([as_call(use) for use in operations], model=Register).verdict == verdict
        verdicts[verdict] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) > 10


@pytest.mark.parametrize("name", DATA_TYPES)
@pytest.mark.parametrize("bug", [None, Bug.LOSES_UPDATES, Bug.BREAKS_EVERY_TIME])
def test_clients_that_ask_for_fresh_keys_get_a_verdict_despite_outages(name, bug):
    data_type = DATA_TYPES[name]
    history = simulate(data_type, 3000, seed=1, bug=bug)
    assert sum(call.result == UNKNOWN for call in history) > 20

    verdict = judge(history, model=data_type.model)
    assert verdict.verdict == ("invalid" if bug else "valid")
    assert "no operation succeeded" not in str(verdict)  # spare keys need not show any evidence
