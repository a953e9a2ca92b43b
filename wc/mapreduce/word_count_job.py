"""The map and reduce tasks of `fab start-job --engine`, which count words with the kernel.

A map task counts its splits and divides the delta into one hash range per reduce task. A reduce
task adds up its range of every delta and writes the totals, so it only ever holds its own words.

This is a separate kind of job rather than an app, because an app's pairs pass through Python one at
a time. Its intermediate files contain deltas, which are already in hash order and have checksums.
"""

from __future__ import annotations

import math
import socket
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from importlib import import_module
from itertools import chain
from pathlib import Path

import msgspec

from faultline_common.wording import plural
from wc.counts import delta, kernel
from wc.counts.tally import new_tally
from wc.errors import CannotRunJob
from wc.inputs import split_counts, storage
from wc.inputs.decompress import DECOMPRESSORS
from wc.jobs.findings import RecordNotes
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile, Manifest, group_small_files
from wc.jobs.manifests.splits import FileSplit, Split
from wc.mapreduce import sorted_runs
from wc.mapreduce.base_job import WARNING_PREFIX, Counters, Job
from wc.mapreduce.formats.output_directory import PART

#: The counter name prefixes for a map task's RecordNotes as JSON, and for a reduce task's most
#: frequent words.
NOTES_PREFIX, WORD_PREFIX = "notes: ", "word: "
#: By default, the input is divided into MAPS tasks, unless their size would leave these limits.
#: The upper limit bounds the memory that a map task needs.
MAPS, MIN_TASK_BYTES, MAX_TASK_BYTES = 16, 4 << 20, 128 << 20
#: The maximum number of map tasks.
MAX_MAPS = 100_000
#: The assumed compression ratio, and how much text can be counted while a remote file is opened.
EXPANSION, REMOTE_FILE_BYTES = 4, 1 << 20
#: However small a local file is, it takes about as long to count as this much text.
MIN_FILE_BYTES = 8 << 10
#: The maximum number of small files in a split.
FILES_PER_SPLIT = 256
#: How many bytes of deltas a reduce task adds up at once.
BATCH_BYTES = 16 << 20
#: The C extension's path, relative to the directory that contains `wc`.
EXTENSION = "wc/counts/_kernel.abi3.so"


class Batch(tuple[Split, ...]):
    """The splits of one map task."""

    def describe(self) -> str:
        others = f" and {plural(len(self) - 1, 'other split')}" if len(self) > 1 else ""
        return f"{self[0].describe()}{others}"


@dataclass(frozen=True)
class WordCountJob(Job):
    """A word count. Each reduce task also reports its ``top`` most frequent words."""

    splits: Mapping[str, Batch]
    reduces: int
    folder: Path
    reading: Reading
    top: int = 0
    url: str = ""

    packages = ("xxhash",)
    crash_advice = (
        "It probably ran out of memory. Lower --split-size for map tasks, or raise --reduces for "
        "reduce tasks."
    )

    def all_splits(self) -> Iterator[Split]:
        return chain.from_iterable(self.splits.values())

    def shipped_files(self) -> dict[str, Path]:
        extension = Path(kernel.__file__).parents[2] / EXTENSION
        return {EXTENSION: extension} if extension.exists() else {}

    def map(self, name: str, *, again: bool = False) -> Counters:
        """Run a map task and return its counters. May raise BadInput or OSError."""
        splits = self.splits[name]
        with self._task(name, self.folder / name, again=again) as (file, _):
            packed, notes = _count(splits, self.reading)
            sorted_runs.write_parts(file, kernel.divide(packed, self.reduces))
        counted = Counter(bytes=sum(split.length for split in splits), shuffled=len(packed))
        counted[f"{NOTES_PREFIX}{msgspec.json.encode(notes).decode()}"] = 1
        return counted + _kernel_warning()

    def _reduce(self, number: int) -> Counters:
        name, tally = PART.format(number), new_tally(self.reduces)
        with self._task(name, self.output / name) as (file, _):
            batch, size = [], 0
            for task in self.splits:
                batch.append(self._read(self.folder / task, number))
                if (size := size + len(batch[-1])) >= BATCH_BYTES:
                    tally.add(*batch)
                    batch, size = [], 0
            tally.add(*batch)
            file.writelines(tally.tsv(0))
        top = {f"{WORD_PREFIX}{word}": n for word, n in tally.top(self.top)} if self.top else {}
        return Counter({**top, "distinct": len(tally), "tokens": tally.total}) + _kernel_warning()

    def _read(self, path: Path, number: int) -> bytes:
        try:
            delta.verified(packed := sorted_runs.read_part(path, number))
        except sorted_runs.READ_ERRORS as error:
            raise sorted_runs.DamagedRun(path) from error
        return packed

    def _is_intact(self, path: Path) -> bool:  # noqa: ARG002
        return False  # Every attempt produces the same bytes.


