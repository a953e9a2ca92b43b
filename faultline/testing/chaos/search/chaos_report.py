"""The report on a chaos test with clients: what it found, and how to reproduce it."""

from __future__ import annotations

import inspect
import json
import textwrap
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.run_folders import Run, RunFolders
from faultline.cluster.runs.violation_context import data_loss_rows, describe_violation, last_lines
from faultline.history.verdict import INVALID, Verdict
from faultline.testing.chaos import run_messages
from faultline.testing.chaos.nemesis import Effect
from faultline.testing.chaos.run_series import SavedRun
from faultline.testing.chaos.scenario import Scenario
from faultline.testing.chaos.search.argument_source import ArgumentSource
from faultline.testing.chaos.search.client_runs import ORIGINAL
from faultline.testing.chaos.written_scenarios import replay_command
from faultline.testing.fixture_environment import current_test
from faultline_common.wording import plural

#: The width of a paragraph in the report.
WIDTH = 80
#: The number of runs that a regression test makes if every replay failed, and otherwise.
RELIABLE_RUNS = 3
UNRELIABLE_RUNS = 10
OUT_OF_TIME = "Shrinking ran out of time, so a longer `shrink_for` may help."


def no_violations(verdicts: Sequence[Verdict], notes: Sequence[str]) -> str:
    """Return the reason for a test in which every run was valid. It includes the first note."""
    runs = plural(len(verdicts), "run")
    operations = plural(sum(sum(verdict.evidence.total) for verdict in verdicts), "operation")
    faults = plural(sum(len(verdict.evidence.faults) for verdict in verdicts), "fault")
    reason = f"no violations found in {runs} ({operations}, {faults})"
    return f"{reason}, but {notes[0]}" if notes else reason


def explain_failure(
    run: SavedRun,
    arguments: Mapping[str, object],
    cluster: CoreCluster,
) -> list[str]:
    """Return the lines that explain a run that was not valid, and draw its timeline.

    ``arguments`` are those that a regression test must repeat.
    """
    saved = RunFolders(run.path.parent).find(run.path.name)
    lines = [str(run.smallest.verdict), ""]
    if details := run.smallest.details:
        lines += ["The check reported:", *(f"    {line}" for line in details), ""]
    lines += [*textwrap.wrap(_story(run), WIDTH), ""]
    lines += describe_violation(saved) or _end_of_logs(saved)
    original = run.path.absolute() / ORIGINAL
    if original.exists():
        lines.append(f"The run before shrinking is in {original}")
    lines.append(_timeline(run.path, cluster))
    lines += ["", "To replay it:", "", f"    {replay_command(saved)}"]
    if run.smallest.is_invalid:
        purpose = "To keep it as a regression test" if INVALID in run.replays else "To try it again"
        lines += ["", f"{purpose}:", "", *_regression_test(run, arguments)]
    if run.shrunk and run.shrunk.error:
        lines += ["", "The error while shrinking:", run.shrunk.error]
    return lines


def _story(run: SavedRun) -> str:
    """Say how a run was found and shrunk, and how often it fails."""
    verdict = run.played.verdict.verdict
    title = run.title.capitalize()
    sentences = [f"{title} was {verdict}, {run.series_seconds:.0f} s into the search."]
    if run.shrunk:
        sentences.append(run_messages.shrinking_summary(run.shrunk, OUT_OF_TIME))
    if run.played.is_invalid:
        sentences.append(_reliability(run.replays))
    return " ".join(sentence for sentence in sentences if sentence)


def _reliability(replays: Sequence[str]) -> str:
    if not replays:
        return (
            "The schedule below failed once, but has not been reproduced. To replay it and measure"
            " how often it fails, pass a longer `shrink_for`."
        )
    text = f"The schedule below reproduced the bug in {run_messages.failure_rate(replays)}."
    return text if INVALID in replays else f"{text} It is too unreliable for a regression test."


def _end_of_logs(run: Run) -> list[str]:
    lines = last_lines(run.path.glob("*.log"), run.facts["start"], data_loss_rows(run))
    return [
        "The end of the logs:",
        *lines,
        f"The full history and logs are in {run.path.absolute()}",
    ]


def _timeline(run: Path, cluster: CoreCluster) -> str:
    try:
        return f"The timeline is {cluster.timeline(run=run)['html']}"
    except Error as error:
        return f"Could not draw the timeline. {error}"


def _regression_test(run: SavedRun, arguments: Mapping[str, object]) -> list[str]:
    """Return a statement that plays the smallest scenario with the test's ``arguments``."""
    test = current_test()
    source = ArgumentSource(test.test_globals if test else _globals_of(arguments["clients"]))
    all_arguments = {**arguments, **_replay_arguments(run)}
    argument_lines = [source.line(name, value) for name, value in all_arguments.items()]
    steps = run.smallest.scenario.steps

    return [
        *(f"    {statement}" for statement in source.imports),
        "    assert faultline_cluster.chaos(",
        *(f"        {line}" for line in argument_lines),
        "        schedule=[",
        *(f"            ({step.at:g}, {json.dumps(step.run)})," for step in steps),
        "        ],",
        "    )",
    ]


def _replay_arguments(run: SavedRun) -> dict[str, object]:
    """Return the extra arguments that are needed to repeat a failure, by name."""
    smallest = run.smallest
    arguments: dict[str, object] = {}

    # The schedule is offered exactly as it failed, so any steps without effect must be allowed.
    effects = {outcome.effect for outcome in smallest.steps}
    if effects - {Effect.HIT, Effect.CANCELLED}:
        arguments["allow"] = sorted(set(smallest.verdict.given.allow))

    has_always_failed = all(verdict == INVALID for verdict in run.replays)
    is_reliable = has_always_failed and len(run.replays) >= RELIABLE_RUNS
    arguments["runs"] = RELIABLE_RUNS if is_reliable else UNRELIABLE_RUNS

    scenario = smallest.scenario
    needs_duration = not scenario.steps or Scenario.of(scenario.steps) != scenario
    if needs_duration:
        arguments["duration"] = round(scenario.seconds, 3)
    return arguments


def _globals_of(client: object) -> Mapping[str, object]:
    """Return the global names of the module that defines a client function."""
    if isinstance(client, partial):
        client = client.func
    if callable(client):
        client = inspect.unwrap(client)
    return getattr(client, "__globals__", {})
