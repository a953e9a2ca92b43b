"""What the outcome of `chaos(check=...)` means for a run."""

import sys
import unittest
from functools import partial

import numpy as np
import pytest

import faultline
from faultline.history.circumstances import Circumstances
from faultline.testing.chaos.search.user_check import FinishedHistory, run_check


def outcome(check, read_value=1, **circumstances):
    history = faultline.History()
    with history.write("x", 1):
        pass
    with history.read("x") as read:
        read.value = read_value
    return run_check(check, FinishedHistory(history.lines(), Circumstances(**circumstances)))


def violation(check, **options):
    result = outcome(check, **options)
    (finding,) = result.findings
    assert finding.is_violation
    assert result.error is None
    return finding


def place(function, offset):
    return f"test_user_check.py:{function.__code__.co_firstlineno + offset}"


@pytest.mark.parametrize("result", [None, True, np.True_])
def test_a_check_passes(result):
    assert not outcome(lambda _: result).findings


@pytest.mark.parametrize("result", [False, np.False_])
def test_false_is_a_violation(result):
    def check(_history):
        return result

    assert violation(partial(check)).reason.endswith(f"{place(check, 0)} returned False")


def test_a_failed_assertion_shows_its_message_and_its_place():
    def check(history):
        assert [operation.kind for operation in history] == ["write"], "one too many"

    assert violation(check).reason.endswith(f"{place(check, 1)}: one too many")
    assert "['write', 'read']" in "\n".join(outcome(check).details)


def test_an_assertion_without_a_message_shows_its_source():
    def check(_history):
        raise AssertionError

    assert violation(check).reason.endswith(": raise AssertionError")


@pytest.mark.parametrize(
    "helper",
    [
        partial(pytest.fail, "wrong"),
        partial(unittest.TestCase().assertEqual, 1, 2),
        partial(np.testing.assert_equal, 1, 2),
    ],
)
def test_a_librarys_assertion_is_placed_in_the_users_code(helper):
    def check(_history):
        helper()

    assert f"{place(check, 1)}: " in violation(check).reason


def test_the_anomaly_depends_on_the_assertion_but_not_on_its_message():
    def require(condition, message):
        assert condition, message

    def check(history):
        value = list(history)[-1].value
        require(value < 10, f"{value} is too large")
        require(value > 0, f"{value} is too small")

    large, larger, small = (violation(check, read_value=value) for value in (10, 11, 0))
    assert large.anomalies == larger.anomalies != small.anomalies


def test_a_returned_verdict_is_adopted_without_being_logged(caplog):
    def check(history):
        return history.judge()

    assert not outcome(check).findings
    assert "'x'" in violation(check, read_value=None).reason
    (unknown,) = outcome(check, gaps=["h2 did not respond"]).findings
    assert (unknown.is_unknown, unknown.reason) == (True, "h2 did not respond")
    assert not caplog.records


async def coroutine():
    pass


@pytest.mark.parametrize(
    ("check", "message"),
    [
        (lambda _: {}["key"], "test_user_check.py"),
        (lambda _: sys.exit(1), "SystemExit"),
        (lambda _: [], "got []"),
        (lambda _: ["a violation"], "got ['a violation']"),
        (lambda _: 0, "got 0"),
        (lambda _: np.array([True]), "got array"),
        (lambda history: (operation.value == 2 for operation in history), "got <generator"),
        (lambda _: coroutine(), "got <coroutine"),
    ],
)
def test_anything_else_is_the_users_mistake(check, message):
    result = outcome(check)
    assert message in str(result.error)
    assert [finding.verdict for finding in result.findings] == ["unknown"]


@pytest.mark.parametrize(
    "interruption", [KeyboardInterrupt, pytest.skip.Exception, pytest.xfail.Exception]
)
def test_an_interruption_of_the_test_propagates(interruption):
    def check(_history):
        raise interruption

    with pytest.raises(interruption):
        outcome(check)
