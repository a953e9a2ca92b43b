"""The result of `fab verify`, and the text that describes it."""

from __future__ import annotations

from typing import Any, Required, TypedDict

from faultline.cluster.counts import uncounted_files
from faultline.cluster.counts.uncounted_files import UncountedFiles
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.reporting.formats import format_duration, format_list, quote_word
from faultline_common.reporting.result import Result
from faultline_common.wording import plural


class ComparedReplica(TypedDict):
    """How one replica's counts compare with an independent recount."""

    #: The number of words in its merged counts, or None if the job keeps no counts per split.
    merged: int | None
    #: The number of words that are published.
    published: int
    #: The number of counts that differ from the recount.
    different: int


class Verification(TypedDict, total=False):
    """The result of comparing a job's counts or output with an independent recount.

    `verdict`, `job`, `reason` and `differences` are always present. The other keys depend on what
    was verified:

    - A word count job has `created`, `revision`, `words`, `tokens`, `replicas` and `without`.
    - A finished map-reduce job has `created`, `revision`, `output` and `parts`.
    - With `output`, the result has `output`, and also `words`, `tokens` and `parts` if the
      comparison could be made.
    """

    #: `valid` if everything matches, `invalid` if anything differs, or `unknown` if the comparison
    #: was not possible.
    verdict: Required[str]
    #: The name of the job. Empty with `output`.
    job: Required[str]
    #: What could not be compared and why, or which files were missed. Otherwise, an empty string.
    reason: Required[str]
    #: The first differences, each as `[replica, source, word, expected, found]`. The source is
    #: `merged` (the sum of the splits' counts), `published` (the sorted set) or `extent` (the
    #: recorded size of that set, with a field name in place of the word), and `counts` for a
    #: solution. With `output`, each is `[word, expected, found]`. For a map-reduce job, these are
    #: the names of the files that differ.
    differences: Required[list[Any]]
    #: When the job was created, as a Unix time.
    created: float
    #: The revision that was verified: 0 if no files were ever updated or retracted, and None if the
    #: job has not finished.
    revision: int | None
    #: The number of distinct words in the recount, or 0 if there was no recount.
    words: int
    #: The total number of words in the recount, or 0 if there was no recount.
    tokens: int
    #: A summary of the comparison for each replica that was compared.
    replicas: dict[str, ComparedReplica]
    #: The hosts that were left out with the `without` option.
    without: list[str]
    #: The directory or URL of the output that was verified.
    output: str
    #: The number of output files.
    parts: int
    #: The files that match the input but were not counted, or None if an engine's output does not
    #: record its patterns. Present if the counts match, except for streams and solutions.
    uncounted: UncountedFiles | None


def with_uncounted(answer: Verification, files: UncountedFiles | None) -> Verification:
    """Return the verdict for a job whose counts match, given the files that it did not count."""
    verdict = uncounted_files.judge(files)
    return answer | {"verdict": verdict.verdict, "reason": verdict.reason, "uncounted": files}


def result_of(answer: Verification, lines: list[str]) -> Result[Verification]:
    """Return the command's result, adding any notes about uncounted files to its ``lines``."""
    uncounted = answer.get("uncounted")
    notes = uncounted_files.notes(uncounted) if uncounted else []
    verdict = Verdict(answer["verdict"], answer["reason"])
    return verdict.result(answer, lines + notes)


def verdict_lines(answer: Verification, seconds: float) -> list[str]:
    """Format the verdict for a word count job that took ``seconds`` to verify."""
    job = answer["job"]
    if answer["verdict"] == UNKNOWN:
        return [f"unknown: {job} could not be verified. {answer['reason']}"]

    notes = []
    if answer["without"]:
        notes.append(f"not compared: {', '.join(answer['without'])}")

    if answer["verdict"] == VALID:
        return _match_lines(answer, seconds) + notes
    if "uncounted" in answer:  # the counts match, but the job missed some files
        return [f"invalid: {job} is incomplete. {answer['reason']}", *notes]

    if answer["reason"]:
        notes.append(f"Some replicas could not be compared. {answer['reason']}")
    return mismatch_lines(answer) + notes


def _match_lines(answer: Verification, seconds: float) -> list[str]:
    """Format a valid verdict, and say what was compared."""
    replicas = format_list(answer["replicas"])
    words = plural(answer["words"], "distinct word")
    return [
        f"valid: {answer['job']} matches an independent recount on {replicas}",
        f"Compared {words} ({answer['tokens']:,} total) in {format_duration(seconds)}.",
        f"Checked {_checked_data(answer)}.",
    ]


def _checked_data(answer: Verification) -> str:
    """Name the forms of the counts that were compared with the recount."""
    replicas = answer["replicas"].values()
    published_words = min(replica["published"] for replica in replicas)
    sorted_set = "the published sorted set"
    if published_words < answer["words"]:
        sorted_set += f" (top {plural(published_words, 'word')})"

    if any(replica["merged"] is None for replica in replicas):
        return f"{sorted_set}, which holds all of this job's counts"
    return f"both the merged CRDT counts and {sorted_set}"


def mismatch_lines(answer: Verification) -> list[str]:
    """Format an invalid verdict and its first differences."""
    totals = ", ".join(
        f"{plural(replica['different'], 'difference')} on {host}"
        for host, replica in answer["replicas"].items()
    )
    lines = [f"invalid: {answer['job']} does not match an independent recount ({totals})"]

    for host, source, word, expected, actual in answer["differences"]:
        lines.append(f"  {host} ({source}): {format_difference(word, expected, actual)}")
    return lines


def format_difference(word: str, expected: int, actual: int) -> str:
    return f"expected {expected:,} for {quote_word(word)}, found {actual:,}"


def map_reduce_verdict_line(answer: Verification) -> str:
    """Format the verdict for a map-reduce job."""
    verdict = answer["verdict"]
    if answer["reason"]:
        problem = "is incomplete" if verdict == INVALID else "could not be verified"
        return f"{verdict}: {answer['job']} {problem}. {answer['reason']}"

    subject = f"{verdict}: {answer['job']}: {answer['output']}"
    if verdict == VALID:
        return f"{subject} matches a single-process run ({plural(answer['parts'], 'part')})"
    return f"{subject} differs from a single-process run in {format_list(answer['differences'])}"
