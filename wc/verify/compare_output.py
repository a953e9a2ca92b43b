"""Recount the input of `fab start-job --engine`, and compare the result with every output row.

If the vocabulary may not fit in memory, the recount and the rows are both spread over temporary
files by word, and one pair of files is compared at a time. The kernel's hash is not involved.
"""

from __future__ import annotations

import csv
import heapq
import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, islice
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import NamedTuple

from faultline_common.files.redaction import is_link, printable
from wc.inputs import storage
from wc.jobs.manifests.manifest import InputFile
from wc.mapreduce.formats.counted_input import CountedInput
from wc.mapreduce.word_count_job import text_bytes
from wc.text.word_limit import LONGEST_WORD
from wc.verify import all_cores, count_table
from wc.verify.count_table import LINE_WORDS, Columns
from wc.verify.word_table import Table, drain, summed

#: How much text to recount at once, unless a single file is larger. It is eight times as much if
#: the output is small enough for one pair of temporary files.
BATCH_BYTES = 256 << 20
#: How many bytes of output go into one pair of temporary files, and the maximum number of pairs.
BUCKET_BYTES, MAX_BUCKETS = 256 << 20, 400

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
        batch = BATCH_BYTES * (8 if size < BUCKET_BYTES else 1)
        buckets = min(max(size // BUCKET_BYTES, text // batch) + 1, MAX_BUCKETS)
        recounts = _recount(counted, batch, folder, progress)
        found: list[Iterator[Columns]] = [chain.from_iterable(map(_rows, parts))]
        if buckets > 1:
            found = _spread(found[0], buckets, folder, stack)
            rows = chain.from_iterable(map(drain, recounts))
            recounts = map(summed, _spread(rows, buckets, folder, stack))
        words = tokens = different = 0
        first: list[Difference] = []
        for names, right, actual in chain.from_iterable(map(_side_by_side, recounts, found)):
            words, tokens = words + len(right) - right.count(0), tokens + sum(right)
            if right != actual:
                wrong = [row for row in zip(names, right, actual, strict=True) if row[1] != row[2]]
                different += len(wrong)
                first = heapq.nsmallest(limit, first + wrong)
        _require_unchanged(counted.files)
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
    counted: CountedInput, batch_bytes: int, folder: Path, progress: Callable[[int], None]
) -> Iterator[Table]:
    """Yield the counts of one batch of files after another."""
    start = 0
    batches: dict[int, list[InputFile]] = {0: []}
    for file in counted.files:
        batches.setdefault(start // batch_bytes, []).append(file)
        start += text_bytes(file, file.size)
    done = 0
    for batch in batches.values():
        yield all_cores.count(batch, counted.reading, folder, lambda read: progress(done + read))  # noqa: B023
        done += sum(file.size for file in batch)


def _rows(part: str) -> Iterator[Columns]:
    csv.field_size_limit(max(csv.field_size_limit(), 4 * LONGEST_WORD))
    with io.TextIOWrapper(storage.buffered(storage.open_file(part)), "utf-8", newline="") as text:
        rows = csv.reader(text, delimiter="\t", strict=True)
        try:
            while True:
                words, counts = [], []
                for word, count in islice(rows, LINE_WORDS):
                    if not (
                        count.isascii() and count.isdigit() and 0 < (n := int(count)) < 1 << 64
                    ):
                        raise ValueError(count)
                    words.append(word)
                    counts.append(n)
                if not words:
                    return
                yield words, counts
        except (ValueError, csv.Error):
            raise MalformedOutput(
                f"{printable(part)} is corrupt near line {rows.line_num:,}. Each row must have a "
                "word and its count."
            ) from None


def _spread(
    rows: Iterable[Columns], number: int, folder: Path, stack: ExitStack
) -> list[Iterator[Columns]]:
    """Divide the rows by word among a ``number`` of temporary files, and return their readers."""
    buckets = [stack.enter_context(TemporaryFile(dir=folder)) for _ in range(number)]  # noqa: SIM115
    for some in rows:
        columns: list[Columns] = [([], []) for _ in buckets]
        for word, count in zip(*some, strict=True):
            words, counts = columns[hash(word) % number]
            words.append(word)
            counts.append(count)
        for bucket, line in zip(buckets, columns, strict=True):
            bucket.write(count_table.line(line))
    for bucket in buckets:
        bucket.seek(0)
    return [count_table.columns(bucket) for bucket in buckets]


def _side_by_side(
    expected: Table, rows: Iterable[Columns]
) -> Iterator[tuple[list[str], list[int], list[int]]]:
    """Yield words with their expected and actual counts. A repeated word is expected to be 0."""
    for words, counts in rows:
        yield words, expected.pop(words), counts
    for words, counts in drain(expected):
        yield words, counts, [0] * len(words)
