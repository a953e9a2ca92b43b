"""Compare every word on each of a solution's replicas with a serial count of the added files."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from faultline.cluster.counts.verify_report import ComparedReplica, Verification, mismatch_lines
from faultline.cluster.jobs.progress.run_recording import save_verdict
from faultline.cluster.wc_client.solution_driver import SolutionError
from faultline.course.solution import job_waiting, miscounts, serial_reference, tokenizer_mistakes
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import File, Plan, checksum
from faultline.course.solution.host.requests import ReadCounts, ReadJournal
from faultline.course.solution.job_waiting import Goal
from faultline.course.solution.miscounts import Marker, Miscount
from faultline.course.solution.solution_runs import record
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_list, format_times
from faultline_common.reporting.result import Result
from faultline_common.wording import plural

START_AGAIN = "To test your current code, run `fab provision` and start a new job."


@dataclass(frozen=True)
class _CountedJob:
    """A job's files and counts, read while the solution had nothing left to do."""

    #: The files that the drivers have added.
    files: list[File]
    #: The word counts of each replica, by host.
    replicas: dict[str, dict[str, int]]
    #: True if no other version of the solution has run during the job.
    is_by_current_code: bool


class _Difference(NamedTuple):
    """A wrong count, in the form of the rows in `Verification`."""

    replica: str
    source: str
    word: str
    expected: int
    actual: int


def verify(drivers: Drivers, plan: Plan, limit: int) -> Result[Verification]:
    """Verify a job, and save the verdict with its run. Show up to ``limit`` differences."""
    answer = _verification(drivers, plan, limit)
    if answer["verdict"] != UNKNOWN:
        record(drivers, plan, is_complete=answer["verdict"] == VALID)
        save_verdict(drivers.inventory, plan.name, answer, drivers.listener)

    verdict = Verdict(answer["verdict"], answer["reason"])
    return verdict.result(answer, _verdict_lines(answer))


def _verification(drivers: Drivers, plan: Plan, limit: int) -> Verification:
    """Compare the replicas with a serial count. If they differ, `reason` says what explains it."""
    try:
        job = _read_job(drivers, plan)
        expected = _recount(job.files)
    except (SolutionError, UsageError) as error:
        return _unknown_verification(plan) | {"reason": str(error)}

    total = miscounts.add_up(expected, expected.keys())
    wrong = {host: miscounts.compare(total, counts) for host, counts in job.replicas.items()}
    verdict = _judge(job, total, wrong)

    replicas = {
        host: ComparedReplica(merged=len(counts), published=0, different=len(wrong[host]))
        for host, counts in job.replicas.items()
    }
    return _unknown_verification(plan) | {
        "verdict": verdict.verdict,
        "reason": verdict.reason,
        "differences": [list(row) for row in _largest_differences(wrong, limit)],
        "words": len(total),
        "tokens": total.total(),
        "replicas": replicas,
    }


def _unknown_verification(plan: Plan) -> Verification:
    """Return a result with an unknown verdict, in which nothing has been compared yet."""
    return Verification(
        verdict=UNKNOWN,
        job=plan.name,
        reason="",
        differences=[],
        created=plan.created,
        revision=0,
        words=0,
        tokens=0,
        replicas={},
        without=[],
    )


def _read_job(drivers: Drivers, plan: Plan) -> _CountedJob:
    """Read a job once the solution has caught up. Raises SolutionError if it is stuck or busy."""
    journals = drivers.ask_all(ReadJournal())
    has_all_files = all(journal.has_stopped_adding for journal in journals.values())
    if plan.kind == "stream" and not has_all_files:
        raise SolutionError("Files are still arriving. Wait, or run `fab end-stream`.")

    goal: Goal = "drained" if plan.kind == "sample" else "finished"
    with job_waiting.held_back(drivers, plan) as stuck:
        if reason := stuck or job_waiting.wait_for_counts(drivers, plan, goal).stuck:
            raise SolutionError(reason)

        journals = drivers.ask_all(ReadJournal())
        replicas = drivers.ask_all(ReadCounts())

    files = []
    for host, journal in journals.items():
        files += plan.files[host][: journal.added]
    if not files:
        raise SolutionError("No file has been added. Run `fab status` to see why.")

    is_current = all(journal.versions == [drivers.local_version] for journal in journals.values())
    return _CountedJob(files, replicas, is_by_current_code=is_current)


