"""Verify the output of `fab start-job --engine` on this machine, for `fab verify --output`."""

from __future__ import annotations

import os
import time
from collections.abc import Callable

from faultline.cluster.counts.uncounted_files import UncountedFiles, grouped
from faultline.cluster.counts.verify_report import (
    Verification,
    format_difference,
    result_of,
    with_uncounted,
)
from faultline.history.verdict import INVALID, UNKNOWN
from faultline_common.files.redaction import printable
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_duration, format_size
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural, sentence
from wc.inputs import listing, storage
from wc.mapreduce.formats.counted_input import INPUT_RECORD, CountedInput
from wc.mapreduce.formats.output_directory import SUCCESS
from wc.verify import all_cores, uncounted
from wc.verify.compare_output import Comparison, MalformedOutput, compare_output


def verify_output(location: str, limit: int, listener: Listener) -> Result[Verification]:
    """Recount the files that an output was made from, and compare every row with the recount.

    ``location`` is the output's directory or URL, as the user typed it. Each of the ``differences``
    in the result is [word, expected, found].

    Raises UsageError if ``location`` is not the output of a word count.
    """
    started = time.monotonic()
    output = absolute(location).rstrip("/")
    parts = _list_parts(output)
    name = printable(location)
    answer = Verification(verdict=UNKNOWN, job="", reason="", differences=[], output=output)

    try:
        counted_input = CountedInput.load(output)
        with listener.activity() as report:
            comparison = _compare(counted_input, parts, limit, report)
            report("looking for files that were not counted")
            uncounted_input = _find_uncounted(counted_input, output)
    except MalformedOutput as error:
        return result_of(answer | {"verdict": INVALID, "reason": str(error)}, [f"invalid: {error}"])
    except (OSError, ValueError) as error:
        reason = _explain(error)
        message = f"unknown: {name} could not be verified. {reason}"
        return result_of(answer | {"reason": reason}, [message])

    compared = _with_comparison(answer, comparison, part_count=len(parts))
    if comparison.different:
        return result_of(compared | {"verdict": INVALID}, _mismatch_lines(name, comparison))

    decided = with_uncounted(compared, uncounted_input)
    return result_of(decided, _match_lines(name, decided, seconds=time.monotonic() - started))


def _with_comparison(answer: Verification, comparison: Comparison, part_count: int) -> Verification:
    """Return a copy of the result with the comparison's totals and first differences."""
    return answer | {
        "words": comparison.words,
        "tokens": comparison.tokens,
        "parts": part_count,
        "differences": [list(difference) for difference in comparison.differences],
    }


def _list_parts(output: str) -> list[str]:
    """Return the files that a reader of the output would take the counts from."""
    option = f"--output {printable(output)}"
    try:
        names = listing.names(output) if storage.is_url(output) else os.listdir(output)
    except OSError as error:
        raise UsageError(f"Cannot read {option}: {sentence(error.strerror or error)}") from None

    for required in (SUCCESS, INPUT_RECORD):
        if required not in names:
            raise UsageError(
                f"{option} has no {required} file. Specify a complete output directory of "
                "`fab start-job --engine`."
            )

    return [f"{output}/{name}" for name in sorted(names) if not name.startswith((".", "_"))]


def _compare(
    counted_input: CountedInput, parts: list[str], limit: int, report: Callable[[str], None]
) -> Comparison:
    """Compare an output's parts with a recount, calling ``report`` with progress messages."""
    input_size = format_size(sum(file.size for file in counted_input.files))

    def show_progress(bytes_read: int) -> None:
        report(f"recounting the input: {format_size(bytes_read)} of {input_size} read")

    report("reading the output")
    return compare_output(counted_input, parts, limit, show_progress)


def _find_uncounted(counted_input: CountedInput, output: str) -> UncountedFiles | None:
    """Return the input files that were not counted, or None if the output has no patterns."""
    if not counted_input.patterns:
        return None

    counted_paths = (file.path for file in counted_input.files)
    files = uncounted.find(counted_input.patterns, counted_paths, counted_input.listed)
    # The patterns may also match the output's own files.
    inputs = {path: kind for path, kind in files.items() if not path.startswith(f"{output}/")}
    return grouped(inputs)


def _mismatch_lines(name: str, comparison: Comparison) -> list[str]:
    total = plural(comparison.different, "difference")
    lines = [f"invalid: {name} does not match an independent recount ({total})"]
    for word, expected, actual in comparison.differences:
        lines.append(f"  {format_difference(word, expected, actual)}")
    return lines


def _match_lines(name: str, answer: Verification, seconds: float) -> list[str]:
    """Format the verdict for an output whose counts match, but which may have missed files."""
    if answer["reason"]:
        return [f"{answer['verdict']}: {name}: {answer['reason']}"]

    words = plural(answer["words"], "distinct word")
    return [
        f"valid: {name} matches an independent recount",
        f"Compared {words} ({answer['tokens']:,} total) in {format_duration(seconds)}.",
    ]


def _explain(error: Exception) -> str:
    if isinstance(error, OSError) and error.filename:
        return f"{printable(error.filename)}: {sentence(error.strerror)}"
    return all_cores.reason(error)
