"""Run the reference word count (wc/verify/serial_count.py) in parallel on all cores.

The files are divided between this process and several helper processes. Helpers are spawned rather
than forked, because storage clients are not fork-safe. Each helper reads its file list from stdin,
writes its counts to stdout and reports progress on stderr. If the parent dies, the broken pipe
makes the helper exit.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from io import BufferedReader
from pathlib import Path
from tempfile import TemporaryFile
from threading import Lock
from typing import IO, TYPE_CHECKING

from faultline_common.files.redaction import without_secret
from faultline_common.wording import sentence
from wc.inputs import storage
from wc.jobs.job_options import Reading
from wc.verify import count_table, serial_count
from wc.verify.file_text import Part
from wc.verify.serial_count import Progress
from wc.verify.word_table import Table, summed

if TYPE_CHECKING:  # Importing this would slow down the start of every helper.
    from wc.jobs.manifests.manifest import InputFile
    from wc.jobs.manifests.splits import FileSplit

    #: A job lists its input as files, and a stream lists it as splits.
    File = InputFile | FileSplit

#: The minimum amount of input per process. Larger files are divided into parts of this size.
PART_BYTES = 4 << 20
#: This many empty files take about as long to count as one part.
PART_FILES = 4000


def count(files: Sequence[File], reading: Reading, folder: Path, progress: Progress) -> Table:
    """Count the words in ``files``, with temporary files in ``folder``.

    Raises OSError if a file cannot be read or written, or ValueError if the input is malformed.
    """
    try:
        shares = _shares(files, reading, part_bytes=PART_BYTES)
        return _in_parallel(shares, reading, folder, progress)
    except ValueError:
        has_large_file = any(file.size > PART_BYTES for file in files)
        may_have_cut_a_record = reading.has_records and has_large_file
        if not may_have_cut_a_record:
            raise

    # Dividing a large file may have caused the error, so try again with whole files. If a file
    # really is malformed, the new error also has the right line number.
    shares = _shares(files, reading, part_bytes=sys.maxsize)
    return _in_parallel(shares, reading, folder, progress)


def _in_parallel(
    shares: list[list[Part]], reading: Reading, folder: Path, progress: Progress
) -> Table:
    """Count the first share in this process and each other share in a helper, and add them up."""
    first_share, *other_shares = shares
    first_report, *other_reports = _divide_progress(progress, len(shares))

    with ThreadPoolExecutor(len(shares)) as threads, ExitStack() as stack:
        helpers = []
        for share, report in zip(other_shares, other_reports, strict=True):
            output = stack.enter_context(TemporaryFile(dir=folder))
            process = _start_helper(share, reading, folder, output)
            stack.callback(process.kill)
            completion = threads.submit(_follow, process, report)
            helpers.append((completion, output))

        table = summed(_count(first_share, reading, str(folder), first_report))

        for completion, output in helpers:
            completion.result()
            output.seek(0)
            for words, counts in count_table.columns(output):
                table.add(words, counts)
    return table


def _divide_progress(progress: Progress, shares: int) -> list[Progress]:
    """Return a callback for each share. Each one reports the total of all shares so far."""
    bytes_read = [0] * shares
    lock = Lock()

    def report(share: int, share_bytes: int) -> None:
        with lock:
            bytes_read[share] = share_bytes
            progress(sum(bytes_read))

    return [partial(report, share) for share in range(shares)]


def whole_file(path: str, compression: str, reading: Reading) -> Part:
    """Describe all of an input file. ``compression`` is the value in its manifest entry."""
    return Part(
        path,
        marked=compression == "mark",
        encoding=reading.encoding,
        column=reading.column,
        by_field=reading.by_field,
        quoting=reading.quoting,
    )


def reason(error: Exception) -> str:
    """Format an exception, including any attached notes about which file caused it."""
    return " ".join(map(sentence, [error, *getattr(error, "__notes__", [])]))


def _shares(files: Sequence[File], reading: Reading, part_bytes: int) -> list[list[Part]]:
    """Divide the files evenly among processes, and return the parts for each process.

    Each file or part goes to the process with the fewest bytes so far.
    """
    opening_cost = PART_BYTES // PART_FILES  # opening a file is as slow as counting this many bytes
    total_cost = sum(file.size + opening_cost for file in files)
    processes = min(len(os.sched_getaffinity(0)), total_cost // PART_BYTES)
    if processes < 2:
        return [[whole_file(file.path, file.compression, reading) for file in files]]

    shares: list[list[Part]] = [[] for _ in range(processes)]
    loads = [0] * processes
    for file in files:
        for part in _parts_of(file, reading, part_bytes):
            end = part.end or file.size
            least_loaded = loads.index(min(loads))
            shares[least_loaded].append(part)
            loads[least_loaded] += end - part.start + opening_cost
    return [share for share in shares if share]


def _parts_of(file: File, reading: Reading, part_bytes: int) -> Iterable[Part]:
    """Cut a large local file into parts of about ``part_bytes``, where possible."""
    whole = whole_file(file.path, file.compression, reading)
    if file.size <= part_bytes or storage.is_url(file.path):
        return [whole]
    return serial_count.cut(whole, reading.tokenizer, part_bytes)


def _start_helper(
    share: list[Part], reading: Reading, folder: Path, table: IO[bytes]
) -> subprocess.Popen[bytes]:
    """Start a process that counts a share of the input, and writes its counts to ``table``."""
    with TemporaryFile(dir=folder) as request:
        request.write(json.dumps([share, reading, str(folder)]).encode())
        request.seek(0)
        command = [sys.executable, "-P", "-m", __name__]
        return subprocess.Popen(command, stdin=request, stdout=table, stderr=subprocess.PIPE)


def _follow(helper: subprocess.Popen[bytes], progress: Progress) -> None:
    """Report a helper process's progress until it exits. Raises ValueError if the helper fails."""
    last_message = ""
    with helper:
        for line in helper.stderr or ():
            if line.strip().isdigit():  # the number of bytes that it has read
                progress(int(line))
            else:
                last_message = line.decode(errors="replace").strip()

    if helper.returncode < 0:
        raise ValueError(f"A recount process was killed by signal {-helper.returncode}.")
    if helper.returncode:
        raise ValueError(last_message)


