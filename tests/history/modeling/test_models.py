"""Recording calls, and what the verdicts on them say."""

import itertools
import json
import random
import threading
import uuid
from collections import defaultdict, deque
from dataclasses import dataclass, field, replace
from datetime import date
from decimal import Decimal
from enum import Enum

import pytest

import faultline
from faultline.history.checker import judge
from faultline.history.operation import CALL, OK, UNKNOWN, Operation, read
from faultline.models import Lock, Queue, Transactions
from faultline_common.reporting.exit_codes import UsageError

UNSET = object()
TIMEOUT = object()


def recorded(*calls, key="jobs"):
    """Record (method, arguments..., result) tuples, one after another."""
    history = faultline.History()
    for method, *arguments, result in calls:
        with history.call(key, method, *arguments) as call:
            if result is TIMEOUT:
                raise TimeoutError
            if result is not UNSET:
                call.value = result
    return history


def put_and_get(count=3):
    pairs = [[("put", f"job-{n}", UNSET), ("get", f"job-{n}")] for n in range(count)]
    return recorded(*itertools.chain(*pairs))


def test_a_violation_shows_the_state_the_calls_and_the_expected_result():
    puts = [("put", f"job-{number}", UNSET) for number in range(6)]
    history = recorded(puts[0], ("get", "job-0"), *puts[1:], ("get", "job-0"), ("get", "job-1"))

    verdict = history.judge(model=Queue)
    assert verdict.verdict == "invalid"
    assert verdict.reason == (
        "'jobs'.get() returned 'job-0' to MainThread, but the model would have returned 'job-1',"
        " and no other order of the calls explains it. The last agreed state was"
        " Queue(items=['job-1', 'job-2', 'job-3', 'job-4', 'job-5'])"
    )
    assert [str(call).removeprefix("'jobs'.") for call in verdict.witness] == [
        "put('job-0')",
        "get(): 'job-0'",
        "put('job-1')",
        "put('job-3')",
        "put('job-4')",
        "put('job-5')",
        "get(): 'job-0'",
    ]


@pytest.mark.parametrize("result", ["a", "b"])
def test_an_unanswered_get_may_or_may_not_have_taken_an_item(result):
    history = recorded(("put", "a", UNSET), ("put", "b", UNSET), ("get", TIMEOUT), ("get", result))
    assert history.judge(model=Queue)


def test_a_call_that_failed_had_no_effect():
    history = put_and_get()
    with history.call("jobs", "put", "refused") as put:
        put.fail()
    with history.call("jobs", "get") as get:
        get.value = "refused"
    assert history.judge(model=Queue).verdict == "invalid"


def test_each_key_has_its_own_instance_and_other_operations_are_checked_too():
    history = put_and_get()
    with history.call("other", "put", "a"):
        pass
    with history.call("jobs", "get") as get:
        get.value = None
    assert history.judge(model=Queue)

    with history.read("x") as register:
        register.value = "never written"
    assert history.judge(model=Queue).verdict == "invalid"


def test_methods_can_have_the_names_of_built_in_operations():
    class Tally:
        total = 0

        def add(self, amount):
            self.total += amount

        def read(self):
            self.total, total = 0, self.total
            return total

    assert recorded(("add", 2, UNSET), ("read", TIMEOUT), ("add", 3, UNSET), ("read", 3)).judge(
        model=Tally
    )
    assert recorded(("add", 2, UNSET), ("read", 2), ("read", 2)).judge(model=Tally).witness


def test_values_are_equal_as_they_are_for_registers():
    history = recorded(("put", ("a", 1), UNSET), ("get", [b"a", 1.0]))
    assert history.judge(model=Queue)

    numbered = recorded(("transact", [], {1: "a"}, {}), ("transact", [1, 2], {}, {1: "a", 2: None}))
    assert numbered.judge(model=Transactions)


def test_a_model_can_compute_with_decimals_and_use_any_common_type_as_a_key():
    class Ledger:
        def __init__(self):
            self.balances = defaultdict(int)

        def add(self, account, amounts):
            self.balances[account] += sum(amounts.values())
            return self.balances[account]

    for account in (uuid.uuid4(), date(2027, 1, 2), b"\xff"):
        amounts = {(1, "a"): Decimal("0.10")}
        history = recorded(*[("add", account, amounts, Decimal(n) / 10) for n in range(1, 4)])
        assert history.judge(model=Ledger)
        assert next(iter(history)).arguments == (account, amounts)


class Versioned:
    first = (0, 0)

    def __init__(self):
        self.version = self.first

    def advance(self, expected, new):
        if self.version != expected:
            return False
        self.version = new
        return True


