"""Persistent storage for grading results, and the settings that they depend on.

runs.jsonl is append-only, so an interrupted command loses only its unfinished runs. All other files
in the output directory are generated from it.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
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
from faultline_migrations.grades import FORMAT, format_of, upgrade_entries
from wc.protocol.decoding import decodable

RUNS = "runs.jsonl"
#: The result of a submission, or of its runs under one fault.
Result = Literal["correct", "wrong", "unknown", "not run", "unfinished", "not graded"]
WORST_FIRST: tuple[Result, ...] = (
    "not graded",
    "unfinished",
    "wrong",
    "unknown",
    "not run",
    "correct",
)


@dataclass(frozen=True)
class Settings:
    """The settings that affect a run's result. Stored runs are reused only if ``key`` matches.

    - ``data``: a glob for the input files, or "" to generate them.
    - ``digest``: a hash of the input files.
    - ``python``, ``requirements``: the options as the user gave them.
    - ``versions``: the versions of Python, its packages and Redis.
    - ``packages``: the interpreter's path, which identifies the set of installed packages.
    - ``schedules``, ``replay``: the options for the search.
    - ``no_sandbox``: whether the runs have no sandbox. They never count as runs that had one.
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
    schedules: int = SCHEDULES
    replay: str = ""
    no_sandbox: bool = False

    @property
    def is_replicated(self) -> bool:
        """Whether the tests are those of lab 5."""
        return any(LAB_TESTS[fault].is_replicated for fault in self.faults)

    @property
    def lab(self) -> int:
        """The lab whose solutions to search, or 0 if no other test tells."""
        if self.faults == (SEARCH,):
            return 0
        return 5 if self.is_replicated else 2

    @property
    def tests(self) -> tuple[str, ...]:
        """The tests that get a result. These include "words", unless only the search runs."""
        if self.faults == (SEARCH,):
            return self.faults
        return (WORDS, *self.faults)

    def can_run(self, test: str) -> bool:
        """Return whether a test runs at all. In lab 5, "words" needs real hosts too."""
        needs_hosts = self.is_replicated if test == WORDS else LAB_TESTS[test].needs_hosts
        return not (needs_hosts and self.no_sandbox)

    @property
    def tests_not_run(self) -> list[str]:
        return [test for test in self.tests if not self.can_run(test)]

    def runs_of(self, fault: str) -> int:
        """Return how often to run a test. One run of a search tries many schedules."""
        return 1 if fault == WORDS or LAB_TESTS[fault].has_own_files else self.runs

    @property
    def key(self) -> dict[str, object]:
        """The settings as they are stored. The timeout rarely affects a result, so it is left out.

        Changing this needs a new format in faultline_migrations/grades.py.
        """
        return {
            "faults": list(self.faults),
            "runs": self.runs,
            "seed": self.seed,
            "keep_client": self.keep_client,
            "all_runs": self.all_runs,
            "data": self.data,
            "digest": self.digest,
            "python": self.python,
            "requirements": self.requirements,
            "versions": self.versions,
            "packages": self.packages,
            "schedules": self.schedules,
            "replay": self.replay,
            "no_sandbox": self.no_sandbox,
        }


@cache
def grader_version() -> str:
    """Return a hash of the grader's code, which changes more often than faultline's version."""
    grader = Path(__file__).parents[1]
    files = [*sorted(grader.rglob("*.py")), grader.with_name("lab_contract.py")]
    return hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()[:16]


@decodable
@dataclass(frozen=True)
class GradedRun:
    """One run of a submission, with its verdict.

    ``number`` identifies the run and is also its random seed. ``limit`` is the timeout in seconds.
    ``words`` is the verdict so far on whether the submission counts correctly without faults.
    The check of unusual words is stored as a run too, with "words" as its ``fault``.
    """

    submission: str
    fault: str
    number: int
    limit: float
    verdict: RunVerdict
    outcome: Outcome
    words: RunVerdict | None = None

    def is_same_run(self, other: GradedRun) -> bool:
        """Return whether two runs of a submission have the same test and number."""
        return self.fault == other.fault and self.number == other.number


