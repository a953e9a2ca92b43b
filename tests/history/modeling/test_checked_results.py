"""Models that accept or reject a result, instead of predicting it."""

import random
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass, replace
from typing import ClassVar

import pytest

from faultline import UNANSWERED, checks_result
from faultline.history.checker import judge
from faultline.history.modeling.named_model import import_model
from faultline.history.operation import FAIL, OK, UNKNOWN, read
from tests.history.modeling.test_model_specification import call
from tests.history.modeling.test_models import TIMEOUT, UNSET, kill, lock_call, recorded


class Log:
    """Offsets increase, but may have gaps. A poll may stop early, but must not skip a record."""

    def __init__(self):
        self.items = []
        self.offsets = {}

    @checks_result
    def append(self, item, result):
        self.items.append(item)
        if result is not UNANSWERED:
            self.place(item, result)

    @checks_result
    def poll(self, result):
        if result is UNANSWERED:
            return
        assert len(result) <= len(self.items), "there are too many records"
        for (offset, item), expected in zip(result, self.items, strict=False):
            assert item == expected, f"expected {expected}, got {item}"
            self.place(item, offset)

    def place(self, item, offset):
        known = self.offsets.setdefault(item, offset)
        assert offset == known, f"{item} moved from offset {known} to {offset}"
        offsets = [self.offsets[other] for other in self.items if other in self.offsets]
        assert offsets == sorted(set(offsets)), f"offset {offset} of {item} is out of order"


class Accounts:
    """The server chooses each account's ID. A query must return every account of an owner."""

    def __init__(self):
        self.owners = {}
        self.ids = {}

    @checks_result
    def create(self, name, owner, result):
        self.owners[name] = owner
        self.ids[name] = result

    @checks_result
    def query(self, owner, result):
        if result is UNANSWERED:
            return
        names = {name for name in self.owners if self.owners[name] == owner}
        assert set(result) == names, f"expected {sorted(names)}"
        for name in result:
            if self.ids[name] is UNANSWERED:
                self.ids[name] = result[name]
            assert result[name] == self.ids[name], f"the ID of {name} changed"


class Watched(Log):
    """Each watcher gets every event once, in order."""

    def __init__(self):
        super().__init__()
        self.positions = Counter()

    @checks_result
    def watch(self, watcher, result):
        if result is UNANSWERED:  # the watcher asks for the same event again
            return
        revision, item = result
        position = self.positions[watcher]
        assert item not in self.items[:position], f"went back to revision {revision}"
        assert item in self.items, f"{item} was never written"
        assert item == self.items[position], f"dropped {self.items[position]}"
        self.place(item, revision)
        self.positions[watcher] += 1


class Tokens:
    def __init__(self):
        self.lowest = 1

    @checks_result
    def acquire(self, result):
        if result is UNANSWERED:
            return
        assert result >= self.lowest, f"the token must be at least {self.lowest}"
        self.lowest = result + 1


class Jobs:
    """Delivers jobs in any order, and any number of times until they are acknowledged."""

    def __init__(self):
        self.pending = set()

    def put(self, job):
        self.pending.add(job)

    def ack(self, job):
        self.pending.discard(job)

    @checks_result
    def get(self, result):
        if result is None:
            assert not self.pending, f"{min(self.pending)} was lost"
        elif result is not UNANSWERED:
            assert result in self.pending, f"{result} is not pending"


class Bag:
    """Delivers items in any order, exactly once. Nobody knows what an unanswered call took."""

    def __init__(self):
        self.items = set()
        self.count = 0

    def put(self, item):
        self.items.add(item)
        self.count += 1

    @checks_result
    def take(self, result):
        if result is None:
            assert self.count == 0
        elif result is not UNANSWERED:
            assert self.count > 0
            assert result in self.items
            self.items.remove(result)
        self.count = max(0, self.count - 1)


