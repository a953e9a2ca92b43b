"""Explain what happened on the cluster during a test, in pytest's report and in its warnings."""

from __future__ import annotations

import logging
import math
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults import past_faults
from faultline.cluster.faults.past_faults import WHILE_FULL, Exit, Faults, PastFault, exit_lines
from faultline.cluster.runs.run_folders import Run, RunError
from faultline.cluster.runs.violation_context import describe_violation, last_lines, shifted
from faultline.history.recording import LOG, shifted_fault, wall_clock
from faultline.history.verdict import INVALID, Verdict
from faultline.testing.fixture_environment import FixtureEnvironment, JudgedHistory, look_back
from faultline.testing.saved_runs import copy_logs, read_logs, run_name, save_run
from faultline_common.reporting.exit_codes import DONE, FAILED, UNKNOWN
from provision.inventory.schema import Inventory

#: A run and a history are the same if their start times differ by no more than this many seconds.
SAME_START_SECONDS = 1e-5

#: The title and text of a section, as pytest expects them.
Section = tuple[str, str]


@dataclass(frozen=True)
class _FailedCheck:
    """A verdict that was not valid, and the history that it is about."""

    verdict: Verdict
    history: JudgedHistory

    @property
    def start(self) -> float:
        """The Unix time of the history's first operation."""
        return self.verdict.start + self.history.epoch


class PytestReport:
    """Collects one test's verdicts, and combines them with the cluster's faults and logs."""

    def __init__(
        self, cluster: CoreCluster, inventory: Inventory, environment: FixtureEnvironment
    ) -> None:
        self.environment = environment
        self._cluster = cluster
        self._inventory = inventory
        self._test_began = wall_clock()
        self._failed_checks: list[_FailedCheck] = []

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Collect the verdicts that are logged during the block, which runs the test."""
        self._test_began = wall_clock()
        LOG.addFilter(self._intercept_verdicts)
        try:
            yield
        finally:
            LOG.removeFilter(self._intercept_verdicts)

    def _intercept_verdicts(self, record: logging.LogRecord) -> bool:
        """Filter verdicts out of the log, and save them for the test report instead.

        This prevents pytest from showing the same verdict twice.
        """
        verdicts = [argument for argument in record.args or () if isinstance(argument, Verdict)]
        for verdict in verdicts:
            self._failed_checks.append(_FailedCheck(verdict, self.environment.judged))
        return not verdicts

    def surprises(self) -> dict[str, list[str]]:
        """Describe the unexpected program exits and vanished faults of the test, by heading."""
        events = self._faults_and_exits()
        format_time = _relative_to(self._time_zero())
        vanished_faults = [fault for fault in events["faults"] if "vanished" in fault]

        # Users match the first three words in warning filters, so they must not change.
        return {
            "A program ended unexpectedly:": exit_lines(events["exits"], format_time),
            "A fault ended early:": past_faults.fault_lines(vanished_faults, format_time),
        }

    def sections(self) -> Iterator[Section]:
        """Yield the sections for a failed test's verdicts, faults and logs."""
        for text in self.environment.chaos_reports:
            yield "chaos", text
        if self.environment.chaos_reports and not self._failed_checks:
            return  # the faults and logs of the other runs would only be a distraction

        for check in self._failed_checks:
            yield "verdict (times are from the first operation)", str(check.verdict)

        time_zero = self._time_zero()
        try:
            yield self._fault_section(time_zero)
            self._save_violations()
            yield from self._log_sections(time_zero)
        except RunError as error:
            yield "the run cannot be read", str(error)
        except Error as error:
            yield "the cluster is not responding", str(error)

    def _time_zero(self) -> float:
        """Return the Unix time that the report counts from."""
        failed_checks = [check for check in self._failed_checks if check.history.operations]
        if failed_checks:
            return failed_checks[-1].start

        if history_starts := self._history_starts():
            return max(history_starts)

        return self._test_began

    def _history_starts(self) -> list[float]:
        """Return the Unix start times of the saved runs, and of the history last checked."""
        starts = [float(run.facts["start"]) for run in self._saved_runs()]
        last_history = self.environment.judged
        if last_history.operations:
            first_began = min(operation.began for operation in last_history.operations)
            starts.append(last_history.epoch + first_began)
        return starts

    def _saved_runs(self) -> list[Run]:
        runs = [Run.load(path) for path in self.environment.runs]
        return [run for run in runs if run]

    def _faults_and_exits(self) -> Faults:
        """Return the faults and program exits since the test started, plus any lookup errors."""
        began = self._test_began
        last = look_back(began)
        answer = self._cluster.run("faults", "--last", last, codes=(DONE, FAILED, UNKNOWN))
        if "errors" in answer:
            errors = answer["errors"]
        else:  # the whole command failed
            errors = {"all hosts": answer["error"]["message"]}

        return Faults(
            faults=_faults_since(answer.get("faults", ()), began),
            failed=_faults_since(answer.get("failed", ()), began),
            exits=_exits_since(answer.get("exits", ()), began),
            exits_while_full=_exits_since(answer.get("exits_while_full", ()), began),
            errors=errors,
        )

    def _fault_section(self, time_zero: float) -> Section:
        events = self._faults_and_exits()
        last_reset = self.environment.reset  # each chaos run resets the cluster
        faults = _faults_since([*events["faults"], *events["failed"]], last_reset)

        format_time = _relative_to(time_zero)
        lines = past_faults.fault_lines(faults, format_time)
        lines += exit_lines(events["exits"], format_time)
        lines += exit_lines(events["exits_while_full"], format_time, WHILE_FULL)
        lines += [f"could not query {host}: {error}" for host, error in events["errors"].items()]

        origin = "the start of the test" if time_zero == self._test_began else "the first operation"
        return f"faults during the test (times are from {origin})", "\n".join(lines) or "none"

    def _save_violations(self) -> None:
        """Save a run for each invalid history that has none, because it did not use `clients`."""
        for check in reversed(self._failed_checks):
            if check.verdict.verdict != INVALID or self._has_run_starting_at(check.start):
                continue

            epoch = check.history.epoch
            operations = [shifted(operation, epoch) for operation in check.history.operations]
            verdict = _with_unix_times(check.verdict, epoch)
            logs = read_logs(self._cluster, self._inventory, self.environment.reset)
            run = save_run(self._cluster, self._inventory, run_name(), operations, verdict, logs)
            if run:
                self.environment.runs.append(run)

    def _has_run_starting_at(self, start: float) -> bool:
        return any(
            math.isclose(run.facts["start"], start, rel_tol=0, abs_tol=SAME_START_SECONDS)
            for run in self._saved_runs()
        )

    def _log_sections(self, time_zero: float) -> Iterator[Section]:
        """Yield excerpts from the logs, followed by the path of each saved run.

        The excerpts show the moment of each violation. Without one, they show the end of the logs.
        """
        descriptions = [describe_violation(run) for run in self._saved_runs()]
        violations = [lines for lines in descriptions if lines]
        if violations:
            for lines in violations:
                yield "the moment of failure", "\n".join(lines)
        elif final_lines := self._last_log_lines(time_zero):
            yield "the end of the logs", "\n".join(final_lines)

        for run in self.environment.runs:
            yield "history, logs and timeline", str(run)

    def _last_log_lines(self, time_zero: float) -> list[str]:
        """Merge the most recent lines of the programs, and of the last `clients` block."""
        runs = self.environment.runs
        client_logs = list(runs[-1].glob("client-*.log")) if runs else []

        with tempfile.TemporaryDirectory(prefix="faultline-") as folder:
            copy_logs(self._cluster, self._inventory, Path(folder), self.environment.reset)
            return last_lines([*Path(folder).iterdir(), *client_logs], time_zero)