@dataclass
class GradeRecord:
    """A submission's runs, or the ``reason`` why it could not be graded.

    ``grader`` is the `grader_version` that began the record, and ``versions`` is what the runs ran
    with, if that is known. ``starter_files`` names the files that the starter supplied.
    ``needs_unusual_words`` is false for a replay.
    """

    settings: Settings
    submission: str
    digest: str
    reason: str = ""
    runs: list[GradedRun] = field(default_factory=list)
    grader: str = ""
    versions: str = ""
    starter_files: Sequence[str] = ()
    needs_unusual_words: bool = False

    def under(self, fault: str) -> list[GradedRun]:
        """Return the runs of one test."""
        return [run for run in self.runs if run.fault == fault]

    def failures(self, fault: str) -> list[GradedRun]:
        """Return the runs of one test that were wrong or unknown."""
        return [run for run in self.under(fault) if not run.verdict.correct]

    def first_failure(self, fault: str) -> GradedRun | None:
        """Return the run that explains a test's result: the first wrong one, or else unknown."""
        failures = self.failures(fault)
        return min(failures, key=lambda run: WORST_FIRST.index(run.verdict.result), default=None)

    @property
    def first_failures(self) -> list[GradedRun]:
        """The `first_failure` of each test that has one."""
        return [run for run in map(self.first_failure, self.settings.tests) if run]

    def missing(self, fault: str) -> Sequence[int]:
        """Return the run numbers that are still outstanding for a fault test.

        Once a run has failed, the remaining runs are skipped unless --all-runs is set.
        """
        settings = self.settings
        if self.reason or not settings.can_run(fault):
            return []
        if self.failures(fault) and not settings.all_runs:
            return []
        if fault == WORDS and not self._is_ready_for_unusual_words:
            return []

        finished = {run.number for run in self.under(fault)}
        numbers = range(settings.seed, settings.seed + settings.runs_of(fault))
        return [number for number in numbers if number not in finished]

    def skipped_runs(self, fault: str) -> int:
        """Return how many runs of a finished test were skipped because an earlier one failed."""
        return max(0, self.settings.runs_of(fault) - len(self.under(fault)))

    @property
    def is_from_another_version(self) -> bool:
        """Whether the record has runs, and was started by another version of the grader."""
        return bool(self.runs) and self.grader != grader_version()

    @property
    def _is_ready_for_unusual_words(self) -> bool:
        """Whether the submission counts ordinary words correctly, as that check assumes."""
        ordinary = self.ordinary_words
        return self.needs_unusual_words and ordinary is not None and ordinary.correct

    @property
    def complete(self) -> bool:
        return not any(self.missing(test) for test in self.settings.tests)

    @property
    def words(self) -> RunVerdict | None:
        """The verdict for the "words" test, which covers both ordinary and unusual words."""
        ordinary = self.ordinary_words
        if ordinary and ordinary.correct and (runs := self.under(WORDS)):
            return runs[0].verdict
        return ordinary

    @property
    def ordinary_words(self) -> RunVerdict | None:
        """The verdict on the words in the input, which is correct if any run had exact counts.

        If top() is broken, only the runs that got far enough to show it are considered.
        """
        if not self.settings.can_run(WORDS):
            return None

        runs_with_broken_top = [run for run in self.runs if run.outcome.top_error]
        verdicts = _ordinary_words_verdicts(runs_with_broken_top)
        if not verdicts:
            verdicts = _ordinary_words_verdicts(self.runs)

        preference = ("correct", "wrong", "unknown")
        return min(verdicts, key=lambda verdict: preference.index(verdict.result), default=None)

    @property
    def unexplained_words(self) -> RunVerdict | None:
        """The verdict for a failed "words" test, if it needs to be reported separately.

        This is None if the test passed, or if a failed run already reports the same cause.
        """
        words = self.words
        if not words or not words.cause:
            return None

        is_explained = any(run.verdict.cause == words.cause for run in self.runs)
        return None if is_explained else words

    @property
    def results(self) -> dict[str, Result]:
        """The result of each test, by name."""
        return {test: self.result(test) for test in self.settings.tests}

    def result(self, test: str) -> Result:
        """Return the result of a fault test, which is that of its worst run, or of "words"."""
        if self.reason:
            return "not graded"
        if not self.settings.can_run(test):
            return "not run"
        if test == WORDS:
            return self._words_result()
        if self.missing(test):
            return "unfinished"

        results: list[Result] = [run.verdict.result for run in self.under(test)]
        return min(results, key=WORST_FIRST.index)

    def _words_result(self) -> Result:
        # A test with its own files does not show how the submission counts the input.
        tests = [test for test in self.settings.faults if not LAB_TESTS[test].has_own_files]
        if self.words and not any(map(self.missing, (WORDS, *tests))):
            return self.words.result
        return "unknown" if self.complete else "unfinished"

    @property
    def overall(self) -> Result:
        """The submission's overall result, which is the worst of its test results."""
        return min(self.results.values(), key=WORST_FIRST.index)


def _ordinary_words_verdicts(runs: Sequence[GradedRun]) -> list[RunVerdict]:
    """Return what each run shows about how the submission counts the words in the input."""
    return [run.words for run in runs if run.words and run.fault not in (SEARCH, WORDS)]


