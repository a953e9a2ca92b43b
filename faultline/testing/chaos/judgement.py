"""Present the verdict on a run of the word count, as JSON and as text."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, NotRequired, TypedDict

from faultline.history.circumstances import NO_RECOVERY
from faultline.history.evidence import Evidence
from faultline.history.findings import INVALID, UNKNOWN, VALID, Finding
from faultline.history.verdict import Verdict, abridged
from faultline.testing.chaos.word_count_check import LEFTOVERS, Checked, CountHistory
from faultline_common.wording import plural

READY = "every program is ready again"
EXITS = "no program ends unless a fault ends it"
#: For the key of each check, its name in the printed report and the noun for what it examines.
LABELS = {
    "every split that was seen counted is in the end": ("no counted split was lost", "read"),
    "no replica loses a split while its Redis lives": (
        "no replica lost a split while its Redis was up",
        "read",
    ),
    "no count is ever above the last one": ("no count ever exceeded its final value", "read"),
    "results are those of a serial recount": ("the results match a serial recount", "job"),
    "every job comes to its end": ("every job finished", "job"),
    READY: ("every program recovered", "host"),
    EXITS: ("no program exited unexpectedly", "host"),
    LEFTOVERS: ("every fault healed cleanly", "host"),
}
NO_HISTORY = "no history was checked"
SKIPPED = "  skipped  what your clients saw (check it with `chaos(clients=...)` in a test)"


class CheckedRun(TypedDict):
    """The verdict on a recorded run. The optional keys describe a chaos run."""

    #: The name of the run.
    run: str
    #: `valid`, `invalid`, or `unknown` if the run proves neither.
    verdict: str
    #: An explanation of the verdict.
    reason: str
    #: A few operations that prove a violation, or an empty list. Each has `process` (the client),
    #: `kind`, `of` (the key or job), `began`, `ended`, `result` (`ok`, `fail` or `unknown`),
    #: `value`, `error` and `refused`. Times are Unix times, or seconds since the start of a chaos
    #: run.
    witness: list[dict[str, Any]]
    #: How many operations were `answered`, `refused` and `unanswered`. `clients` has these three
    #: numbers for each client, and `faults` lists them for each fault, with its `text`, `began` and
    #: `ended`. `notes` lists caveats that did not affect the verdict.
    evidence: dict[str, Any]
    #: A warning that no history was checked, if a program had no clients. Otherwise empty.
    caveat: NotRequired[str]
    #: The violations that each checker found, by the property that it checks.
    findings: NotRequired[dict[str, list[str]]]
    #: How many reads, jobs or hosts each checker examined. The keys are the same as in `findings`.
    seen: NotRequired[dict[str, int]]
    #: What each checker could not examine, and why. The keys are the same as in `findings`.
    unseen: NotRequired[dict[str, list[str]]]
    #: The names of the jobs that the run started.
    jobs: NotRequired[list[str]]
    #: How many faults of each type took effect.
    faults: NotRequired[dict[str, int]]
    #: The steps of the scenario that did not take effect, each with its error.
    failed: NotRequired[list[str]]
    #: The number of successful reads by the clients.
    reads: NotRequired[int]
    #: The number of reads that failed.
    failed_reads: NotRequired[int]
    #: Statistics for the `slow-job` workload, and otherwise empty: the job's `splits`, how many
    #: were counted `before` the scenario started and were still to be counted `after` the partition
    #: began, the longest partition in `cut_seconds`, and the numbers of `takeovers` and
    #: `adoptions`.
    figures: NotRequired[dict[str, float]]


class Judgement(CheckedRun):
    """The verdict on one chaos run, with a summary of what happened.

    Every key except `smallest` is always present.
    """

    #: The seed that generated the scenario, or None with `schedule` or `replay`.
    seed: NotRequired[int | None]
    #: The path of the smallest scenario that still fails. Only present if the run was invalid and
    #: its scenario was minimized.
    smallest: NotRequired[str]


def judgement_of(
    run: str, history: CountHistory, verdict: Verdict, programs: Mapping[str, str]
) -> Judgement:
    """Break a verdict down by check.

    ``programs`` has an entry for each host that runs the user's programs: the reason why they
    could not be checked, and otherwise "".
    """
    results = history.checks | _program_checks(verdict, programs)
    checks = {key: results[key] for key in LABELS if key in results}  # in the order of the report

    # A run without clients can still be valid, because scripts use it to check recovery.
    caveat = ""
    if not history.has_workload:
        caveat = NO_HISTORY
    elif programs:
        caveat = f"{NO_HISTORY} for your programs"
    reason = verdict.reason
    if verdict and caveat:
        reason = f"the cluster recovered, but {caveat}"

    answer = verdict.as_json()
    return Judgement(
        run=run,
        verdict=verdict.verdict,
        reason=reason,
        witness=answer["witness"],
        evidence=answer["evidence"],
        caveat=caveat,
        findings={key: check.reasons(INVALID) for key, check in checks.items()},
        seen={key: check.examined for key, check in checks.items()},
        unseen={key: check.reasons(UNKNOWN) for key, check in checks.items()},
        jobs=history.jobs,
        faults=history.faults_by_kind,
        failed=history.failed_steps,
        reads=len(history.reads),
        failed_reads=len(history.failed_reads),
        figures=history.figures,
    )


def _program_checks(verdict: Verdict, programs: Mapping[str, str]) -> dict[str, Checked]:
    """Divide what the rules found about the user's programs between its two checks."""
    if not programs:
        return {}
    gaps = [Finding.unknown(f"{host}: {error}") for host, error in programs.items() if error]
    findings = {READY: list(gaps), EXITS: list(gaps)}
    for anomaly, reason in verdict.given.failures:
        key = READY if anomaly == NO_RECOVERY else EXITS
        findings[key].append(Finding.violation(anomaly, reason))
    return {key: Checked(len(programs) - len(gaps), findings[key]) for key in findings}


