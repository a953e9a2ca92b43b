"""Verify the output of `fab start-job --engine` on this machine, for `fab verify --output`."""

from __future__ import annotations

import os
import time

from faultline.cluster.counts.uncounted_files import UncountedFiles, grouped
from faultline.cluster.counts.verify import Verification, result_of, with_uncounted
from faultline.history import verdict as verdicts
from faultline_common.files.redaction import printable
from faultline_common.files.user_paths import absolute
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import format_duration, format_size, quote_word
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural, sentence
from wc.inputs import listing, storage
from wc.mapreduce.formats.counted_input import INPUT_RECORD, CountedInput
from wc.mapreduce.formats.output_directory import SUCCESS
from wc.verify import all_cores, uncounted
from wc.verify.compare_output import MalformedOutput, compare_output


def verify_output(typed: str, limit: int, listener: Listener) -> Result[Verification]:
    """Recount the files that an output was made from, and compare every row with the recount.

    Each of the ``differences`` in the result is [word, expected, found].

    Raises UsageError if ``typed`` is not the output of a word count.
    """
    output, started = absolute(typed).rstrip("/"), time.monotonic()
    parts, name = _parts(output), printable(typed)
    answer = Verification(
        verdict=verdicts.UNKNOWN, job="", reason="", differences=[], output=output
    )
    try:
        counted = CountedInput.load(output)
        total = format_size(sum(file.size for file in counted.files))
        with listener.activity() as report:
            report("reading the output")
            found = compare_output(
                counted,
                parts,
                limit,
                lambda read: report(f"recounting the input: {format_size(read)} of {total} read"),
            )
            report("looking for files that were not counted")
            others = _uncounted(counted, output)
    except MalformedOutput as error:
        answer |= {"verdict": verdicts.INVALID, "reason": str(error)}
        lines = [f"invalid: {error}"]
    except (OSError, ValueError) as error:
        answer["reason"] = _reason(error)
        lines = [f"unknown: {name} could not be verified. {answer['reason']}"]
    else:
        answer |= {"words": found.words, "tokens": found.tokens, "parts": len(parts)}
        answer["differences"] = [list(row) for row in found.differences]
        if found.different:
            answer["verdict"] = verdicts.INVALID
            number = plural(found.different, "difference")
            lines = [f"invalid: {name} does not match an independent recount ({number})"]
            for word, expected, actual in found.differences:
                lines.append(f"  expected {expected:,} for {quote_word(word)}, found {actual:,}")
        elif (answer := with_uncounted(answer, others))["reason"]:
            lines = [f"{answer['verdict']}: {name}: {answer['reason']}"]
        else:
            lines = [
                f"valid: {name} matches an independent recount",
                f"Compared {plural(found.words, 'distinct word')} ({found.tokens:,} total) in "
                f"{format_duration(time.monotonic() - started)}.",
            ]
    return result_of(answer, lines)


def _uncounted(counted: CountedInput, output: str) -> UncountedFiles | None:
    if not counted.patterns:
        return None
    files = uncounted.find(counted.patterns, (file.path for file in counted.files), counted.listed)
    return grouped({path: files[path] for path in files if not path.startswith(f"{output}/")})


def _parts(output: str) -> list[str]:
    """Return the files that a reader of the output would take the counts from."""
    name = f"--output {printable(output)}"
    try:
        names = listing.names(output) if storage.is_url(output) else os.listdir(output)
    except OSError as error:
        raise UsageError(f"Cannot read {name}: {sentence(error.strerror or error)}") from None
    for required in (SUCCESS, INPUT_RECORD):
        if required not in names:
            raise UsageError(
                f"{name} has no {required} file. Specify a complete output directory of "
                "`fab start-job --engine`."
            )
    return [f"{output}/{part}" for part in sorted(names) if not part.startswith((".", "_"))]


def _reason(error: Exception) -> str:
    if isinstance(error, OSError) and error.filename:
        return f"{printable(error.filename)}: {sentence(error.strerror)}"
    return all_cores.reason(error)