@pytest.mark.parametrize(
    ("second_call", "expected"),
    [
        (((0, 1), (1, 1), True), "valid"),
        (((0, 0), (1, 1), False), "valid"),
        (((0, 0), (1, 1), True), "invalid"),
    ],
)
def test_a_model_gets_tuples_as_tuples(second_call, expected):
    history = recorded(("advance", (0, 0), (0, 1), True), ("advance", *second_call))
    assert history.judge(model=Versioned).verdict == expected


@pytest.mark.parametrize(("sent", "read_back"), [("x", b"x"), ((0, 1), [0, 1])])
def test_a_client_can_pass_a_value_back_in_the_type_that_the_store_returned(sent, read_back):
    class Cell(Versioned):
        first = None

        def get(self):
            return self.version

    calls = [("advance", None, sent, True), ("get", read_back), ("advance", read_back, "y", True)]
    assert recorded(*calls).judge(model=Cell)
    assert recorded(*calls, ("get", read_back)).judge(model=Cell).verdict == "invalid"


def test_a_model_that_expects_lists_and_strings_does_not_blame_the_system():
    class Text:
        text = ""

        def append(self, chunks):
            self.text += chunks.pop()
            return self.text

    assert recorded(("append", (b"a",), b"a"), ("append", (b"b",), b"ab")).judge(model=Text)

    class WithLists(Versioned):
        def __init__(self):
            self.version = [0, 0]

    verdict = recorded(("advance", (0, 0), (0, 1), True)).judge(model=WithLists)
    assert verdict.verdict == "unknown"
    assert "use the same types in the model as in the clients" in verdict.reason


class Store:
    def __init__(self):
        self.values = {}

    def transact(self, reads, writes):
        seen = {name: self.values.get(name) for name in reads}
        self.values.update(writes)
        return seen


@pytest.mark.parametrize(
    ("model", "seen", "expected"),
    [
        (Transactions, "red", "valid"),
        (Transactions, None, "invalid"),
        (Store, "red", "valid"),
        (Store, "blue", "invalid"),
    ],
)
def test_plain_json_can_have_numbered_items(model, seen, expected):
    call = {"process": "a", "kind": "call", "of": "db", "result": "ok", "method": "transact"}
    lines = [
        call | {"began": 1, "ended": 2, "arguments": [[], {"1": "red"}], "value": {}},
        call | {"began": 3, "ended": 4, "arguments": [[1], {}], "value": {"1": seen}},
    ]
    assert judge(read("\n".join(map(json.dumps, lines))), model=model).verdict == expected


@pytest.mark.parametrize(
    ("seen", "expected", "difference"),
    [
        ([*range(99), -1], [*range(100)], "[99]: -1 versus 99"),
        ([*range(99)], [*range(100)], "[99]: nothing versus 99"),
        ([*range(99, 0, -1), 100], {*range(1, 100), 101}, "[99]: 100 versus 101"),
        ({"log": [0] * 99}, {"log": [0] * 98 + [1]}, "['log'][98]: 0 versus 1"),
        ("a" * 300 + "b", "a" * 300 + "c", "[290:]: 'aaaaaaaaaab' versus 'aaaaaaaaaac'"),
    ],
)
def test_a_mismatch_between_long_results_shows_the_first_difference(seen, expected, difference):
    verdict = recorded(("put", expected, UNSET), ("get", seen)).judge(model=Queue)
    assert f"(first difference at {difference})" in verdict.reason


def test_an_argument_that_cannot_be_restored_is_refused():
    color = Enum("Color", "RED").RED
    verdict = recorded(("put", [color], UNSET), ("get", [color])).judge(model=Queue)
    assert verdict.verdict == "unknown"
    assert "Color cannot be passed to Queue.put()" in verdict.reason


@pytest.mark.parametrize(
    ("convert", "seen", "expected"),
    [
        (set, [9, 10], "valid"),
        (set, [10, 9], "valid"),
        (set, [9, 10, 10], "invalid"),
        (sorted, {9, 10}, "valid"),
        (sorted, {9.0, 10}, "valid"),
        (sorted, [10, 9], "invalid"),
    ],
)
def test_order_only_matters_if_the_model_does_not_return_a_set(convert, seen, expected):
    class Members(Queue):
        def read(self):
            return convert(self.items)

    history = recorded(("put", 9, UNSET), ("put", 10, UNSET), ("read", seen))
    assert history.judge(model=Members).verdict == expected


def test_recording_a_result_that_the_model_never_returns_does_not_blame_the_system():
    verdict = recorded(("put", "a", 1), ("get", "a")).judge(model=Queue)
    assert verdict.verdict == "unknown"
    assert "Queue.put('a') returns nothing, but client MainThread recorded 1" in verdict.reason
    assert recorded(("get", "invented")).judge(model=Queue).verdict == "invalid"