def _count(
    share: list[Part], reading: Reading, folder: str, progress: Progress
) -> Iterator[count_table.Columns]:
    """Count a share in this process. ``folder`` is for temporary copies of remote files."""
    # Paths appear in error messages, so the counting code only gets them without their secrets.
    # We restore each path when its file is opened.
    redacted = [part._replace(path=without_secret(part.path)) for part in share]
    real_paths = {without_secret(part.path): part.path for part in share}

    def open_file(redacted_path: str) -> AbstractContextManager[BufferedReader]:
        path = real_paths[redacted_path]
        return _downloaded(path, folder) if storage.is_url(path) else open(path, "rb")

    return serial_count.count_parts(
        redacted, reading.tokenizer, reading.errors, progress, open_file
    )


@contextmanager
def _downloaded(url: str, folder: str) -> Iterator[BufferedReader]:
    """Open a temporary copy of a remote file."""
    with TemporaryFile(dir=folder) as copy, storage.open_file(url) as source:
        shutil.copyfileobj(source, copy)
        copy.seek(0)
        with open(copy.fileno(), "rb", closefd=False) as file:
            yield file


def _helper_main() -> None:
    """Count the share that is described on stdin, and write the counts to stdout."""
    part_rows, reading_row, folder = json.load(sys.stdin)
    share = [Part(*row) for row in part_rows]
    progress = partial(print, file=sys.stderr, flush=True)

    try:
        counts = _count(share, Reading(*reading_row), folder, progress)
    except (OSError, ValueError) as error:
        sys.exit(reason(error))
    sys.stdout.buffer.writelines(map(count_table.line, counts))


if __name__ == "__main__":
    _helper_main()