@decodable
@dataclass(frozen=True)
class _RecordStart:
    """The line of runs.jsonl that starts a `GradeRecord`."""

    submission: str
    digest: str
    reason: str
    grader: str
    versions: str
    starter_files: tuple[str, ...]
    needs_unusual_words: bool


def has_stored_runs(folder: Path) -> bool:
    """Return whether any submission has been run with this output directory."""
    try:
        content = (folder / RUNS).read_bytes()
    except OSError:
        return False
    return any("run" in entry for entry in _parse_entries(content, folder))


def _parse_entries(content: bytes, folder: Path) -> list[dict[str, Any]]:
    """Return the complete lines of runs.jsonl. Raises UsageError if their format is too new."""
    *lines, _partial_line = content.split(b"\n")
    entries = [json.loads(line) for line in lines]
    if any(format_of(entry) > FORMAT for entry in entries):
        raise UsageError(
            f"{folder / RUNS} was written by a newer version of faultline. Upgrade faultline, or "
            "choose a different directory with --output."
        )
    return entries


class Store:
    """The records in an output directory that were made with the current settings.

    Each line of runs.jsonl has the `Settings.key` that it belongs to. It either starts a new record
    for a submission, or adds a run to the submission's latest record.
    """

    def __init__(self, folder: Path, settings: Settings) -> None:
        """Lock the output directory and load its records.

        Raises UsageError if the directory is not writable, if another command is using it, or if a
        newer version of faultline has written to it.
        """
        self._settings = settings
        #: Each submission's records, oldest first.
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

        self._load(folder)

    def _load(self, folder: Path) -> None:
        self._file.seek(0)
        content = self._file.read()

        key = self._settings.key
        for entry in upgrade_entries(_parse_entries(content, folder), key):
            if entry["settings"] == key:
                self._apply(entry)

        # A killed command may have left a partial line.
        self._file.truncate(content.rfind(b"\n") + 1)

    def _apply(self, entry: Mapping[str, object]) -> None:
        """Update the records in memory with one line of runs.jsonl."""
        if "run" not in entry:
            start = msgspec.convert(entry, _RecordStart)
            record = GradeRecord(self._settings, **asdict(start))
            self._histories.setdefault(record.submission, []).append(record)
            return

        run = msgspec.convert(entry["run"], GradedRun)
        record = self._histories[run.submission][-1]
        other_runs = [other for other in record.runs if not other.is_same_run(run)]
        record.runs = [*other_runs, run]

    def _append(self, entry: Mapping[str, object]) -> None:
        line = json.dumps({"format": FORMAT, "settings": self._settings.key, **entry})
        self._file.write(f"{line}\n".encode())
        self._file.flush()
        self._apply(entry)

    def record(self, submission: Submission) -> GradeRecord:
        """Return a submission's stored record.

        A new record is started if the submission's files, their environment or the grader have
        changed. Inconclusive runs are dropped so that they will be repeated. Changing the timeout
        also drops any runs whose results might depend on it.
        """
        history = self._histories.get(submission.name)
        if not history or not self._is_current(history[-1], submission):
            return self.begin(submission)

        record = history[-1]
        record.runs = [run for run in record.runs if self._is_reusable(run)]
        return record

    def _is_current(self, record: GradeRecord, submission: Submission) -> bool:
        return (
            record.digest == submission.digest
            and record.reason == submission.reason
            and record.grader == grader_version()
        )

    def _is_reusable(self, run: GradedRun) -> bool:
        if run.verdict.result == "unknown" or (run.words and run.words.result == "unknown"):
            return False

        limit = self._settings.seconds
        return run.limit == limit or run.outcome.seconds < min(run.limit, limit)

    def begin(self, submission: Submission) -> GradeRecord:
        """Start a new, empty record for a submission."""
        start = _RecordStart(
            submission=submission.name,
            digest=submission.digest,
            reason=submission.reason,
            grader=grader_version(),
            versions=self._settings.versions,
            starter_files=submission.starter_files,
            needs_unusual_words=not self._settings.replay,
        )
        self._append(asdict(start))
        return self._histories[submission.name][-1]

    def add(self, run: GradedRun) -> None:
        """Add a run to its submission's record. The counts can be large, so they are not saved."""
        outcome = replace(run.outcome, counts={}, replicas={}, added=[])
        self._append({"run": asdict(replace(run, outcome=outcome))})

    def shown(self) -> list[GradeRecord]:
        """Return the record to display for each submission, sorted by name."""
        return [_record_to_show(self._histories[name]) for name in sorted(self._histories)]


def _record_to_show(history: Sequence[GradeRecord]) -> GradeRecord:
    """Return the latest record or, while the same files are being regraded, their last grade."""
    latest = history[-1]
    for record in reversed(history):
        if record.digest == latest.digest and record.complete:
            return record
    return latest