def test_neither_the_client_nor_the_model_can_change_the_recorded_arguments():
    class Batches(Queue):
        def put(self, batch):
            self.items.append(batch.pop())

    history = faultline.History()
    batch = ["a"]
    with history.call("jobs", "put", batch):
        batch.clear()
    with history.call("jobs", "get") as get:
        get.value = "a"
    assert history.judge(model=Batches)


def test_a_model_can_be_built_from_local_classes_and_functions():
    @dataclass(slots=True)
    class Topics:
        topics: defaultdict = field(default_factory=lambda: defaultdict(lambda: deque(maxlen=9)))

        def put(self, item):
            self.topics["main"].append(item)

        def get(self):
            return self.topics["main"].popleft()

    assert put_and_get().judge(model=Topics)


def test_transactions_must_be_strictly_serializable():
    setup = ("transact", [], {"x": 0}, {})
    first = ("transact", ["x"], {"x": 1}, {"x": 0})
    assert recorded(setup, first, ("transact", ["x"], {}, {"x": 1})).judge(model=Transactions)

    # This is serializable, but only if the read goes back in time.
    stale = recorded(setup, first, ("transact", ["x"], {}, {"x": 0}))
    assert stale.judge(model=Transactions).verdict == "invalid"


@pytest.mark.parametrize(
    ("calls", "reason"),
    [
        ([("put", "a", UNSET)] * 3, "no call on 'jobs' returned a result that shows the effect"),
        ([("put", "a", TIMEOUT), ("get", None)], "no call on 'jobs' returned a result"),
        ([("put", "a", UNSET), ("get", "a"), *[("put", 1, TIMEOUT), ("get", None)] * 6], ""),
        ([*[("put", "a", TIMEOUT)] * 6, ("get", "a")], "no `put()` succeeded"),
        ([("put", 5, UNSET), ("get", b"5")], "returned the string '5', but the model has it"),
        ([("put", object(), UNSET), ("get", None)], "a value of type object, which cannot be"),
    ],
)
def test_a_valid_verdict_needs_evidence(calls, reason):
    verdict = recorded(*calls).judge(model=Queue)
    assert verdict.verdict == ("unknown" if reason else "valid")
    assert reason in verdict.reason


def test_calls_need_a_model_and_a_model_needs_calls():
    assert "need a model" in put_and_get().judge().reason
    assert not put_and_get().judge_registers()

    history = faultline.History()
    with history.write("jobs", 1), history.read("jobs") as register:
        register.value = 1
    assert "contains no calls" in history.judge(model=Queue).reason
    with history.call("jobs", "get") as get:
        get.value = "anything"
    assert history.judge(model=Queue).reason.startswith("'jobs' has calls, but was also used with")


class Raises(Queue):
    def get(self):
        return self.items[5]


class Random(Queue):
    rng = random.Random(1)

    def get(self):
        return self.rng.choice([super().get(), None])


class SharesItsItems:
    items = []  # noqa: RUF012 - this is the mistake
    put = Queue.put
    get = Queue.get


class UsesAGlobal(Queue):
    def put(self, item):
        GLOBAL_ITEMS.append(item)

    def get(self):
        return GLOBAL_ITEMS.pop() if GLOBAL_ITEMS else None


GLOBAL_ITEMS = []


class HoldsALock(Queue):
    def put(self, item):
        self.lock = threading.Lock()


class ReturnsAnObject(Queue):
    def get(self):
        return object()


class ReturnsFromPut(Queue):
    def put(self, item):
        super().put(item)
        return len(self.items)


class NeedsAnArgument(Queue):
    def __init__(self, size):
        self.size = size


@pytest.mark.parametrize(
    ("model", "reason"),
    [
        (Raises, f"Raises.get() raised IndexError: list index out of range ({__file__}, line"),
        (Random, "Random is not deterministic"),
        (UsesAGlobal, "UsesAGlobal is not deterministic"),
        (SharesItsItems, "changes its class attribute `items`"),
        (HoldsALock, "HoldsALock cannot be copied"),
        (ReturnsAnObject, "returned a value of type object, which cannot be compared"),
        (ReturnsFromPut, "put('job-0') can return 1, but client MainThread did not record"),
        (NeedsAnArgument, "Creating NeedsAnArgument without arguments raised TypeError"),
        (Lock, "Lock has no method 'put'"),
        (Queue(), "The model must be a class"),
    ],
)
def test_a_mistake_in_the_model_neither_passes_nor_blames_the_system(model, reason):
    history = put_and_get()
    with history.call("other", "put", "a"):
        pass

    verdict = history.judge(model=model)
    assert verdict.verdict == "unknown"
    assert reason in verdict.reason
    assert any(finding.is_mistake for finding in verdict.findings)


def test_a_history_cannot_call_what_every_object_inherits():
    verdict = recorded(("__setattr__", "items", ["a"], UNSET), ("get", "a")).judge(model=Queue)
    assert "has no method '__setattr__'" in verdict.reason


