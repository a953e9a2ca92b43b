"""Measure how often checking a history against a model reaches a verdict, and how long it takes."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from functools import partial

from bench.console import WrongResult
from bench.suite.cases import Case, Goal, Table
from bench.suite.plan import MB, Plan
from bench.suite.simulated_calls import DATA_TYPES, Bug, DataType, simulate
from bench.suite.systems import RunResult
from faultline.history.checker import judge
from faultline.history.operation import UNKNOWN, Operation

#: The minimum number of calls in a history whose verdict is counted.
LENGTH = 2000
#: Ten times the history should take about ten times as long.
GROWTH_LIMIT = 13


def model_checks(plan: Plan) -> list[Table]:
    correct_histories = max(5, plan.total // (5 * MB))
    tables = []
    for name, data_type in DATA_TYPES.items():
        plan.notes.append(_count_verdicts(plan, name, correct_histories, bug=None))
        for bug in Bug:
            plan.notes.append(_count_verdicts(plan, name, correct_histories // 5, bug))

        length = max(LENGTH, plan.total // 50_000)
        histories = [simulate(data_type, calls, seed=0) for calls in (length, 10 * length)]
        short, long = (f"{len(history):,} calls" for history in histories)
        cases = [
            Case(title, partial(_time_check, data_type, history))
            for title, history in zip((short, long), histories, strict=True)
        ]
        table = plan.measure(f"A correct {name}", cases, base=short)
        tables.append(table)

        title = f"A {name} with ten times the calls"
        goal = Goal(title, table.seconds(long), short, table.seconds(short), GROWTH_LIMIT, True)
        plan.goals.append(goal)
    return tables


def _count_verdicts(plan: Plan, name: str, histories: int, bug: Bug | None) -> str:
    """Check many histories, and describe their verdicts. Raises WrongResult for a wrong one."""
    data_type = DATA_TYPES[name]
    subject = f"A {name} that {bug.value}" if bug else f"A correct {name}"
    plan.say(f"  {subject}: checking {histories:,} histories")

    verdicts: Counter[str] = Counter()
    unanswered = 0
    slowest = 0.0
    for seed in range(histories):
        history = simulate(data_type, LENGTH, seed, bug)
        began = time.monotonic()
        verdict = judge(history, model=data_type.model)
        slowest = max(slowest, time.monotonic() - began)
        if verdict.verdict == ("valid" if bug else "invalid"):
            raise WrongResult(f"{subject} (seed {seed}) was called {verdict!r}")
        verdicts[verdict.verdict] += 1
        unanswered += sum(call.result == UNKNOWN for call in history)

    expected = "invalid" if bug else "valid"
    return (
        f"{subject}: {verdicts[expected]:,} {expected} and {verdicts['unknown']:,} unknown, with"
        f" {unanswered / histories:.0f} unanswered calls on average. The slowest check took"
        f" {slowest:.1f} s."
    )


def _time_check(data_type: DataType, history: Sequence[Operation]) -> RunResult:
    began = time.monotonic()
    verdict = judge(history, seconds=600, model=data_type.model)
    seconds = time.monotonic() - began
    return RunResult(seconds) if verdict else RunResult(error=repr(verdict))