def lines(judgement: Judgement) -> list[str]:
    """Return a headline, the result of each check, and the evidence."""
    has_workload = judgement["caveat"] != NO_HISTORY
    report = [_headline(judgement, has_workload=has_workload)]
    if figures := judgement["figures"]:
        report.append("  " + ", ".join(f"{name}: {number}" for name, number in figures.items()))
    if judgement["verdict"] == UNKNOWN:
        report.append(f"  unknown  {judgement['reason']}")
    for key, violations in judgement["findings"].items():
        report += _check_lines(key, violations, judgement["unseen"][key], judgement["seen"][key])
    if judgement["caveat"]:
        report.append(SKIPPED)

    evidence = Evidence.of_json(judgement["evidence"])
    if has_workload:
        report += evidence.lines(0)
    else:  # the table would be all zeros
        report += [f"note: {note}" for note in evidence.notes]

    if "smallest" in judgement:
        schedule = shlex.quote(judgement["smallest"])
        report.append(f"smallest failing scenario: fab chaos --schedule {schedule}")
    return report


def _headline(judgement: Judgement, *, has_workload: bool) -> str:
    name = judgement["run"]
    if judgement.get("seed") is not None:
        name += f" (seed {judgement['seed']})"

    verdict = judgement["verdict"]
    if verdict == VALID and judgement["caveat"]:
        verdict = f"{VALID if has_workload else 'recovered'}, but {judgement['caveat']}"

    work = ""
    if has_workload:
        work = f"{plural(len(judgement['jobs']), 'job')}, {plural(judgement['reads'], 'read')}"
        if judgement["failed_reads"]:
            work += f" ({judgement['failed_reads']:,} more failed)"
        work += ", "

    faults = ", ".join(f"{number} {kind}" for kind, number in sorted(judgement["faults"].items()))
    return f"{name}: {verdict}: {work}faults: {faults or 'none'}"


def _check_lines(
    key: str, violations: Sequence[str], gaps: Sequence[str], examined: int
) -> list[str]:
    if violations:
        result = "failed"
    elif gaps:
        result = "unknown"
    else:
        result = "passed"
    label, noun = LABELS[key]
    details = abridged(violations) + abridged([f"not checked: {reason}" for reason in gaps])
    heading = f"  {result:7}  {label} ({plural(examined, noun)})"
    return [heading, *(f"{'':11}{line}" for line in details)]
