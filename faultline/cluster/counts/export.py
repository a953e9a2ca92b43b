"""Write a job's words and counts to a file, for `fab top --output`.

The file formats are described in docs/how-to/jobs.md.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from faultline.cluster.counts.words import Counts, heading, host_states, with_job_state
from faultline.cluster.jobs.input_guard import require_not_input
from faultline.cluster.jobs.progress.job_state import facts_of, job_state
from faultline.cluster.jobs.progress.top_words import WordStream, tsv_stream, word_stream
from faultline.cluster.wc_client.job_hosts import HostError, OutdatedHost
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_size
from faultline_common.reporting.output import BROKEN_PIPE
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural, sentence
from provision import user_files
from provision.inventory.schema import Host, Inventory
from wc.protocol.word_groups import tsv_rows
from wc.requests.job_requests import ReadSpec
from wc.requests.word_requests import StreamTop, StreamTsv

STDOUT = "-"
#: The number of rows that fit below the header in Excel and LibreOffice.
SPREADSHEET_ROWS = (1 << 20) - 1
#: Matches the start of a word that a spreadsheet would not keep as text.
NOT_TEXT = re.compile(
    r"""
    \s*[-=+@']                # a formula, or an apostrophe that the spreadsheet would remove
    | \W*\d                   # a number, amount, date or time, such as 007, $5 or 1/2
    | (jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\W*\d
    | \s*(true|false|\#n/a|\#[a-z/0]+[!?])\s*$
    """,
    re.VERBOSE | re.IGNORECASE,
)
#: Spreadsheets drop these control characters, or refuse a file that contains them.
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def export(
    inventory: Inventory,
    job: str,
    limit: int,
    hosts: Sequence[Host],
    listener: Listener,
    *,
    output: str,
    repair: bool,
) -> Result[Counts]:
    """Write the ``limit`` most frequent words to ``output``, or all words if ``limit`` is 0.

    If the job is not complete, the counts so far are written and the result is marked as failed.
    Raises CommandError if the words cannot be read or written, leaving an existing file unchanged.
    """
    file_format = _check(output, listener)
    with ReplicaReader(inventory) as cluster, ExitStack() as stack:
        # A spinner would be drawn over the rows, or over the output of the next command in a pipe.
        is_quiet = output == STDOUT and sys.stderr.isatty() and not sys.stdout.seekable()
        show = stack.enter_context((Listener() if is_quiet else listener).activity(2))
        show("adding up the counts")
        name, states = host_states(cluster, job)
        if cluster.call_first(hosts, ReadSpec(job=name)).get("tasks"):
            raise UsageError(
                f"Job {name} is a map-reduce job, so its results are in its output directory. Use "
                "--job to choose a word count."
            )
        if output != STDOUT:
            require_not_input(cluster, hosts, [name], Path(output))

        def open_rows(host: Host) -> WordStream[bytes]:
            if file_format is TSV:
                with suppress(OutdatedHost):  # in that case, format the rows here
                    as_tsv = StreamTsv(job=name, limit=limit, repair=repair, tsv=True)
                    return stack.enter_context(tsv_stream(cluster, host, as_tsv))
            in_groups = StreamTop(job=name, limit=limit, repair=repair, groups=True)
            header, rows, groups = stack.enter_context(word_stream(cluster, host, in_groups))
            return WordStream(header, rows, (file_format.rows(*group).encode() for group in groups))

        stream = cluster.first(open_rows, hosts)
        if repair:
            states = host_states(cluster, name)[1]
        _write(output, _chunks(stream, file_format, show))
    answer = with_job_state(stream.header, job_state(name, states))
    answer |= {"output": output, "rows": stream.rows}
    # The job may have been updated, or the replica rolled back, since the states were read.
    digests = {facts["digest"] for facts in facts_of(name, states).values()}
    answer["complete"] &= stream.header["digest"] in digests
    if output != STDOUT and listener.is_person:
        for line in (*heading(answer), f"Wrote {plural(stream.rows, 'word')} to {output}."):
            listener.say(line)
    if file_format is CSV and stream.rows > SPREADSHEET_ROWS:
        listener.warn(
            f"Most spreadsheets can load only the first {SPREADSHEET_ROWS:,} of these words. Use "
            "--limit to write fewer."
        )
    if reason := _not_final(answer):
        listener.warn(reason)
    return Result(answer, failed=reason)


def _check(output: str, listener: Listener) -> Format:
    """Return the format to write. Raises UsageError if ``output`` cannot be used."""
    if output == STDOUT:
        if not listener.is_person:
            raise UsageError("--output - cannot be used with --json or from Python. Name a file.")
        return TSV
    if output.endswith("/") or not (file_format := BY_EXTENSION.get(Path(output).suffix.lower())):
        raise UsageError(
            f"--output must end in .tsv, .csv or .jsonl, got {output!r}. Use `--output -` to write "
            "TSV to standard output."
        )
    user_files.require_writable(Path(output))
    return file_format


def _chunks(
    stream: WordStream[bytes], file_format: Format, show: Callable[[str], None]
) -> Iterator[bytes]:
    yield file_format.header.encode()
    written = 0
    for chunk in stream.parts:
        yield chunk
        written += len(chunk)
        show(f"writing {plural(stream.rows, 'word')}: {format_size(written)}")


def _write(output: str, chunks: Iterable[bytes]) -> None:
    name = "standard output" if output == STDOUT else output
    outcome = "The output is incomplete." if output == STDOUT else f"Nothing was written to {name}."
    try:
        if output == STDOUT:
            with open(1, "wb", closefd=False) as stdout:  # a spinner replaces sys.stdout
                stdout.writelines(chunks)
        else:
            user_files.write(Path(output), chunks)
    except HostError as error:
        raise HostError(error.host, f"{sentence(error.reason)} {outcome}") from error
    except BrokenPipeError:
        raise SystemExit(BROKEN_PIPE) from None
    except OSError as error:
        raise CommandError(
            f"Cannot write to {name}: {error.strerror}. Fix the problem or choose another location."
        ) from error


def _not_final(answer: Counts) -> str:
    """Explain why the counts are not the job's full result, or return "" if they are."""
    job = answer["job"]
    if answer["complete"]:
        return ""
    if answer["state"] == "complete":
        return f"Job {job} changed during the export, so the counts may be partial. Try again."
    if answer["state"] == "incomplete":
        return (
            f"Job {job} is incomplete, so the exported counts cover only part of its input. Run "
            f"`fab status --job {job}` to see what is missing."
        )
    return (
        f"Job {job} has not finished, so the exported counts may be partial. Export them again "
        f"when `fab status --job {job}` shows that it is complete."
    )


class Format(NamedTuple):
    """A file's first line, and a function that formats the rows for words that share a count."""

    header: str
    rows: Callable[[int, list[str]], str]


def _csv(count: int, words: list[str]) -> str:
    """Quote every word, because some spreadsheets also split at semicolons."""
    end, is_not_text = f'",{count}\n', NOT_TEXT.match
    cells = [(f"'{word}" if is_not_text(word) else word).replace('"', '""') for word in words]
    text = '"' + f'{end}"'.join(cells) + end
    return CONTROL.sub(lambda match: repr(match[0])[1:-1], text)


def _json_lines(count: int, words: list[str]) -> str:
    start, end = '{"word": ', f', "count": {count}}}\n'
    return start + json.dumps(words, ensure_ascii=False, separators=(end + start, ""))[1:-1] + end


TSV = Format("word\tcount\n", tsv_rows)
# Spreadsheets need the byte order mark to recognize UTF-8.
CSV = Format('\ufeff"word","count"\n', _csv)
JSON_LINES = Format("", _json_lines)
BY_EXTENSION = {".tsv": TSV, ".csv": CSV, ".jsonl": JSON_LINES, ".ndjson": JSON_LINES}
