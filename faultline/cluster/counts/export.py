"""Write a job's words and counts to a file, for `fab top --output`."""

from __future__ import annotations

import codecs
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

from faultline.cluster.counts.export_formats import BY_EXTENSION, CSV, SPREADSHEET_ROWS, TSV, Format
from faultline.cluster.counts.words import Counts, current_state, heading, with_job_state
from faultline.cluster.jobs.inputs.input_guard import require_not_input
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.jobs.progress.top_words import WordStream, tsv_stream, word_stream
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline_common.reporting.escaping import escape_controls
from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.formats import format_size
from faultline_common.reporting.output import BROKEN_PIPE
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import plural, sentence
from provision.connect.factory import capabilities
from provision.files import user_files
from provision.inventory.schema import Host, Inventory
from wc.requests.job_requests import ReadSpec
from wc.requests.word_requests import StreamTop, StreamTsv

#: The value of `--output` that selects standard output.
STDOUT = "-"
STDOUT_DESCRIPTOR = 1
#: How often to print the progress if there is no spinner, in seconds.
PROGRESS_SECONDS = 2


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
    file_format = _choose_format(output, listener)
    with ReplicaReader(inventory) as cluster, ExitStack() as cleanup:
        report = cleanup.enter_context(_progress_display(output, listener))
        report("adding up the counts")
        name, state = current_state(cluster, job)
        _require_word_count(cluster, hosts, name)
        if output != STDOUT:
            require_not_input(cluster, hosts, [name], Path(output))

        request = StreamTop(job=name, limit=limit, repair=repair, groups=True)
        stream = cluster.first(
            lambda host: _open_rows(cluster, host, request, file_format, cleanup), hosts
        )
        if repair:
            _, state = current_state(cluster, name)
        _write(output, _file_content(stream, file_format, report))

    answer = _summarize(state, stream, output)
    _announce(answer, file_format, listener)

    reason = _why_not_final(answer)
    if reason:
        listener.warn(reason)
    return Result(answer, failed=reason)


def _choose_format(output: str, listener: Listener) -> Format:
    """Return the format to write. Raises UsageError if ``output`` cannot be used."""
    if output == STDOUT:
        if not listener.is_person:
            raise UsageError("--output - cannot be used with --json or from Python. Name a file.")
        return TSV

    extension = Path(output).suffix.lower()
    if output.endswith("/") or extension not in BY_EXTENSION:
        raise UsageError(
            f"--output must end in .tsv, .csv or .jsonl, got {output!r}. Use `--output -` to write "
            "TSV to standard output."
        )

    user_files.require_writable(Path(output))
    return BY_EXTENSION[extension]


def _progress_display(
    output: str, listener: Listener
) -> AbstractContextManager[Callable[[str], None]]:
    """Show progress, unless a spinner would be drawn over the rows or over a pipeline's output."""
    if output == STDOUT and sys.stderr.isatty() and not sys.stdout.seekable():
        silent_listener = Listener()
        return silent_listener.activity()
    return listener.activity(PROGRESS_SECONDS)


def _require_word_count(cluster: JobHosts, hosts: Sequence[Host], job: str) -> None:
    spec = cluster.call_first(hosts, ReadSpec(job=job))
    if spec.get("tasks"):  # the reply is empty if this host does not have the job
        raise UsageError(
            f"Job {job} is a map-reduce job, so its results are in its output directory. Use "
            "--job to choose a word count."
        )


def _open_rows(
    cluster: JobHosts, host: Host, request: StreamTop, file_format: Format, cleanup: ExitStack
) -> WordStream[bytes]:
    """Return a stream of a host's words as formatted rows. ``cleanup`` closes the stream."""
    # A host can format TSV itself. For other formats, the rows are made here.
    if file_format is TSV:
        is_local = capabilities(cluster.inventory).is_local  # so compression would not pay off
        tsv_request = StreamTsv(
            job=request.job, limit=request.limit, repair=request.repair, tsv=True, raw=is_local
        )
        return cleanup.enter_context(tsv_stream(cluster, host, tsv_request))

    stream = cleanup.enter_context(word_stream(cluster, host, request))
    chunks = (file_format.rows(count, words).encode() for count, words in stream.parts)
    return WordStream(stream.header, stream.rows, chunks)


def _file_content(
    stream: WordStream[bytes], file_format: Format, report: Callable[[str], None]
) -> Iterator[bytes]:
    """Yield the header and then the rows, reporting how much has been written."""
    yield file_format.header.encode()

    bytes_written = 0
    for chunk in stream.parts:
        yield chunk
        bytes_written += len(chunk)
        report(f"writing {plural(stream.rows, 'word')}: {format_size(bytes_written)}")


def _write(output: str, chunks: Iterable[bytes]) -> None:
    """Write the chunks to the file named ``output``, or to standard output."""
    if output == STDOUT:
        if os.isatty(STDOUT_DESCRIPTOR):
            texts = codecs.iterdecode(chunks, "utf-8", "backslashreplace")
            chunks = (escape_controls(text).encode() for text in texts)

        # Open the descriptor, because a spinner replaces sys.stdout.
        with (
            _explaining_errors("standard output", consequence="The output is incomplete."),
            open(STDOUT_DESCRIPTOR, "wb", closefd=False) as stdout,
        ):
            stdout.writelines(chunks)
    else:
        with _explaining_errors(output, consequence=f"Nothing was written to {output}."):
            user_files.write(Path(output), chunks)


@contextmanager
def _explaining_errors(name: str, consequence: str) -> Iterator[None]:
    """Reword the errors of an export to the destination ``name``, and exit on a broken pipe.

    ``consequence`` tells the user what has become of the output if the host fails partway.
    """
    try:
        yield
    except HostError as error:
        raise HostError(error.host, f"{sentence(error.reason)} {consequence}") from error
    except BrokenPipeError:
        raise SystemExit(BROKEN_PIPE) from None
    except OSError as error:
        raise CommandError(
            f"Cannot write to {name}: {error.strerror}. Fix the problem or choose another location."
        ) from error


def _summarize(state: JobState | None, stream: WordStream[bytes], output: str) -> Counts:
    """Return the `--json` data of an export.

    The job's ``state`` was read separately from the words, so the export only counts as complete if
    the words have a digest that one of the replicas had then.
    """
    answer = with_job_state(stream.header, state)
    answer["output"] = output
    answer["rows"] = stream.rows

    digests_in_states = {facts.digest for facts in state.reports.values()} if state else set()
    exported_digest = stream.header["digest"]
    if exported_digest not in digests_in_states:  # the job was updated, or the replica rolled back
        answer["complete"] = False
    return answer


def _announce(answer: Counts, file_format: Format, listener: Listener) -> None:
    """Tell the user what was written, and warn if a spreadsheet cannot load all of it."""
    if answer["output"] != STDOUT and listener.is_person:
        for line in heading(answer):
            listener.say(line)
        listener.say(f"Wrote {plural(answer['rows'], 'word')} to {answer['output']}.")

    if file_format is CSV and answer["rows"] > SPREADSHEET_ROWS:
        listener.warn(
            f"Most spreadsheets can load only the first {SPREADSHEET_ROWS:,} of these words. Use "
            "--limit to write fewer."
        )


def _why_not_final(answer: Counts) -> str:
    """Explain why the counts are not the job's full result, or return "" if they are."""
    job = answer["job"]
    if answer["complete"]:
        return ""

    # The job is complete, but the exported words are from a different version of it.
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
