"""Records of graded submissions, and the file that keeps them.

Lines are only added to the file, so an interrupted command loses at most the runs that it had not
finished. All other files in the output folder are written from it.
"""

from __future__ import annotations

import fcntl
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Literal

import msgspec

from faultline.grader.grades.settings import Settings
from faultline.grader.grading import GradedRun
from faultline.grader.intake.submissions import Submission
from faultline.grader.judge import RunVerdict
from faultline.grader.sandbox.task import WORDS
from provision.reporting.exit_codes import UsageError

RUNS = "runs.jsonl"
#: The result of a submission, or of its runs under one fault.
Result = Literal["correct", "wrong", "unknown", "unfinished", "not graded"]


@dataclass
class GradeRecord:
    """A submission's runs, or the ``reason`` why it has none."""

    settings: Settings
    submission: str
    digest: str
    reason: str = ""
    runs: list[GradedRun] = field(default_factory=list)

    def under(self, fault: str) -> list[GradedRun]:
        return [run for run in self.runs if run.fault == fault]

    def missing(self, fault: str) -> Sequence[int]:
        """Return the numbers of the runs to come: none after a failure, unless all are wanted."""
        runs, settings = self.under(fault), self.settings
        failed = not all(run.verdict.correct for run in runs)
        if self.reason or (failed and not settings.all_runs):
            return []
        done = {run.number for run in runs}
        numbers = range(settings.seed, settings.seed + settings.runs)
        return [number for number in numbers if number not in done]

    @property
    def complete(self) -> bool:
        return not any(self.missing(fault) for fault in self.settings.faults)

    @property
    def words(self) -> RunVerdict | None:
        """Return the verdict on its words: one run with exact counts shows them right."""
        order = ("correct", "wrong", "unknown")
        # Runs that were stored without this verdict were compared with the serial count.
        verdicts = [
            run.words or run.verdict for run in self.runs if run.words or run.verdict.correct
        ]
        return min(verdicts, key=lambda verdict: order.index(verdict.result), default=None)

    @property
    def unexplained_words(self) -> RunVerdict | None:
        """Return the verdict on its words, if it is not correct and no run has the same cause."""
        causes = ["", *(run.verdict.cause for run in self.runs)]
        return self.words if self.words and self.words.cause not in causes else None

    @property
    def results(self) -> dict[str, Result]:
        """Return the result of its words, and that under each fault."""
        return {name: self.result(name) for name in (WORDS, *self.settings.faults)}

    def result(self, fault: str) -> Result:
        if self.reason:
            return "not graded"
        if fault == WORDS:
            if not self.complete:
                return "unfinished"
            return self.words.result if self.words else "unknown"
        results = {run.verdict.result for run in self.under(fault)}
        if self.missing(fault):
            return "unfinished"
        return "wrong" if "wrong" in results else "unknown" if "unknown" in results else "correct"

    @property
    def overall(self) -> Result:
        """Return the first of these results that it has."""
        results = set(self.results.values())
        order: tuple[Result, ...] = ("not graded", "unfinished", "wrong", "unknown", "correct")
        return next(result for result in order if result in results)


class Store:
    """The records of an output folder, for one set of settings."""

    def __init__(self, folder: Path, settings: Settings) -> None:
        """Read the folder. Raises UsageError if this is no folder, or another command writes
        there."""
        self._settings = settings
        self._histories: dict[str, list[GradeRecord]] = {}
        try:
            folder.mkdir(parents=True, exist_ok=True)
            self._file = (folder / RUNS).open("a+b")
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise UsageError(
                f"Another command is writing to {folder}. Wait for it to finish, or choose a "
                "different directory with --output."
            ) from None
        except OSError as error:
            raise UsageError(
                f"Cannot write to the --output directory {folder}: {error.strerror}"
            ) from None
        self._file.seek(0)
        text = self._file.read()
        whole = text.rfind(b"\n") + 1  # a killed command may have left a part of a line
        self._file.truncate(whole)
        # Runs without known versions stay in the table until their submission is graded again.
        known = {one.key: one for one in (replace(settings, versions=""), settings)}
        for line in text[:whole].splitlines():
            stored = json.loads(line)
            if stored_with := known.get(stored.pop("settings")):
                self._apply(stored, stored_with)

    def _apply(self, stored: dict[str, Any], settings: Settings) -> None:
        if "run" in stored:
            run = msgspec.convert(stored["run"], GradedRun)
            runs, place = self._histories[run.submission][-1].runs, (run.fault, run.number)
            runs[:] = [*(other for other in runs if (other.fault, other.number) != place), run]
        else:
            record = GradeRecord(settings, **stored)
            self._histories.setdefault(record.submission, []).append(record)

    def _save(self, stored: dict[str, Any]) -> None:
        line = json.dumps({"settings": self._settings.key, **stored})
        self._file.write(f"{line}\n".encode())
        self._file.flush()
        self._apply(stored, self._settings)

    def record(self, submission: Submission) -> GradeRecord:
        """Return the record of a submission, a new one if its files or versions have changed.

        It has no runs that nobody could judge, or whose result another time limit could change.
        """
        history = self._histories.get(submission.name)
        same = (submission.digest, submission.reason, self._settings)
        if not history or (history[-1].digest, history[-1].reason, history[-1].settings) != same:
            return self.begin(submission)
        history[-1].runs[:] = filter(self._counts_again, history[-1].runs)
        return history[-1]

    def _counts_again(self, run: GradedRun) -> bool:
        limit, seconds = self._settings.seconds, run.outcome.seconds
        same = run.limit == limit or seconds < min(run.limit, limit)
        is_known = run.verdict.result != "unknown" and not (
            run.words and run.words.result == "unknown"
        )
        return same and is_known

    def begin(self, submission: Submission) -> GradeRecord:
        """Begin a new record of a submission."""
        names = ("digest", "reason")
        self._save(
            {"submission": submission.name, **{name: getattr(submission, name) for name in names}}
        )
        return self._histories[submission.name][-1]

    def add(self, run: GradedRun) -> None:
        """Add a run to its submission's record, without its counts: they may be large."""
        self._save({"run": asdict(replace(run, outcome=replace(run.outcome, counts={})))})

    def shown(self) -> list[GradeRecord]:
        """Return a record for each submission, by name.

        While one is graded again, this is its last complete record.
        """
        return [self._shown(history) for _, history in sorted(self._histories.items())]

    def _shown(self, history: Sequence[GradeRecord]) -> GradeRecord:
        same = [record for record in history if record.digest == history[-1].digest]
        return next((record for record in reversed(same) if record.complete), history[-1])