APPENDS = [("append", "a", 3), ("append", "b", TIMEOUT), ("append", "c", 9)]
POLLED = [*APPENDS, ("poll", [(3, "a"), (5, "b")])]
WATCHED = [*APPENDS, ("watch", "w", (3, "a")), ("watch", "w", TIMEOUT)]
CREATED = [("create", "x", "ann", 71), ("create", "y", "ann", TIMEOUT)]
QUERIED = [*CREATED, ("query", "ann", {"x": 71, "y": 12})]
DELIVERED = [("put", "a", UNSET), ("get", "a"), ("get", TIMEOUT), ("get", "a")]
#: A model, the calls so far, the last request, a right and a wrong result, and the model's reason.
BUGS = {
    "missing query result": (
        Accounts,
        QUERIED,
        ("query", "ann"),
        {"x": 71, "y": 12},
        {"x": 71},
        "expected ['x', 'y']",
    ),
    "changed ID": (
        Accounts,
        QUERIED,
        ("query", "ann"),
        {"x": 71, "y": 12},
        {"x": 71, "y": 13},
        "the ID of y changed",
    ),
    "zero offset": (Log, APPENDS, ("append", "d"), 10, 0, "offset 0 of d is out of order"),
    "inconsistent offset": (
        Log,
        POLLED,
        ("poll",),
        [(3, "a"), (5, "b"), (9, "c")],
        [(3, "a"), (6, "b"), (9, "c")],
        "b moved from offset 5 to 6",
    ),
    "watch goes back": (Watched, WATCHED, ("watch", "w"), (5, "b"), (3, "a"), "went back to"),
    "watch drops an event": (
        Watched,
        [*WATCHED, ("poll", [(3, "a"), (5, "b")])],
        ("watch", "w"),
        (5, "b"),
        (9, "c"),
        "dropped b",
    ),
    "reused fencing token": (
        Tokens,
        [("acquire", 4), ("acquire", TIMEOUT)],
        ("acquire",),
        5,
        4,
        "the token must be at least 5",
    ),
    "lost job": (Jobs, DELIVERED, ("get",), "a", None, "a was lost"),
    "acknowledged job": (Jobs, [*DELIVERED, ("ack", "a", UNSET)], ("get",), None, "a", "a is not"),
}


@pytest.mark.parametrize("bug", BUGS)
def test_a_model_accepts_a_right_result_and_says_why_it_rejects_a_wrong_one(bug):
    model, calls, request, right, wrong, reason = BUGS[bug]
    verdict = recorded(*calls, (*request, right)).judge(model=model)
    assert verdict, verdict

    verdict = recorded(*calls, (*request, wrong)).judge(model=model)
    assert verdict.verdict == "invalid"
    assert f"the model rejected that ({reason}" in verdict.reason


def test_a_violation_shows_the_state_before_the_call_and_the_calls_that_the_reason_names():
    appends = [("append", f"item-{number}", number + 100) for number in range(12)]
    verdict = recorded(*appends, ("poll", [(100, "item-0"), (102, "item-2")])).judge(model=Log)
    assert [str(use) for use in verdict.witness[:2]] == [
        "'jobs'.append('item-1'): 101",
        "'jobs'.append('item-2'): 102",
    ]

    assert recorded(("append", "a", 3), ("append", "b", 3)).judge(model=Log).reason == (
        "'jobs'.append('b') returned 3 to MainThread, but the model rejected that (offset 3 of b is"
        " out of order), and no other order of the calls explains it. The model's state was"
        " Log(items=['a'], offsets={'a': 3})"
    )


@pytest.mark.parametrize("outcome", [OK, UNKNOWN])
def test_the_reason_does_not_blame_a_value_from_a_call_that_was_still_running(outcome):
    calls = [
        call(("append", "a"), 1, outcome, 0, 9),
        call(("append", "b"), 2, OK, 0, 9),
        call(("append", "c"), 3, OK, 0, 9),
        call(("poll",), [[1, "a"], [1, "b"]], OK, 1, 2),
    ]
    assert "too many records" not in judge(calls, model=Log).reason


def test_many_concurrent_calls_with_increasing_results_get_a_verdict():
    tokens = random.Random(0).sample(range(1, 100), 50)
    calls = [call(("acquire",), token, OK, at, at + 50) for at, token in enumerate(tokens)]
    assert judge(calls, model=Tokens)


def test_a_saved_history_can_be_checked_and_an_assert_needs_no_message(tmp_path):
    (tmp_path / "ids.py").write_text(
        "import faultline\n"
        "class Ids:\n"
        "    @faultline.checks_result\n"
        "    def new(self, result):\n"
        "        assert result is faultline.UNANSWERED or result[0] > 0\n"
    )
    history = recorded(("new", (1,)), ("new", TIMEOUT), ("new", (0,)))
    saved = read(history.lines())
    verdict = judge(saved, model=import_model(f"{tmp_path}/ids.py:Ids"))
    assert "(assert result is faultline.UNANSWERED or result[0] > 0)" in verdict.reason