def _relative_to(time_zero: float) -> Callable[[float], str]:
    """Return a function that formats a Unix time as the number of seconds since ``time_zero``."""
    return lambda at: f"{at - time_zero:.3f} s"


def _faults_since(faults: Iterable[PastFault], since: float) -> list[PastFault]:
    """Return the faults that are still active, or ended no earlier than the Unix time ``since``."""
    return [fault for fault in faults if not fault["ended"] or fault["ended"] >= since]


def _exits_since(exits: Iterable[Exit], since: float) -> list[Exit]:
    return [program_exit for program_exit in exits if program_exit["at"] >= since]


def _with_unix_times(verdict: Verdict, epoch: float) -> Verdict:
    """Convert a verdict whose times count from the Unix time ``epoch``."""
    fault_spans = []
    for span in verdict.evidence.faults:
        ended = None if span.ended is None else span.ended + epoch
        fault_spans.append(span._replace(began=span.began + epoch, ended=ended))

    faults = [shifted_fault(fault, epoch) for fault in verdict.given.faults]
    return replace(
        verdict,
        start=verdict.start + epoch,
        witness=tuple(shifted(operation, epoch) for operation in verdict.witness),
        lost=tuple(shifted(operation, epoch) for operation in verdict.lost),
        evidence=replace(verdict.evidence, faults=fault_spans),
        given=replace(verdict.given, faults=faults),
    )
