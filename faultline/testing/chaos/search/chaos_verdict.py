"""Combine the runs of a chaos test with clients into its result."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.history.findings import worst_of_each_subject
from faultline.history.verdict import VALID, abridged
from faultline.testing.chaos.run_messages import timeline_hint
from faultline.testing.chaos.run_series import SavedRun
from faultline.testing.chaos.search import chaos_report, coverage
from faultline_common.reporting.escaping import escape_controls


@dataclass(frozen=True, repr=False)
class ChaosVerdict:
    """The result of `Cluster.chaos(clients=...)`. It is truthy only if every run was valid.

    - ``verdict``: "valid", "invalid" or "unknown".
    - ``reason``: a one-line explanation. Use `str()` for the full report.
    - ``runs``: the directory of each run, in the order in which they started.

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
        return escape_controls(f"{self.verdict}: {self.reason}")

    def __str__(self) -> str:
        return escape_controls("\n".join(self._report))


def conclude(
    runs: Sequence[SavedRun],
    arguments: Mapping[str, object],
    cluster: CoreCluster,
) -> ChaosVerdict:
    """Combine the runs' verdicts, and explain the invalid run or else the first unknown one."""
    failed_runs = [run for run in runs if run.played.verdict.verdict != VALID]
    if not failed_runs:
        return _valid_verdict(runs, has_leader="leader" in arguments)

    invalid_runs = [run for run in failed_runs if run.played.is_invalid]
    run = invalid_runs[0] if invalid_runs else failed_runs[0]
    return ChaosVerdict(
        run.smallest.verdict.verdict,
        run.smallest.verdict.reason,
        runs=_paths(runs),
        run=run.path,
        seed=run.seed,
        schedule=[(step.at, step.run) for step in run.smallest.scenario.steps],
        replays=run.replays,
        _report=chaos_report.explain_failure(run, arguments, cluster),
    )


def _valid_verdict(runs: Sequence[SavedRun], *, has_leader: bool) -> ChaosVerdict:
    """Summarize runs that were all valid, along with their notes and what they covered."""
    verdicts = [run.played.verdict for run in runs]
    notes = abridged(_worst_notes(runs))
    reason = chaos_report.no_violations(verdicts, notes)

    report = [f"{VALID}: {reason}"]
    report += [f"note: {note}" for note in notes[1:]]  # the reason includes the first note
    report += coverage.describe([run.played for run in runs], has_leader=has_leader)
    report.append(timeline_hint(runs[-1].path))
    return ChaosVerdict(VALID, reason, _paths(runs), _report=report)


def _paths(runs: Sequence[SavedRun]) -> list[Path]:
    return [run.path for run in sorted(runs, key=lambda run: run.number)]


def _worst_notes(runs: Sequence[SavedRun]) -> list[str]:
    """Return the notes of all runs. Of those that say the same thing, only the worst is kept."""
    findings = [finding for run in runs for finding in run.played.verdict.findings]
    notes = worst_of_each_subject(finding for finding in findings if finding.is_note)
    # These stand for all the runs, so remarks about a single run must not crowd them out.
    with_subject = [note.reason for note in notes if note.subject]
    return with_subject + [note.reason for note in notes if not note.subject]