def test_a_model_gets_the_result_as_the_client_saw_it():
    class Typed:
        @checks_result
        def get(self, name, result):
            assert result == (name.encode(), {1: {2}})
            result[1].clear()  # every try gets its own copy

    assert recorded(("get", "a", (b"a", {1: {2}}))).judge(model=Typed)


class Rising:
    def __init__(self):
        self.last = None

    @checks_result
    def get(self, *_arguments, result):
        if result is not UNANSWERED:
            assert self.last is None or result >= self.last, "went back"
            self.last = result


@pytest.mark.parametrize("argument", ["a", [1, 2]])
def test_a_set_that_shrinks_is_not_excused_by_reading_it_as_a_list(argument):
    verdict = recorded(("get", argument, {1, 2}), ("get", argument, {2})).judge(model=Rising)
    assert verdict.verdict == "invalid"
    assert "returned {2} to" in verdict.reason


def test_a_rejection_is_not_excused_by_reading_the_arguments_as_lists():
    class Subsets:
        @checks_result
        def contains(self, whole, part, result):
            assert result == (whole >= part)

    calls = [("contains", {2}, {1, 2}, True), ("contains", [2], [2], True)]
    assert recorded(*calls).judge(model=Subsets).verdict == "invalid"


def test_binary_results_stay_bytes_even_if_some_of_them_are_valid_text():
    calls = [("get", "name", number.to_bytes(8)) for number in range(126, 130)]
    assert recorded(*calls).judge(model=Rising)
    assert recorded(*calls[::-1]).judge(model=Rising).verdict == "invalid"
    assert recorded(calls[1], calls[0]).judge(model=Rising).verdict == "invalid"


def test_bytes_that_a_client_passes_back_match_the_result_that_they_came_from():
    class Sessions(Jobs):
        @checks_result
        def open(self, _user, result):
            self.put(result)

    calls = [("open", "ann", b"s1"), ("get", b"s1"), ("ack", b"s1", UNSET), ("get", None)]
    assert recorded(*calls).judge(model=Sessions)


def test_a_client_that_forgets_to_decode_its_results_is_told_so():
    verdict = recorded(("put", "a", UNSET), ("get", b"a")).judge(model=Jobs)
    assert verdict.verdict == "unknown"
    assert "decode the results before you record them" in verdict.reason


def test_a_wrong_result_that_spells_a_numeric_argument_is_a_violation():
    calls = [("get", 1, "2"), ("get", 2, "3"), ("get", 3, "2")]
    assert recorded(*calls).judge(model=Rising).verdict == "invalid"


def test_results_that_a_new_instance_accepts_too_are_no_evidence():
    puts = [("put", f"job-{number}", UNSET) for number in range(3)]
    acks = [("ack", f"job-{number}", UNSET) for number in range(3)]
    assert recorded(*puts, *acks, ("get", None)).judge(model=Jobs).verdict == "unknown"
    assert recorded(*puts, ("get", "job-1")).judge(model=Jobs)


class Consensus:
    def __init__(self):
        self.proposals = 0
        self.chosen = None

    @checks_result
    def propose(self, _value, result):
        self.proposals += 1
        if result is not UNANSWERED:
            assert self.chosen in (None, result)
            self.chosen = result


class Overwritten:
    @checks_result
    def write(self, value, result):
        assert result is UNANSWERED or result == "OK"
        self.value = value


@pytest.mark.parametrize(
    ("model", "calls", "expected"),
    [
        (Rising, [("get", number) for number in range(1, 50)], "valid"),
        (Rising, [("get", 1), ("get", TIMEOUT), ("get", 1)], "valid"),
        (Consensus, [("propose", value, "a") for value in "abc"], "valid"),
        (Rising, [("get", 1), ("get", TIMEOUT)], "unknown"),
        (Consensus, [("propose", "a", "a")], "unknown"),
        (Accounts, [("create", name, "ann", ord(name)) for name in "xyz"], "unknown"),
        (Overwritten, [("write", 1, "OK")] * 3, "unknown"),
    ],
)
def test_checked_results_are_evidence_if_they_constrain_each_other(model, calls, expected):
    assert recorded(*calls).judge(model=model).verdict == expected


