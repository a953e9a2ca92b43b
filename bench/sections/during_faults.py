"""Time the commands that people type while they watch a partition, with the sample job running."""

from __future__ import annotations

from functools import partial

from bench.harness import Bench, cluster
from bench.suite import systems
from bench.suite.cases import OURS, Case, Goal, Table
from bench.suite.plan import Plan
from bench.suite.systems import RunResult

#: How many times as long as `fab --version` each command may take.
LIMIT = 2.5


def during_faults(plan: Plan) -> list[Table]:
    benches = {
        prefix: plan.opened.enter_context(cluster(folder=code))
        for prefix, code in plan.checkouts.items()
    }
    # In each round, `status` cuts a host off and `heal` reconnects it.
    steps = {"--version": _version, "status": _status, "heal": _heal}
    cases = [
        Case(f"{prefix}{_label(command)}", partial(step, bench))
        for prefix, bench in benches.items()
        for command, step in steps.items()
    ]
    table = plan.measure("the sample job, with one host cut off", cases)

    version = table.seconds(_label("--version"))
    for command in ("status", "heal"):
        title = f"`fab {command}` during a partition: time"
        seconds = table.seconds(_label(command))
        plan.goals.append(Goal(title, seconds, "`fab --version`", version, LIMIT, is_limit=True))
    return [table]


def _label(command: str) -> str:
    return f"{OURS}, `fab {command}`"


def _version(bench: Bench) -> RunResult:
    bench.fab("start-job")
    return _time(bench, "--version")


def _status(bench: Bench) -> RunResult:
    bench.fab("partition")
    return _time(bench, "status")


def _heal(bench: Bench) -> RunResult:
    """Time the heal, and finish the sample job, which would otherwise run out in a later round."""
    result = _time(bench, "heal")
    bench.fab("read-repair")
    bench.fab("end-stream")
    return result


def _time(bench: Bench, command: str) -> RunResult:
    result, _ = systems.time_command(bench.command(command), **bench.popen_options)
    return result
