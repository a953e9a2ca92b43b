"""Recount the input of `fab start-job --engine`, and compare the result with every output row.

The vocabulary may not fit in memory, so the recount and the rows are both spread over temporary
files by word, and one pair of files is compared at a time. The kernel's hash is not involved.
"""

from __future__ import annotations

import csv
import heapq
import io
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, islice
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import IO, NamedTuple

import msgspec

from wc.core.files.redaction import is_link, printable
from wc.inputs import storage
from wc.jobs.manifests.manifest import InputFile
from wc.mapreduce.formats.counted_input import CountedInput
from wc.mapreduce.word_count_job import text_bytes
from wc.text.word_limit import LONGEST_WORD
from wc.verify import all_cores, count_table
from wc.verify.file_text import Part

#: How much text to recount at once, unless a single file is larger.
BATCH_BYTES = 128 << 20
#: How many bytes of output go into one pair of temporary files, and the maximum number of pairs.
BUCKET_BYTES, MAX_BUCKETS = 32 << 20, 400
#: How many rows to hold in memory while spreading them.
ROWS = 200_000

#: A word, its count in the input and its count in the output.
Difference = tuple[str, int, int]


class MalformedOutput(Exception):
    """A part contains something other than rows of a word and its count."""


class Comparison(NamedTuple):
    """The recount's distinct and total words, and the number of differences with the first few."""

    words: int
    tokens: int
    different: int
    differences: list[Difference]


def compare_output(
    counted: CountedInput, parts: Sequence[str], limit: int, progress: Callable[[int], None]
) -> Comparison:
    """Compare the rows in ``parts`` with a recount, and list up to ``limit`` differences.

    ``progress`` is called with the number of bytes recounted. Raises MalformedOutput, or OSError or
    ValueError if the input has changed or cannot be read.
    """
    _require_unchanged(counted.files)
    size = sum(storage.status(part).size for part in parts)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="faultline-verify-")))
        # The input's size matters too, because most of the output may be missing.
        text = sum(text_bytes(file, file.size) for file in counted.files)
        buckets = range(min(max(size // BUCKET_BYTES, text // BATCH_BYTES) + 1, MAX_BUCKETS))
        expected = [stack.enter_context(TemporaryFile(dir=folder)) for _ in buckets]
        found = [stack.enter_context(TemporaryFile(dir=folder)) for _ in buckets]
        _spread(chain.from_iterable(map(_rows, parts)), found)
        _spread(_recount(counted, folder, progress), expected)
        _require_unchanged(counted.files)
        words = tokens = different = 0
        first: list[Difference] = []
        for right, actual in zip(expected, found, strict=True):
            counts = count_table.add(Counter(), right)
            words, tokens = words + len(counts), tokens + counts.total()
            differences = _differences(counts, actual)
            different += len(differences)
            first = heapq.nsmallest(limit, first + differences)
    return Comparison(words, tokens, different, first)


def _require_unchanged(files: Iterable[InputFile]) -> None:
    for file in files:
        if is_link(file.path) and "?" in file.path:
            raise ValueError(
                f"The query string of {file.path.partition('?')[0]} may be a secret, so it was not "
                "recorded. To get a result that can be verified, count a copy of the file."
            )
        if storage.status(file.path) != (file.size, file.mtime_ns):
            raise ValueError(
                f"{printable(file.path)} has changed since it was counted. Restore the file, or "
                "count the input again."
            )


def _recount(
    counted: CountedInput, folder: Path, progress: Callable[[int], None]
) -> Iterator[tuple[str, int]]:
    """Yield the counts of one batch of files after another."""
    reading, batches, start = counted.reading, dict[int, list[tuple[Part, int]]](), 0
    for file in counted.files:
        part = all_cores.whole_file(file.path, file.compression, reading)
        batches.setdefault(start // BATCH_BYTES, []).append((part, file.size))
        start += text_bytes(file, file.size)
    done = 0
    for batch in batches.values():
        yield from all_cores.count(
            batch,
            reading.tokenizer,
            reading.errors,
            folder,
            lambda read: progress(done + read),  # noqa: B023
        ).items()
        done += sum(size for _, size in batch)


def _rows(part: str) -> Iterator[tuple[str, int]]:
    csv.field_size_limit(max(csv.field_size_limit(), 4 * LONGEST_WORD))
    with io.TextIOWrapper(storage.buffered(storage.open_file(part)), "utf-8", newline="") as text:
        rows = csv.reader(text, delimiter="\t", strict=True)
        try:
            for word, count in rows:
                if not (count.isascii() and count.isdigit() and 0 < int(count) < 1 << 64):
                    raise ValueError(count)
                yield word, int(count)
        except (ValueError, csv.Error):
            raise MalformedOutput(
                f"{printable(part)} is corrupt near line {rows.line_num:,}. Each row must have a "
                "word and its count."
            ) from None


def _spread(rows: Iterator[tuple[str, int]], buckets: Sequence[IO[bytes]]) -> None:
    """Write each row to its word's bucket, as in count_table.py, and rewind the buckets."""
    number = len(buckets)
    while some := list(islice(rows, ROWS)):
        columns: list[count_table.Columns] = [([], []) for _ in buckets]
        for word, count in some:
            words, counts = columns[hash(word) % number]
            words.append(word)
            counts.append(count)
        for bucket, line in zip(buckets, columns, strict=True):
            bucket.write(msgspec.json.encode(line) + b"\n")
    for bucket in buckets:
        bucket.seek(0)


def _differences(expected: Counter[str], table: Iterable[bytes]) -> list[Difference]:
    """Compare the rows in ``table`` with ``expected``. A word's second row is expected to be 0."""
    differences = [
        (word, right, count)
        for words, counts in count_table.columns(table)
        for word, count in zip(words, counts, strict=True)
        if (right := expected.pop(word, 0)) != count
    ]
    return differences + [(word, right, 0) for word, right in expected.items()]