def test_an_override_of_a_checking_method_must_be_marked_too():
    class Logged(Tokens):
        def acquire(self, result=UNANSWERED):
            super().acquire(result)

    verdict = recorded(("acquire", 1), ("acquire", 2)).judge(model=Logged)
    assert verdict.verdict == "unknown"
    assert "Logged.acquire() overrides a method that checks its result" in verdict.reason


@pytest.mark.parametrize("result", [1, TIMEOUT])
def test_a_method_that_takes_the_result_first_is_told_to_take_it_last(result):
    model = type("Model", (), {"append": checks_result(lambda self, result, item: None)})
    model.size = lambda self: 0
    verdict = recorded(("append", "a", result), ("size", 1)).judge(model=model)
    assert "must take `result` as its last argument" in verdict.reason


def test_comparing_a_stored_unanswered_result_points_at_the_line_in_the_model():
    class Unique(Accounts):
        @checks_result
        def create(self, name, owner, result):
            assert result is UNANSWERED or result not in self.ids.values()
            super().create(name, owner, result)

    calls = [("create", "x", "ann", TIMEOUT), ("create", "y", "ann", 1), ("create", "z", "ann", 1)]
    reason = recorded(*calls).judge(model=Unique).reason
    assert f"can only be compared with `is` ({__file__}, line" in reason
    assert "`assert`" not in reason


class FencedLock(Tokens):
    undo_if_killed: ClassVar = {"acquire": "release"}
    holder = None

    @checks_result
    def acquire(self, owner, result):
        if result is None or (result is UNANSWERED and self.holder):
            return
        assert self.holder is None, "the lock is held"
        super().acquire(result)
        self.holder = owner

    @checks_result
    def release(self, owner, result):
        assert result is UNANSWERED or result == (self.holder == owner)
        if self.holder == owner:
            self.holder = None


@pytest.mark.parametrize(
    ("faults", "token", "expected"),
    [([kill(2)], 8, "valid"), ([kill(2)], 7, "invalid"), ([kill(6)], 8, "invalid")],
)
def test_a_kill_frees_the_lock_on_each_key_but_does_not_excuse_a_token(faults, token, expected):
    calls = [
        replace(lock_call(client, "acquire", at), of=key, value=value)
        for key, second_token in (("a", 8), ("b", token))
        for client, at, value in (("h1", 1, 7), ("h2", 5, second_token))
    ]
    assert judge(calls, model=FencedLock, faults=faults).verdict == expected


def increases(self, result):
    assert result > 0


def is_not_zero(self, result):
    assert result != 0


def is_a_number(self, result):
    assert isinstance(result, int)
    assert result > 0


def is_true(self, result):
    assert result


@dataclass
class Unnamed:
    number: int


Unnamed.__qualname__ = "Missing"


@pytest.mark.parametrize(
    ("method", "result", "message"),
    [
        (checks_result(increases), TIMEOUT, "If `result is faultline.UNANSWERED`, apply"),
        (checks_result(is_not_zero), TIMEOUT, "can only be compared with `is`"),
        (checks_result(is_true), TIMEOUT, "neither true nor false"),
        (checks_result(is_a_number), TIMEOUT, "got no response, but may have taken effect"),
        (checks_result(increases), UNSET, "did not record one"),
        (checks_result(increases), Unnamed(1), "Missing cannot be passed to Model.new()"),
        (checks_result(lambda self, result: result < 0), 2, "returned False. A method with"),
        (checks_result(lambda self, result: {}[result]), 2, "reject it only with `assert`"),
        (checks_result(lambda self: None), 2, "must take `result` as its last argument"),
        (lambda self, result: None, 2, "mark the method with @faultline.checks_result"),
    ],
)
def test_a_mistake_in_a_model_is_not_blamed_on_the_system(method, result, message):
    model = type("Model", (), {"new": method})
    verdict = recorded(("new", result), ("new", 0)).judge(model=model)
    assert verdict.verdict == "unknown"
    assert message in verdict.reason


