"""Call the function of `chaos(check=...)` with a run's history, and turn the outcome into findings.

A failed assertion is a violation. Its anomaly is the place of the assertion, so shrinking only
accepts a smaller schedule if the same assertion fails.
"""

from __future__ import annotations

import inspect
import os
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import FrameType

from faultline.cluster.commands.command import Error
from faultline.history.circumstances import IDLE_FAULTS, Circumstances
from faultline.history.findings import Finding
from faultline.history.operation import Operation, shortened
from faultline.history.recording import LOG, History
from faultline.history.verdict import Verdict
from faultline.testing.chaos.scenario_runner import CHECK
from faultline.testing.clients.globals_snapshot import is_user_code

Check = Callable[[History], object]
#: How much of an assertion's message to show on one line, and how many of its lines to show.
LINE_CHARACTERS = 300
MESSAGE_LINES = 20


@dataclass(frozen=True)
class CheckOutcome:
    """What a check found.

    - ``details``: the lines that explain a violation, if its reason is too short to do so.
    - ``error``: set if the check itself is faulty. It should be raised once the run is saved.
    """

    findings: Sequence[Finding] = ()
    details: Sequence[str] = ()
    error: Error | None = None

    @classmethod
    def of_mistake(cls, message: str) -> CheckOutcome:
        return cls([Finding.unknown("the check could not be completed")], error=Error(message))


class FinishedHistory(History):
    """The history that is passed to a check. Its `judge` knows the circumstances of the run."""

    def __init__(self, lines: str, circumstances: Circumstances) -> None:
        super().__init__()
        self._lines = lines
        self._clients = circumstances.clients
        # The search decides for itself whether a fault without effect matters.
        self._given = replace(circumstances, allow=[*circumstances.allow, IDLE_FAULTS])

    def lines(self) -> str:
        return self._lines

    def _circumstances(self, operations: Sequence[Operation]) -> Circumstances:  # noqa: ARG002
        return self._given


def run_check(check: Check, history: History) -> CheckOutcome:
    """Call a check. Only exceptions that interrupt the test, such as Ctrl-C, propagate."""
    __tracebackhide__ = True
    try:
        with _without_logged_verdicts():
            result = check(history)
    except BaseException as error:
        # Leave out this function's frame, so that the traceback starts in the user's code.
        user_frames = error.__traceback__.tb_next if error.__traceback__ else None
        error.with_traceback(user_frames)

        if _is_failed_assertion(error):
            return _failed_assertion(error)
        if not isinstance(error, Exception | SystemExit):
            raise
        return CheckOutcome.of_mistake(
            "The check raised an exception. To report a violation, use `assert` or return False.\n"
            + "".join(traceback.format_exception(error)).rstrip()
        )
    return _outcome_of_result(check, result)


@contextmanager
def _without_logged_verdicts() -> Iterator[None]:
    """Keep a check's calls of `judge` out of the test's report, which would list one per replay."""
    was_disabled = LOG.disabled
    LOG.disabled = True
    try:
        yield
    finally:
        LOG.disabled = was_disabled


def _is_failed_assertion(error: BaseException) -> bool:
    """Return True for `assert`, and for `pytest.fail` unless pytest-timeout has called it."""
    if isinstance(error, AssertionError):
        return True

    pytest = sys.modules.get("pytest")
    if not pytest or type(error) is not pytest.fail.Exception:  # `pytest.xfail` raises a subclass
        return False
    modules = {
        frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__)
    }
    return "pytest_timeout" not in modules


def _failed_assertion(error: BaseException) -> CheckOutcome:
    """Report an assertion at its place in the user's code, rather than in a library's helper."""
    frames = list(traceback.walk_tb(error.__traceback__))
    own_frames = [(frame, line) for frame, line in frames if _is_users_frame(frame)]
    stack = traceback.StackSummary.extract(own_frames or frames[:1])
    places = [_place(frame.filename, frame.lineno) for frame in stack]

    # Without pytest's rewriting, a bare assertion has no message.
    message = str(error).strip() or stack[-1].line or type(error).__name__
    lines = [shortened(line, LINE_CHARACTERS) for line in message.splitlines()]

    # A helper's assertion counts as a different one for each line that calls the helper.
    anomaly = " ".join([CHECK, *dict.fromkeys(places)])
    violation = Finding.violation(anomaly, f"the check failed at {places[-1]}: {lines[0]}")
    return CheckOutcome([violation], details=lines[:MESSAGE_LINES] if len(lines) > 1 else ())


def _is_users_frame(frame: FrameType) -> bool:
    return is_user_code(frame.f_code.co_filename) and not frame.f_locals.get("__tracebackhide__")


def _outcome_of_result(check: Check, result: object) -> CheckOutcome:
    """Interpret what a check returned. Truthiness is no guide: a list may hold the violations."""
    numpy = sys.modules.get("numpy")
    if numpy and isinstance(result, numpy.bool_):
        result = bool(result)

    if result is None or result is True:
        return CheckOutcome()
    if result is False:
        return CheckOutcome([Finding.violation(CHECK, f"{_title(check)} returned False")])
    if isinstance(result, Verdict):
        return _outcome_of_verdict(result)

    if inspect.iscoroutine(result):
        result.close()  # or Python would warn that it was never awaited
    return CheckOutcome.of_mistake(
        f"The check must return True, False, None or a verdict, got {shortened(repr(result))}."
        " Use `assert` to say what must be true of that value."
    )


def _outcome_of_verdict(verdict: Verdict) -> CheckOutcome:
    """Adopt the verdict that a check returned. An unknown one does not blame the system."""
    if mistakes := [finding.reason for finding in verdict.findings if finding.is_mistake]:
        return CheckOutcome.of_mistake(f"The check could not reach a verdict: {mistakes[0]}")
    if verdict:
        return CheckOutcome()
    if not verdict.anomalies:
        return CheckOutcome([Finding.unknown(verdict.reason)])

    violation = Finding.violation(f"{CHECK} {verdict.anomalies[0]}", verdict.reason)
    return CheckOutcome([violation], details=str(verdict).splitlines()[:MESSAGE_LINES])


def _title(check: Check) -> str:
    """Refer to a check by the place of its definition, if that is known."""
    code = getattr(inspect.unwrap(getattr(check, "func", check)), "__code__", None)
    return f"the check at {_place(code.co_filename, code.co_firstlineno)}" if code else "the check"


def _place(file: str, line: int | None) -> str:
    """Format a place as pytest does, with a relative path if that is shorter."""
    return f"{min(file, os.path.relpath(file), key=len)}:{line}"
