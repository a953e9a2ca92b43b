"""Measure the time and memory needed to load a register history and check it."""

from __future__ import annotations

import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

from bench.console import WrongResult
from bench.harness import folder
from bench.suite import simulated, systems
from bench.suite.cases import CPU, OURS, Case, Table
from bench.suite.plan import Plan
from bench.suite.systems import RunResult

JUDGE = """
import pathlib, sys, time
from faultline.history.checker import judge
from faultline.history.operation import read
print(repr(judge(read(pathlib.Path(sys.argv[1]).read_text()))))
print(time.process_time())
"""


def histories(plan: Plan) -> list[Table]:
    made = plan.opened.enter_context(folder())
    long = plan.total // 1000
    tables = []
    for length, clients, unanswered, values, verdict in (
        (long, 50, long // 1000, 0, "valid"),
        (long, 50, long // 1000, 0, "invalid"),
        (5000, 10, 100, 5, "valid"),
        (long // 10, 10, long // 10_000, 5, "valid"),
    ):
        operations = simulated.history(length, clients, unanswered, values)
        if verdict == "invalid":
            simulated.make_stale(operations)
        file = made / f"{len(tables)}.jsonl"
        with file.open("w") as lines:
            lines.writelines(f"{one.line()}\n" for one in operations)
        cases = [
            Case(f"{prefix}{OURS}", partial(_judge, file, code, verdict))
            for prefix, code in plan.checkouts.items()
        ]
        title = f"{length:,} operations from {clients} clients, {unanswered:,} unanswered"
        tables.append(plan.measure(f"{title}, {values or 'unique'} values, {verdict}", cases))
    return tables


def _judge(file: Path, code: Path, expected: str) -> RunResult:
    """Check a history file, using the version of faultline in the ``code`` directory."""
    result, said = systems.time_command(
        [sys.executable, "-c", JUDGE, str(file)], memory=True, cwd=code
    )
    if result.error:
        return result
    verdict, seconds = said.splitlines()
    if verdict.startswith("unknown"):
        return RunResult(error=verdict)
    if not verdict.startswith(expected):
        raise WrongResult(f"The history should be {expected}, but the checker returned: {verdict}")
    return replace(result, more={CPU: float(seconds)})