def test_a_search_that_runs_out_of_time_is_unknown(monkeypatch):
    puts = [("put", f"job-{number}", TIMEOUT) for number in range(30)]
    history = recorded(("put", "a", UNSET), ("get", "a"), *puts, ("get", "a"))
    assert "before checking every key" in history.judge(seconds=-1, model=Queue).reason

    ticks = itertools.count()
    monkeypatch.setattr("time.monotonic", lambda: next(ticks))
    verdict = history.judge(seconds=5000, model=Queue)
    assert verdict.verdict == "unknown"
    assert "ran out of time while checking 33 calls on 'jobs' (30 unanswered)" in verdict.reason


def test_a_key_that_is_too_hard_does_not_hide_a_violation_on_another():
    puts = [("put", f"job-{number}", TIMEOUT) for number in range(30)]
    history = recorded(*puts, ("get", "never sent"))
    with history.call("easy", "get") as get:
        get.value = "never sent"
    assert "'easy'.get() returned" in history.judge(seconds=3600, model=Queue).reason


def test_a_history_yields_its_operations_and_survives_being_saved(tmp_path):
    history = recorded(("put", "a", UNSET), ("get", None), ("get", TIMEOUT))
    with history.write("x", 1):
        pass

    summary = [(use.method, use.arguments, use.result, use.value, use.has_value) for use in history]
    assert summary == [
        ("put", ("a",), "ok", None, False),
        ("get", (), "ok", None, True),
        ("get", (), "unknown", None, False),
        ("", (), "ok", 1, True),
    ]
    assert read(history.save(tmp_path / "file").read_text(), strict=True) == list(history)


@pytest.mark.parametrize("fields", [{}, {"method": 5}, {"method": "put", "arguments": "a"}])
def test_a_call_in_a_file_needs_a_method_and_a_list_of_arguments(fields):
    line = {"process": 1, "kind": "call", "of": "x", "began": 1, "ended": 2, "result": "ok"}
    with pytest.raises(UsageError, match=r"line 1: The '\w+' of a call must be"):
        read(json.dumps(line | fields))


def lock_call(client, method, at, result=OK):
    fields = {"method": method, "arguments": (client,), "has_value": method == "acquire"}
    value = True if method == "acquire" else None
    return Operation(client, CALL, "lock", at, at + 0.1, result, value, **fields)


def kill(at, host="h1", target="client-1", traits=("kills",)):
    times = {"requested": at, "began": at + 1, "ended": at + 1}
    return {"id": "kill-1", "host": host, "target": target, "text": "", "traits": traits, **times}


OVERLAP = [lock_call("h1", "acquire", 1), lock_call("h2", "acquire", 5)]


@pytest.mark.parametrize(
    ("fault", "processes", "is_violation"),
    [
        (kill(2), {}, False),
        (kill(4.9), {}, False),  # the lock has passed on before the kill is logged
        (kill(2, target="client-3"), {"h1": "client-3"}, False),
        (kill(6), {}, True),
        (kill(-1), {}, True),
        (kill(2, host="h2"), {}, True),
        (kill(2, target="client-2"), {}, True),
        (kill(2, target="redis"), {}, True),
        (kill(2, traits=["freezes"]), {}, True),
    ],
)
def test_a_lock_may_only_end_when_its_own_holder_is_killed(fault, processes, is_violation):
    verdict = judge(OVERLAP, model=Lock, faults=[fault], processes=processes)
    assert (verdict.verdict == "invalid") == is_violation


def test_a_kill_does_not_excuse_a_later_overlap_by_the_restarted_client():
    before = [lock_call("h1", "acquire", -5), lock_call("h1", "release", -4)]
    assert judge([*before, *OVERLAP], model=Lock, faults=[kill(-2)]).verdict == "invalid"


def test_a_client_that_is_killed_while_it_acquires_the_lock_may_have_held_it():
    refused = replace(lock_call("h2", "acquire", 1.5), value=False)
    calls = [lock_call("h1", "acquire", 1, UNKNOWN), refused, lock_call("h2", "acquire", 5)]
    assert judge(calls, model=Lock, faults=[kill(2)]).verdict == "valid"
    assert judge(calls, model=Lock).verdict == "invalid"


def test_a_register_stays_invalid_after_a_kill_but_its_report_mentions_the_kill():
    swaps = [
        Operation(client, "swap", "holder", at, at + 0.1, OK, [None, client])
        for client, at in (("h1", 1), ("h2", 5))
    ]
    verdict = judge(swaps, faults=[kill(2)])
    assert verdict.verdict == "invalid"
    assert "but client h1 was killed in between" in verdict.reason
    assert "killed" not in judge(swaps, faults=[kill(6)]).reason
