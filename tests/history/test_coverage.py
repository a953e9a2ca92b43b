"""A history need not test each of many keys, but a key or shard that never works is reported."""

import random

import pytest

from faultline.history.checker import judge
from faultline.history.operation import FAIL, OK, UNKNOWN
from tests.history import correct_stores
from tests.history.test_evidence import done, outage, pairs


@pytest.mark.parametrize("model", correct_stores.MODELS)
def test_a_correct_store_is_valid(model):
    assert correct_stores.failures(model, runs=25) == {}


def dictionary(keys, is_down):
    """Read and then write 700 random keys. ``is_down`` takes the time and the key's number."""
    rng = random.Random(1)
    store = {}
    history = []
    for at in range(1, 700):
        key = rng.randrange(keys)
        if is_down(at, key):
            history += outage(range(at, at + 1), key=f"k{key}")
        else:
            history.append(done(at, "read", store.get(key), key=f"k{key}"))
            history.append(done(at + 0.5, "write", at, key=f"k{key}"))
            store[key] = at
    return history


@pytest.mark.parametrize("keys", [200, 5000])
@pytest.mark.parametrize("shards_down", [3, 1])
def test_keys_that_were_used_only_during_an_outage_get_a_note(keys, shards_down):
    verdict = judge(dictionary(keys, lambda at, key: 200 < at < 400 and key % 3 < shards_down))
    assert verdict
    assert "but no operation" in verdict.reason


def test_a_busy_key_may_be_used_only_during_an_outage():
    history = pairs(range(10), key="a") + outage(range(10, 50), key="b")
    history += pairs(range(50, 60), key="c")
    assert judge(history).reason.endswith("but no operation on 'b' succeeded: down")


@pytest.mark.parametrize(
    ("keys", "is_down"),
    [
        pytest.param(200, lambda at, key: key % 3 == 0, id="one shard"),
        pytest.param(5000, lambda at, key: key % 3 == 0, id="one shard of rarely used keys"),
        pytest.param(200, lambda at, key: key % 3 == 0 or 200 < at < 300, id="and an outage"),
        pytest.param(20, lambda at, key: key == 0 or at % 29 == 0, id="one key, among timeouts"),
    ],
)
def test_keys_that_never_work_make_the_verdict_unknown_unless_the_test_allows_it(keys, is_down):
    history = dictionary(keys, is_down)
    assert repr(judge(history)).startswith("unknown: no operation")
    assert judge(history, allow=["no-recovery"])


def test_a_key_that_can_be_read_but_never_written_is_not_put_down_to_an_outage():
    history = pairs(range(20))
    for at in range(20):
        history += [
            done(at + 0.1, "write", at, FAIL, key="y"),
            done(at + 0.2, "read", None, key="y"),
        ]
    assert repr(judge(history)).startswith("unknown: no read observed an update to 'y'")


def rejected_swaps(seconds, expects):
    """Write, fail to swap and read in each second. ``expects`` maps the value to the swap's."""
    swaps = [done(at + 0.2, "swap", [expects(at), -at], FAIL) for at in seconds]
    return pairs(seconds) + swaps


@pytest.mark.parametrize("attempts", [1, 30])
def test_a_swap_that_never_succeeds_although_the_value_matches_is_not_valid(attempts):
    verdict = judge(rejected_swaps(range(1, 1 + attempts), expects=lambda value: value))
    assert verdict.verdict == "unknown"
    assert "failed although the expected value matched" in verdict.reason


@pytest.mark.parametrize(
    ("attempts", "expects", "verdict"),
    [(30, int, "unknown"), (3, int, "unknown"), (2, int, "valid"), (30, str, "valid")],
)
def test_swaps_must_keep_succeeding_if_the_value_matches(attempts, expects, verdict):
    history = [
        done(0, "swap", [None, "first"], OK),
        *rejected_swaps(range(1, 1 + attempts), expects),
    ]
    assert judge(history).verdict == verdict


def test_a_swap_may_fail_if_an_unanswered_write_could_have_changed_the_value():
    history = [*pairs(range(3)), done(3, "write", 3, UNKNOWN), done(4, "swap", [2, 4], FAIL)]
    assert judge([done(-1, "swap", [7, 8], FAIL), *history])