def _count(splits: Batch, reading: Reading) -> tuple[bytes, RecordNotes]:
    """Count several splits into one delta."""
    notes = RecordNotes()

    def text() -> Iterator[bytes]:
        for split in splits:
            with closing(split_counts.open_pieces(split, reading)) as pieces:
                yield from pieces
                notes.add(split_counts.notes_of(pieces))
            yield b"\n"

    # One stream is faster. But tweets-csv needs each file's header, and only a split that is
    # counted separately can say where an error is.
    if len(splits) > 1 and not reading.is_csv:
        with suppress(*split_counts.FINAL):
            return kernel.count(text(), reading.tokenizer, reading.errors), notes
    tally, notes = new_tally(), RecordNotes()
    for split in splits:
        packed, noticed = split_counts.count(split, reading)
        notes.add(noticed)
        if len(splits) == 1:
            return packed, notes
        tally.add(packed)
    return tally.pack(), notes


def _kernel_warning() -> Counters:
    if kernel.KERNEL == "c":
        return Counter()
    reason = "FAULTLINE_KERNEL is set to python"
    try:
        import_module("wc.counts._kernel")
    except ModuleNotFoundError:
        reason = "the C extension is not available"
    except ImportError as error:  # The message starts with a path, which differs between workers.
        reason = f"they cannot load the C extension ({str(error).rpartition('.so: ')[2]})"
    message = (
        f"The workers on {socket.gethostname()} use the Python counter, because {reason}. The "
        "counts are the same, but they take about ten times as long."
    )
    return Counter([f"{WARNING_PREFIX}{message}"])


def map_tasks(
    files: Sequence[InputFile], reading: Reading, task_bytes: int = 0
) -> dict[str, Batch]:
    """Divide the input into map tasks of up to ``task_bytes`` each, or of a size that suits it.

    Raises CannotRunJob if there would be too many tasks.
    """
    total = sum(max(_cost(file, file.size), MIN_FILE_BYTES) for file in files)
    task_bytes = task_bytes or min(max(total // MAPS + 1, MIN_TASK_BYTES), MAX_TASK_BYTES)
    per_split = 1 if reading.is_csv else FILES_PER_SPLIT
    manifest = Manifest(task_bytes, group_small_files(files, per_split, task_bytes))
    # A small --split-size must not give every tiny file a task of its own.
    per_file = min(MIN_FILE_BYTES, task_bytes // FILES_PER_SPLIT)
    batches: list[list[Split]] = []
    room = -1
    for _, split in manifest.splits(1, manifest.total):
        if isinstance(split, FileSplit):
            cost = max(_cost(split, split.length), per_file)
        else:
            cost = max(split.length, per_file * len(split.files))
        if cost > room:
            batches.append([])
            room = task_bytes
        if len(batches) > MAX_MAPS:
            raise CannotRunJob(
                f"The input would be divided into more than {MAX_MAPS:,} map tasks. Set "
                f"--split-size to {2 * total // MAX_MAPS + 1} or more."
            )
        batches[-1].append(split)
        room -= cost
    return {str(number): Batch(splits) for number, splits in enumerate(batches)}


def reduce_tasks(files: Sequence[InputFile]) -> int:
    """Choose the number of reduce tasks: 8 for 1 GB of text, and twice as many for 4 GB.

    The vocabulary of natural text grows roughly with the square root of its size (Heaps' law). The
    number depends only on the input, so that every engine and cluster writes the same parts.
    """
    gigabytes = sum(text_bytes(file, file.size) for file in files) / 1e9
    return max(1, math.ceil(8 * math.sqrt(gigabytes)))


def text_bytes(file: InputFile | FileSplit, size: int) -> int:
    """Estimate how much text there is in ``size`` bytes of a file, which may be compressed."""
    return size * EXPANSION if file.compression in DECOMPRESSORS else size


def _cost(file: InputFile | FileSplit, size: int) -> int:
    """Estimate the work of counting ``size`` bytes of a file, in bytes of local text."""
    return text_bytes(file, size) + (REMOTE_FILE_BYTES if storage.is_url(file.path) else 0)