def _recount(files: Sequence[File]) -> miscounts.Expected:
    """Count a job's files serially. Raises SolutionError if any have changed since it started."""
    expected = serial_reference.count_files(file.path for file in files)
    if changed := [file.path for file in files if checksum(expected[file.path]) != file.checksum]:
        raise SolutionError(f"{miscounts.list_files(changed)} changed after the job started.")
    return expected


def _judge(job: _CountedJob, total: Counter[str], wrong: Mapping[str, miscounts.Wrong]) -> Verdict:
    """Return the verdict on a job, given the correct counts and each replica's wrong ones."""
    if not any(wrong.values()):
        if job.is_by_current_code:
            return Verdict(VALID, "")
        reason = "The counts are right, but the job has run a different version of your code."
        return Verdict(UNKNOWN, f"{reason} {START_AGAIN}")

    worst_host = max(wrong, key=lambda host: len(wrong[host]))
    causes = _likely_causes(job, total, job.replicas[worst_host])
    if not job.is_by_current_code:
        causes.append(f"The job has run a different version of your code. {START_AGAIN}")
    return Verdict(INVALID, " ".join(causes))


def _largest_differences(wrong: Mapping[str, miscounts.Wrong], limit: int) -> list[_Difference]:
    """Return the counts that are furthest off, or all the wrong ones if ``limit`` is 0."""
    differences = []
    for host, wrong_counts in wrong.items():
        for word, (expected, actual) in wrong_counts.items():
            differences.append(_Difference(host, "counts", word, expected, actual))

    differences.sort(key=lambda row: (-abs(row.expected - row.actual), row.word))
    return differences[: limit or None]


def _likely_causes(
    job: _CountedJob, total: Counter[str], worst_counts: dict[str, int]
) -> list[str]:
    """Explain wrong counts, given those of the replica that has the most differences."""
    word_rule = tokenizer_mistakes.word_rule(file.path for file in job.files)
    if mistake := tokenizer_mistakes.describe_tokenizer(total, worst_counts):
        return [f"Unlike the serial count, the solution {mistake}.", word_rule]

    if worst_counts and _lacks_markers(job.files, worst_counts):
        return ["The solution seems to drop or change some words.", word_rule]

    markers = {file.path: Marker(file.word, file.times) for file in job.files if file.times}
    if miscounted := miscounts.group_by_miscount(markers, job.replicas):
        return _describe_miscounts(miscounted, replica_count=len(job.replicas))

    return [
        "Every file is on every replica, so parts of files were skipped or counted again, or they"
        " were split into words differently.",
        word_rule,
    ]


def _lacks_markers(files: Sequence[File], counts: Mapping[str, int]) -> bool:
    """Return True if each file has a word that identifies it, but none of them was counted."""
    return all(file.times and file.word not in counts for file in files)


def _describe_miscounts(miscounted: Mapping[Miscount, list[str]], replica_count: int) -> list[str]:
    """Say which replicas have counted which files more than once, and then which they skipped."""
    sentences = []
    for miscount in sorted(miscounted, reverse=True):
        replicas = format_list(miscount.hosts)
        names = sorted(os.path.basename(path) for path in miscounted[miscount])
        files = miscounts.list_files(names)
        if miscount.times:
            sentences.append(f"{replicas} counted {files} {format_times(miscount.times)}.")
        else:
            sentences.append(f"{replicas} did not count {files}.")

    skipped = [miscount for miscount in miscounted if miscount.times == 0]
    repair_may_help = any(len(miscount.hosts) < replica_count for miscount in skipped)
    if repair_may_help:
        sentences.append(
            "After a partition, run `fab heal` and `fab read-repair` before you verify."
        )
    return sentences


def _verdict_lines(answer: Verification) -> list[str]:
    if answer["verdict"] == UNKNOWN:
        return [f"unknown: {answer['job']} could not be verified. {answer['reason']}"]
    if answer["verdict"] == INVALID:
        return [*mismatch_lines(answer), answer["reason"]]

    return [
        f"valid: {answer['job']} matches a serial count on {format_list(answer['replicas'])}",
        f"Compared {plural(answer['words'], 'distinct word')} ({answer['tokens']:,} total).",
        "This covers only the faults of this run. Run `fab grade . --lab N` to try many more.",
    ]
