"""The result of a chaos test with clients, and the message that explains a failure."""

from __future__ import annotations

import inspect
import json
import textwrap
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from faultline.chaos.chaos_commands import replay_command
from faultline.chaos.scenario import Scenario, Step
from faultline.dispatch.core_cluster import CoreCluster
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict, abridged
from faultline.runs.moment import last_lines, losses, moment
from faultline.runs.run_folders import Run, RunFolders
from faultline.tasks.command import Error
from faultline_common.wording import plural

#: The subdirectory of a shrunk run that contains the run that failed first.
ORIGINAL = "original"
#: The width of a paragraph in the report.
WIDTH = 80
#: The number of runs that a regression test makes if every replay failed, and otherwise.
RELIABLE_RUNS, UNRELIABLE_RUNS = 3, 10


@dataclass(frozen=True, repr=False)
class ChaosVerdict:
    """The result of `Cluster.chaos(clients=...)`. It is truthy only if every run was valid.

    - ``verdict``: "valid", "invalid" or "unknown".
    - ``reason``: a one-line explanation. Use `str()` for the full report.
    - ``runs``: the directory of each run.

    Unless the verdict is valid, these describe the run that failed:

    - ``run``: its directory.
    - ``seed``: its seed, or None if the schedule was not random.
    - ``schedule``: the smallest schedule that is known to fail, as (seconds, command) pairs.
    - ``replays``: the verdict of each replay of that schedule. A replay that failed in a different
      way counts as "unknown".
    """

    verdict: str
    reason: str
    runs: Sequence[Path]
    run: Path | None = None
    seed: int | None = None
    schedule: Sequence[tuple[float, str]] = ()
    replays: Sequence[str] = ()
    _report: Sequence[str] = ()

    def __bool__(self) -> bool:
        return self.verdict == VALID

    def __repr__(self) -> str:
        return f"{self.verdict}: {self.reason}"

    def __str__(self) -> str:
        return "\n".join(self._report)


class Finding(NamedTuple):
    """A run and its directory. ``story`` says how it was found and shrunk (see `Minimizer`)."""

    scenario: Scenario
    verdict: Verdict
    seed: int | None
    path: Path
    story: str
    missed: Collection[Step]
    replays: Sequence[str] = ()
    error: str = ""


def conclude(
    runs: Sequence[Finding], arguments: Mapping[str, object], cluster: CoreCluster
) -> ChaosVerdict:
    """Combine the runs' verdicts, and explain the invalid run or else the first unknown one."""
    paths = [run.path for run in runs]
    failed = sorted((run for run in runs if not run.verdict), key=lambda run: run.verdict.verdict)
    if not failed:
        operations = plural(sum(sum(run.verdict.evidence.total) for run in runs), "operation")
        faults = plural(sum(len(run.verdict.evidence.faults) for run in runs), "fault")
        reason = f"no violations found in {plural(len(runs), 'run')} ({operations}, {faults})"
        notes = abridged([note for run in runs for note in run.verdict.evidence.notes])
        reason += f", but {notes[0]}" if notes else ""
        report = [f"{VALID}: {reason}", *(f"note: {note}" for note in notes[1:])]
        return ChaosVerdict(VALID, reason, paths, _report=report)
    scenario, verdict, seed, path, story, missed, replays, shrinking_error = failed[0]
    if verdict.verdict == INVALID:
        story += f" {_reliability(replays)}"
    if missed:  # the schedule is offered exactly as it failed, with the steps that had no effect
        arguments = {**arguments, "allow": sorted({*verdict.given.allow})}
    run, original = RunFolders(path.parent).find(path.name), path.absolute() / ORIGINAL
    try:
        timeline = f"The timeline is {cluster.timeline(run=path)['html']}"
    except Error as error:
        timeline = f"Could not draw the timeline. {error}"
    report = [
        *(str(verdict), ""),
        *(*textwrap.wrap(story, WIDTH), ""),
        *(moment(run) or _end_of_logs(run)),
        *([f"The run before shrinking is in {original}"] if original.exists() else ()),
        timeline,
        *("", "To replay it:", "", f"    {replay_command(run)}"),
    ]
    if verdict.verdict == INVALID:
        purpose = "To keep it as a regression test" if INVALID in replays else "To try it again"
        report += ["", f"{purpose}:", "", *_regression_test(scenario, arguments, replays)]
    report += ["", "The error while shrinking:", shrinking_error] if shrinking_error else []
    schedule = [(step.at, step.run) for step in scenario.steps]
    return ChaosVerdict(
        verdict.verdict, verdict.reason, paths, path, seed, schedule, replays, report
    )


def _reliability(replays: Sequence[str]) -> str:
    if not replays:
        return (
            "The schedule below failed once, but has not been reproduced. To replay it and measure"
            " how often it fails, pass a longer `shrink_for`."
        )
    rate = f"{replays.count(INVALID)} of {plural(len(replays), 'replay')}"
    others = f" ({n} failed for another reason)" if (n := replays.count(UNKNOWN)) else ""
    warning = "" if INVALID in replays else " It is too unreliable for a regression test."
    return f"The schedule below reproduced the bug in {rate}{others}.{warning}"


def _end_of_logs(run: Run) -> list[str]:
    lines = last_lines(run.path.glob("*.log"), run.facts["start"], losses(run))
    return [
        "The end of the logs:",
        *lines,
        f"The full history and logs are in {run.path.absolute()}",
    ]


def _regression_test(
    scenario: Scenario, arguments: Mapping[str, object], replays: Sequence[str]
) -> list[str]:
    """Return a statement that plays a scenario with the original test's ``arguments``."""
    client = inspect.unwrap(getattr(arguments["clients"], "func", arguments["clients"]))  # type: ignore[arg-type]
    names = getattr(client, "__globals__", {})
    given = {name: _source(value, names) for name, value in arguments.items()}
    is_reliable = {*replays} == {INVALID} and len(replays) >= RELIABLE_RUNS
    given["runs"] = str(RELIABLE_RUNS if is_reliable else UNRELIABLE_RUNS)
    if not scenario.steps or Scenario.of(scenario.steps) != scenario:
        given["duration"] = f"{scenario.seconds:g}"
    return [
        "    assert faultline_cluster.chaos(",
        *(f"        {name}={source}," for name, source in given.items()),
        "        schedule=[",
        *(f"            ({step.at:g}, {json.dumps(step.run)})," for step in scenario.steps),
        "        ],",
        "    )",
    ]


def _source(value: object, names: Mapping[str, object]) -> str:
    """Return an expression for a value, using the global ``names`` of the test where possible."""
    if isinstance(value, tuple | list) and any(map(callable, value)):
        return f"({', '.join(_source(item, names) for item in value)},)"
    if not callable(value):
        return repr(value)
    own = getattr(value, "__name__", "")
    for name, known in names.items():
        if known is value:
            return name
    for name, known in names.items():
        if isinstance(known, ModuleType) and name.isidentifier() and vars(known).get(own) is value:
            return f"{name}.{own}"
    if isinstance(value, type) and value.__module__ != "builtins":
        return f"{value.__module__}.{value.__qualname__}"
    return own if own.isidentifier() else "YOUR_FUNCTION"  # a lambda or a partial
