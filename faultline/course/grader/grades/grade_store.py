"""Persistent storage for grading results, and the settings that they depend on.

runs.jsonl is append-only, so an interrupted command loses only its unfinished runs. All other files
in the output directory are generated from it.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import Any, Literal

import msgspec

from faultline.course.grader.judge import RunVerdict
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, SEARCH, WORDS
from faultline.course.grader.sandbox.sandbox_messages import SCHEDULES, Outcome
from faultline.course.grader.submissions import Submission
from faultline_common.files.file_locks import try_lock
from faultline_common.reporting.exit_codes import UsageError
from wc.protocol.decoding import decodable

RUNS = "runs.jsonl"
#: The result of a submission, or of its runs under one fault.
Result = Literal["correct", "wrong", "unknown", "unfinished", "not graded"]


@dataclass(frozen=True)
class Settings:
    """The settings that affect a run's result. Stored runs are reused only if ``key`` matches.

    - ``data``: a glob for the input files, or "" to generate them.
    - ``digest``: a hash of the input files.
    - ``python``, ``requirements``: the options as the user gave them.
    - ``versions``: the versions of Python, its packages and Redis.
    - ``packages``: the interpreter's path, which identifies the set of installed packages.
    - ``schedules``, ``replay``: the options for the search.
    """

    faults: tuple[str, ...]
    runs: int
    seed: int
    seconds: float
    keep_client: bool
    all_runs: bool
    data: str = ""
    digest: str = ""
    python: str = ""
    requirements: str = ""
    versions: str = ""
    packages: str = ""
    schedules: int = field(default=SCHEDULES, repr=False)
    replay: str = field(default="", repr=False)

    @property
    def is_replicated(self) -> bool:
        """Whether the tests are those of lab 5."""
        return any(LAB_TESTS[fault].is_replicated for fault in self.faults)

    @property
    def lab(self) -> int:
        """The lab whose solutions to search, or 0 if no other test tells."""
        return 5 if self.is_replicated else 0 if self.faults == (SEARCH,) else 2

    def runs_of(self, fault: str) -> int:
        """Return how often to run a test. One run of a search tries many schedules."""
        return 1 if LAB_TESTS[fault].has_own_files else self.runs

    @property
    def key(self) -> str:
        """A hash of the settings. The timeout is excluded because it rarely affects the result.

        So is the search with its default options, so that adding it keeps the other tests' runs.
        """
        others = tuple(fault for fault in self.faults if fault != SEARCH)
        text = repr(replace(self, seconds=0, faults=others))
        if (self.schedules, self.replay) != (SCHEDULES, ""):
            text = f"{self.schedules} {self.replay} {text}"
        if not self.versions:  # match the keys from older versions, which had no --python
            text = text.rpartition(", python=")[0] + ")"
        return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]


@cache
def grader_version() -> str:
    """Return a hash of the grader's code, which changes more often than faultline's version."""
    files = sorted(Path(__file__).parents[1].rglob("*.py"))
    return hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()[:16]


@decodable
@dataclass(frozen=True)
class GradedRun:
    """One run of a submission, with its verdict.

    ``number`` identifies the run and is also its random seed. ``limit`` is the timeout in seconds.
    ``words`` is the verdict so far on whether the submission counts correctly without faults.
    """

    submission: str
    fault: str
    number: int
    limit: float
    verdict: RunVerdict
    outcome: Outcome
    words: RunVerdict | None = None


@dataclass
class GradeRecord:
    """A submission's runs, or the ``reason`` why it could not be graded.

    ``grader`` is the `grader_version` that began the record, or "" if that was not stored.
    """

    settings: Settings
    submission: str
    digest: str
    reason: str = ""
    runs: list[GradedRun] = field(default_factory=list)
    grader: str = ""
    starter_files: Sequence[str] = ()

    def under(self, fault: str) -> list[GradedRun]:
        return [run for run in self.runs if run.fault == fault]

    def failures(self, fault: str) -> list[GradedRun]:
        return [run for run in self.under(fault) if not run.verdict.correct]

    def missing(self, fault: str) -> Sequence[int]:
        """Return the run numbers that are still outstanding for a fault test.

        Once a run has failed, the remaining runs are skipped unless --all-runs is set.
        """
        runs, settings = self.under(fault), self.settings
        if self.reason or (self.failures(fault) and not settings.all_runs):
            return []
        done = {run.number for run in runs}
        numbers = range(settings.seed, settings.seed + settings.runs_of(fault))
        return [number for number in numbers if number not in done]

    @property
    def complete(self) -> bool:
        return not any(self.missing(fault) for fault in self.settings.faults)

    @property
    def words(self) -> RunVerdict | None:
        """The verdict for the "words" test, which passes if any run had exact counts.

        If top() is broken, only the runs that got far enough to show it are considered.
        """
        runs = [run for run in self.runs if run.fault != SEARCH]
        runs = [run for run in runs if run.outcome.top_error] or runs
        order = ("correct", "wrong", "unknown")
        # Older versions did not store this verdict, but always compared with the serial count.
        verdicts = [run.words or run.verdict for run in runs if run.words or run.verdict.correct]
        return min(verdicts, key=lambda verdict: order.index(verdict.result), default=None)

    @property
    def unexplained_words(self) -> RunVerdict | None:
        """The verdict for a failed "words" test, if it needs to be reported separately.

        This is None if the test passed, or if a failed run already reports the same cause.
        """
        causes = ["", *(run.verdict.cause for run in self.runs)]
        return self.words if self.words and self.words.cause not in causes else None

    @property
    def results(self) -> dict[str, Result]:
        """The results of the "words" test and of each fault test. The search checks no words."""
        words = [WORDS] if self.settings.faults != (SEARCH,) else []
        return {name: self.result(name) for name in (*words, *self.settings.faults)}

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
        """The submission's overall result, which is the worst of its test results."""
        results = set(self.results.values())
        order: tuple[Result, ...] = ("not graded", "unfinished", "wrong", "unknown", "correct")
        return next(result for result in order if result in results)


