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
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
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

#: The minimum amount of input per process. Larger files are divided into parts of this size.
PART_BYTES = 4 << 20
#: This many empty files take about as long to count as one part.
PART_FILES = 4000


def count(files: Sequence[InputFile], reading: Reading, folder: Path, progress: Progress) -> Table:
    """Count the words in ``files``, with temporary files in ``folder``.

    Raises OSError if a file cannot be read or written, or ValueError if the input is malformed.
    """
    try:
        return _in_parallel(_shares(files, reading, PART_BYTES), reading, folder, progress)
    except ValueError:
        if not (reading.has_records and any(file.size > PART_BYTES for file in files)):
            raise
    # A file may have been cut inside a record. If it is malformed, this finds the right line.
    return _in_parallel(_shares(files, reading, sys.maxsize), reading, folder, progress)


def _in_parallel(
    shares: list[list[Part]], reading: Reading, folder: Path, progress: Progress
) -> Table:
    own, *others = shares
    done, lock = [0] * (1 + len(others)), Lock()

    def report(share: int, read: int) -> None:
        with lock:
            done[share] = read
            progress(sum(done))

    with ThreadPoolExecutor(len(done)) as threads, ExitStack() as stack:
        helpers = []
        for number, share in enumerate(others, start=1):
            table = stack.enter_context(TemporaryFile(dir=folder))
            helper = _start_helper(share, reading, folder, table)
            stack.callback(helper.kill)
            helpers.append((threads.submit(_follow, helper, partial(report, number)), table))
        counts = summed(_count(own, reading, str(folder), partial(report, 0)))
        for ended, table in helpers:
            ended.result()
            table.seek(0)
            for some in count_table.columns(table):
                counts.add(*some)
    return counts


def whole_file(path: str, compression: str, reading: Reading) -> Part:
    """Describe all of an input file. ``compression`` is the value in its manifest entry."""
    options = reading.encoding, reading.column, reading.by_field, reading.quoting
    return Part(path, compression == "mark", 0, None, *options)


def reason(error: Exception) -> str:
    """Format an exception, including any attached notes about which file caused it."""
    return " ".join(map(sentence, [error, *getattr(error, "__notes__", [])]))


def _shares(files: Sequence[InputFile], reading: Reading, limit: int) -> list[list[Part]]:
    """Divide the files evenly among processes.

    Local files of more than ``limit`` bytes are cut into parts where possible. Each file or part
    goes to the process with the fewest bytes so far.
    """
    file_bytes = PART_BYTES // PART_FILES  # the cost of opening a file
    total = sum(file.size + file_bytes for file in files)
    processes = min(len(os.sched_getaffinity(0)), total // PART_BYTES)
    if processes < 2:
        return [[whole_file(file.path, file.compression, reading) for file in files]]
    shares: list[list[Part]] = [[] for _ in range(processes)]
    loads = [0] * processes
    for file in files:
        whole = whole_file(file.path, file.compression, reading)
        stays_whole = file.size <= limit or storage.is_url(file.path)
        for part in [whole] if stays_whole else serial_count.cut(whole, reading.tokenizer, limit):
            least = loads.index(min(loads))
            shares[least].append(part)
            loads[least] += (part.end or file.size) - part.start + file_bytes
    return [share for share in shares if share]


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
    last = ""
    with helper:
        for line in helper.stderr or ():
            if line.strip().isdigit():
                progress(int(line))
            else:
                last = line.decode(errors="replace").strip()
    if helper.returncode < 0:
        raise ValueError(f"A recount process was killed by signal {-helper.returncode}.")
    if helper.returncode:
        raise ValueError(last)


def _count(
    share: list[Part], reading: Reading, folder: str, progress: Progress
) -> Iterator[count_table.Columns]:
    # Paths appear in error messages, so redact any secrets first.
    named = [part._replace(path=without_secret(part.path)) for part in share]
    paths = {name.path: part.path for name, part in zip(named, share, strict=True)}

    @contextmanager
    def open_file(name: str) -> Iterator[BufferedReader]:
        path = paths[name]
        if not storage.is_url(path):
            with open(path, "rb") as file:
                yield file
            return
        with TemporaryFile(dir=folder) as copy, storage.open_file(path) as source:
            shutil.copyfileobj(source, copy)
            copy.seek(0)
            with open(copy.fileno(), "rb", closefd=False) as file:
                yield file

    return serial_count.count_parts(named, reading.tokenizer, reading.errors, progress, open_file)


def _helper_main() -> None:
    rows, reading, folder = json.load(sys.stdin)
    progress = partial(print, file=sys.stderr, flush=True)
    try:
        counts = _count([Part(*row) for row in rows], Reading(*reading), folder, progress)
    except (OSError, ValueError) as error:
        sys.exit(reason(error))
    sys.stdout.buffer.writelines(map(count_table.line, counts))


if __name__ == "__main__":
    _helper_main()
