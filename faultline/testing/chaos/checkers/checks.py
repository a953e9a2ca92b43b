"""The checks of a chaos run. A check is a group of rules that is reported on one line."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Sized
from dataclasses import dataclass

from faultline.history.findings import Finding, apply_all
from faultline.testing.chaos.checkers import messages, rules
from faultline.testing.chaos.checkers.history import ChaosHistory

Rule = Callable[[ChaosHistory], Iterable[Finding]]


@dataclass(frozen=True)
class Check:
    """A property of a chaos run.

    - ``key``: its name in the JSON output of `fab chaos` and `fab check`, which must not change.
    - ``label``: its name in the printed report.
    - ``examined``: returns what the rules compare. ``unit`` is the noun for one such thing.
    """

    key: str
    label: str
    rules: Sequence[Rule]
    examined: Callable[[ChaosHistory], Sized]
    unit: str

    def run(self, history: ChaosHistory) -> CheckResult:
        """Apply the rules. A check that had nothing to examine does not pass."""
        findings = apply_all(self.rules, history)
        examined = len(self.examined(history))
        if not examined and not findings:
            findings.append(Finding.unknown(messages.NOTHING_TO_COMPARE))
        return CheckResult(findings, examined)


@dataclass(frozen=True)
class CheckResult:
    findings: Sequence[Finding]
    examined: int


WORD_COUNT_CHECKS = (
    Check(
        key="every split that was seen counted is in the end",
        label="no counted split was lost",
        rules=[
            rules.no_counted_split_was_lost,
            rules.every_replica_responded,
            rules.every_final_read_succeeded,
        ],
        examined=rules.reads_with_final_result,
        unit="read",
    ),
    Check(
        key="no replica loses a split while its Redis lives",
        label="no replica lost a split while its Redis was up",
        rules=[rules.no_replica_lost_a_split_while_its_redis_was_up],
        examined=rules.undisturbed_read_pairs,
        unit="read",
    ),
    Check(
        key="no count is ever above the last one",
        label="no count ever exceeded its final value",
        rules=[rules.no_count_ever_exceeded_its_final_value],
        examined=rules.reads_of_unchanged_files,
        unit="read",
    ),
    Check(
        key="results are those of a serial recount",
        label="the results match a serial recount",
        rules=[rules.results_match_a_serial_recount],
        examined=rules.recounted_jobs,
        unit="job",
    ),
    Check(
        key="every job comes to its end",
        label="every job finished",
        rules=[rules.every_job_finished],
        examined=rules.known_job_ends,
        unit="job",
    ),
)
READY = "every program is ready again"
READINESS_CHECK = Check(
    key=READY,
    label=READY,
    rules=[rules.every_program_is_ready_again],
    examined=lambda history: rules.inspected_hosts(history.readiness),
    unit="host",
)
EXITS_CHECK = Check(
    key="no program ends unless a fault ends it",
    label="no program exited unexpectedly",
    rules=[rules.no_program_exited_unexpectedly],
    examined=lambda history: rules.inspected_hosts(history.exits),
    unit="host",
)
LEFTOVERS_CHECK = Check(
    key="every fault ends, and leaves nothing",
    label="every fault healed cleanly",
    rules=[rules.every_fault_healed_cleanly],
    examined=lambda history: rules.inspected_hosts(history.leftovers),
    unit="host",
)
ALL_CHECKS = (*WORD_COUNT_CHECKS, READINESS_CHECK, EXITS_CHECK, LEFTOVERS_CHECK)
#: These rules concern the run as a whole, so they have no line in the report.
FAULT_RULES = (rules.no_fault_vanished, rules.some_fault_took_effect)


def applicable_checks(history: ChaosHistory) -> list[Check]:
    """Select the checks for a run, depending on whether it had jobs or user programs."""
    checks = list(WORD_COUNT_CHECKS) if history.has_workload else []
    if history.readiness:
        checks.append(READINESS_CHECK)
    if history.exits:
        checks.append(EXITS_CHECK)
    return [*checks, LEFTOVERS_CHECK]