class Store:
    """The records in an output directory that were made with the current settings."""

    def __init__(self, folder: Path, settings: Settings) -> None:
        """Lock the output directory and load its records.

        Raises UsageError if the directory is not writable or another command is using it.
        """
        self._settings = settings
        self._histories: dict[str, list[GradeRecord]] = {}
        try:
            folder.mkdir(parents=True, exist_ok=True)
            self._file = (folder / RUNS).open("a+b")
            is_locked = try_lock(self._file.fileno())
        except OSError as error:
            raise UsageError(
                f"Cannot write to the --output directory {folder}: {error.strerror}"
            ) from None
        if not is_locked:
            raise UsageError(
                f"Another command is writing to {folder}. Wait for it to finish, or choose a "
                "different directory with --output."
            )
        self._file.seek(0)
        text = self._file.read()
        whole = text.rfind(b"\n") + 1  # a killed command may have left a partial line
        self._file.truncate(whole)
        # Runs stored without version information stay in the table until they are regraded.
        known = {one.key: one for one in (replace(settings, versions=""), settings)}
        for line in text[:whole].splitlines():
            stored = json.loads(line)
            if stored_with := known.get(stored.pop("settings")):
                self._apply(stored, stored_with)

    def _apply(self, stored: dict[str, Any], settings: Settings) -> None:
        if "run" in stored:
            run = msgspec.convert(stored["run"], GradedRun)
            runs, place = self._histories[run.submission][-1].runs, (run.fault, run.number)
            if run.fault in settings.faults:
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
        """Return a submission's stored record.

        A new record is started if the submission's files or environment have changed. Inconclusive
        runs are dropped so that they will be repeated. Changing the timeout also drops any runs
        whose results might depend on it.
        """
        history = self._histories.get(submission.name)
        same = (submission.digest, submission.reason, self._settings)
        if not history or (history[-1].digest, history[-1].reason, history[-1].settings) != same:
            return self.begin(submission)
        history[-1].runs[:] = filter(self._is_reusable, history[-1].runs)
        return history[-1]

    def _is_reusable(self, run: GradedRun) -> bool:
        limit, seconds = self._settings.seconds, run.outcome.seconds
        same = run.limit == limit or seconds < min(run.limit, limit)
        verdicts = filter(None, (run.verdict, run.words))
        return same and all(verdict.result != "unknown" for verdict in verdicts)

    def begin(self, submission: Submission) -> GradeRecord:
        """Start a new, empty record for a submission."""
        facts = {
            "digest": submission.digest,
            "reason": submission.reason,
            "starter_files": submission.starter_files,
        }
        self._save({"submission": submission.name, **facts, "grader": grader_version()})
        return self._histories[submission.name][-1]

    def add(self, run: GradedRun) -> None:
        """Add a run to its submission's record. The counts can be large, so they are not saved."""
        outcome = replace(run.outcome, counts={}, replicas={}, added=[])
        self._save({"run": asdict(replace(run, outcome=outcome))})

    def shown(self) -> list[GradeRecord]:
        """Return the record to display for each submission, sorted by name.

        While a submission is being regraded, its last complete record is used.
        """
        return [self._shown(history) for _, history in sorted(self._histories.items())]

    def _shown(self, history: Sequence[GradeRecord]) -> GradeRecord:
        same = [record for record in history if record.digest == history[-1].digest]
        return next((record for record in reversed(same) if record.complete), history[-1])
