"""Time faults from a running test, and measure the CPU time that one fault costs a search."""

from __future__ import annotations

import json
import subprocess
import sys
from functools import partial

from bench.harness import REPOSITORY, Bench, cluster
from bench.suite.cases import OURS, Case, Goal, Table
from bench.suite.plan import Plan
from bench.suite.systems import RunResult

PROGRAM = REPOSITORY / "bench/suite/timed_faults.py"
#: The measurements of timed_faults.py, with the title and the goal in seconds of each.
GOALS = {
    "pause": ("`pause`, until it returns", 0.03),
    "partition": ("`partition`, until it returns", 0.15),
    "cpu": ("CPU time to inject and heal one fault", 0.03),
}


def fault_latency(plan: Plan) -> list[Table]:
    benches = {
        prefix: plan.opened.enter_context(cluster(folder=code))
        for prefix, code in plan.checkouts.items()
    }
    tables = []
    for name, (title, goal) in GOALS.items():
        cases = [
            Case(f"{prefix}{OURS}", partial(_measure, bench, name))
            for prefix, bench in benches.items()
        ]
        table = plan.measure(title, cases, OURS)
        plan.goals.append(Goal(title, table.seconds(OURS), "the goal", goal, 1, is_limit=True))
        tables.append(table)
    return tables


def _measure(bench: Bench, name: str) -> RunResult:
    # A program on standard input imports faultline from the working directory.
    command = [sys.executable, "-", name]
    output = subprocess.check_output(command, input=PROGRAM.read_bytes(), **bench.popen_options)
    return RunResult(seconds=json.loads(output))