def test_a_model_is_refused_if_python_skips_assertions():
    program = (
        "import faultline\n"
        "class Ids:\n"
        "    new = faultline.checks_result(lambda self, result: None)\n"
        "history = faultline.History()\n"
        "with history.call('x', 'new') as new:\n"
        "    new.value = 1\n"
        "print(history.judge(model=Ids))"
    )
    output = subprocess.check_output([sys.executable, "-O", "-c", program], text=True)
    assert "without -O" in output


# The specifications below know nothing of UNANSWERED. They list every result that a correct system
# could give, and the state that follows, so that an unanswered call can be tried with each result.


def log_outcomes(records, method, *arguments):
    if method == "poll":
        return [([*map(list, records[:count])], records) for count in range(len(records) + 1)]
    last = records[-1][0] if records else 0
    # Clients only see multiples of 8, which leaves room for the offsets that nobody saw.
    offsets = {last + 1, *range(last // 8 * 8 + 8, 120, 8)}
    return [(offset, (*records, (offset, *arguments))) for offset in sorted(offsets)]


def bag_outcomes(items, method, *arguments):
    if method == "put":
        return [(None, (*items, *arguments))]
    return [(item, tuple(sorted({*items} - {item}))) for item in items] or [(None, items)]


def jobs_outcomes(pending, method, *arguments):
    if method == "get":
        return [(job, pending) for job in pending] or [(None, pending)]
    jobs = {*pending, *arguments} if method == "put" else {*pending} - {*arguments}
    return [(None, tuple(sorted(jobs)))]


def tokens_outcomes(tokens, _method):
    return [(token, (token,)) for token in range(max(tokens, default=0) + 1, 13)]


SPECIFICATIONS = {
    Log: (log_outcomes, lambda at: [("append", at), ("poll",)]),
    Bag: (bag_outcomes, lambda at: [("put", at), ("take",)]),
    Jobs: (jobs_outcomes, lambda at: [("put", at), ("get",), ("get",), ("ack", at - 1)]),
    Tokens: (tokens_outcomes, lambda _: [("acquire",)]),
}


def has_an_order(outcomes, state, calls):
    answered = [use for use in calls if use.result == OK]
    if not answered:
        return True

    for use in calls:
        if use.result == FAIL or any(other.ended < use.began for other in answered):
            continue
        remaining = [other for other in calls if other is not use]
        for result, new_state in outcomes(state, use.method, *use.arguments):
            is_possible = use.result == UNKNOWN or result == use.value
            if is_possible and has_an_order(outcomes, new_state, remaining):
                return True
    return False


def random_history(model, rng):
    """Run a few calls on a correct system, and then spoil some of their results."""
    outcomes, requests = SPECIFICATIONS[model]
    state = ()
    calls = []
    for at in range(rng.randint(3, 6)):
        request = rng.choice(requests(at))
        outcome = rng.choices((OK, UNKNOWN, FAIL), (12, 4, 1))[0]
        choices = outcomes(state, *request)
        if request[0] == "append":
            choices = choices[1:]
        value, new_state = rng.choice(choices if request[0] == "poll" else choices[:2])
        if outcome == OK or (outcome == UNKNOWN and rng.random() < 0.5):
            state = new_state
        began = at - rng.randint(0, 2)
        ended = began if outcome == UNKNOWN else at + rng.randint(0, 2)
        calls.append(call(request, value, outcome, began, ended))

    for _ in range(rng.randint(0, 4)):
        spoiled = rng.choice(calls)
        spoiled.value = rng.choice([use for use in calls if use.method == spoiled.method]).value
        if spoiled.method in ("get", "take"):
            spoiled.value = rng.choice([None, *range(len(calls))])
    return [replace(use, has_value=use.method not in ("put", "ack")) for use in calls]


@pytest.mark.parametrize("model", SPECIFICATIONS)
def test_random_histories_get_the_specified_verdict(model):
    outcomes, _ = SPECIFICATIONS[model]
    verdicts = Counter()
    for seed in range(150):
        calls = random_history(model, random.Random(seed))
        verdict = judge(calls, model=model)
        assert not any(finding.is_mistake for finding in verdict.findings), verdict

        is_linearizable = has_an_order(outcomes, (), calls)
        assert (verdict.verdict != "invalid") == is_linearizable, (seed, verdict)
        verdicts[is_linearizable] += 1
    assert min(verdicts[True], verdicts[False]) > 5
