"""Check that clients kept succeeding during faults, or recovered after them.

An *outage* is a stretch of more than ``within`` seconds in which a client kept trying, and none of
its operations succeeded. A run is available if it has no outage while the limit applies. A *gap* is
any time between two successes, whether or not the client was trying.

Suppose that the limit is 5 s, a partition lasts from 10 to 20 s, and a client succeeds at 10.1 s
and then not until 17 s. If it kept trying, that gap is an outage, and the verdict is invalid. If it
was asleep or paused, the system may have been available all along, so the verdict is unknown.

Start reading at `rules.py`. The rules look at a `MeasuredRun`, which combines three things:

- `periods.py` divides the time between the faults, and says when the limit applies.
- `outages.py` finds a client's gaps and outages.
- `quorum.py` says how many hosts may be down.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from faultline.history.availability import outage_messages
from faultline.history.availability.measured_run import MeasuredRun
from faultline.history.availability.requirement import HEAL, MAJORITY, START, Requirement
from faultline.history.availability.rules import apply_rules, find_outages
from faultline.history.circumstances import Circumstances
from faultline.history.findings import Finding
from faultline.history.operation import Operation
from faultline.history.recorded_run import RecordedRun
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict

__all__ = ["AVAILABILITY", "HEAL", "MAJORITY", "START", "judge_availability", "with_availability"]

#: The key for the arguments of the check, in a run's verdict.json or a chaos test's run.json.
AVAILABILITY = "availability"
_SEVERITY = {VALID: 0, UNKNOWN: 1, INVALID: 2}


def judge_availability(
    history: Sequence[Operation],
    circumstances: Circumstances,
    within: float,
    after: str = START,
    clients: str | Sequence[str] | None = None,
) -> Verdict:
    """Check that no outage exceeded ``within`` seconds. See `History.judge_availability`."""
    requirement = Requirement(within, after, clients)
    recorded = RecordedRun(history, circumstances)
    run = MeasuredRun(recorded, requirement)
    verdict = _judge(run)

    # A restart may only be a step in a test of other faults, so the clients need not have tested
    # it. But if they did run into an outage, it counts like any other.
    without_restarts = recorded.with_required_faults()
    if verdict.verdict == VALID or without_restarts is recorded or find_outages(run):
        return verdict

    lenient_run = MeasuredRun(without_restarts, requirement)
    lenient_verdict = _judge(lenient_run)
    if lenient_verdict.verdict != VALID:
        return verdict

    findings = [Finding.note(outage_messages.restarts_were_left_out(verdict.reason))]
    findings += lenient_verdict.findings
    return Verdict.of_findings(findings, recorded, outage_messages.no_outage(lenient_run))


def _judge(run: MeasuredRun) -> Verdict:
    findings = apply_rules(run)
    verdict = Verdict.of_findings(findings, run.recorded, outage_messages.no_outage(run))

    # Reports tell the story of the whole witness, so it must only cover the first outage.
    violations = [finding for finding in findings if finding.is_violation]
    witness = violations[0].witness if violations else ()
    return replace(verdict, witness=witness)


def with_availability(
    verdict: Verdict, history: Sequence[Operation], arguments: Mapping[str, Any] | None
) -> Verdict:
    """Check availability as well, and return that verdict if it is worse than ``verdict``.

    ``arguments`` are passed to `judge_availability`. If there are none, the check is skipped.
    """
    if not arguments or verdict.verdict == INVALID:
        return verdict

    availability = judge_availability(history, verdict.given, **arguments)
    if _SEVERITY[availability.verdict] > _SEVERITY[verdict.verdict]:
        return availability
    if verdict.verdict == VALID:  # both checks passed
        return verdict.with_notes(availability.findings)
    return verdict
