"""Divide a CSV file into batches of whole records for streaming.

Record boundaries and quoting follow the rules in `wc.text.tweets_csv`. Title rows, the header and
any empty rows at the end belong to no batch. Workers read the batches with `RecordReader`.
"""

from __future__ import annotations

import mmap
import re
from collections.abc import Iterator
from itertools import pairwise

from wc.core.files.printable import printable
from wc.inputs import encodings, transcoding
from wc.inputs.csv.record_boundaries import blocks, end_of_content
from wc.jobs.reading import Reading
from wc.text import tokenizers
from wc.text.csv_header import BadRecord
from wc.text.tweets_csv import read_header


def record_batches(path: str, records: int, reading: Reading) -> list[tuple[int, int]]:
    """Return the byte offset and length of each batch of up to ``records`` records.

    Raises OSError, or BadRecord if the file has no valid header or cannot be divided.
    """
    if "://" in path:
        raise BadRecord(
            f"{printable(path)}: Cannot stream tweets from a URL. Copy the file to the hosts first."
        )
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        codec, mark = encodings.codec_of(data[: encodings.MARK_BYTES], reading.encoding)
        try:
            if codec:
                cuts = [mark + cut for cut in _encoded_cuts(data[mark:], codec, records, reading)]
            else:
                cuts = list(_cuts(data, records, reading))
        except BadRecord as error:
            raise BadRecord(f"{printable(path)}: {error}") from None
    return [(start, end - start) for start, end in pairwise(cuts)]


def _cuts(data: bytes | mmap.mmap, records: int, reading: Reading) -> Iterator[int]:
    """Yield the offsets at which the header and each batch end in UTF-8 data."""

    def read_at(offset: int, length: int) -> bytes:
        return data[offset : offset + length]

    size, rules = len(data), tokenizers.tokenizer(reading.tokenizer).rules
    header, position = read_header(blocks(read_at, 0, size), rules, reading.column)
    end = end_of_content(read_at, size, header.layout) if rules >= 4 else size
    next_record = re.compile(header.layout.record.pattern.encode())
    yield position
    while position < end:
        for _ in range(records):
            record = next_record.match(data, position)
            position = record.end() if record else size  # the last record may have no newline
            if position >= end:
                break
        yield position


def _encoded_cuts(data: bytes, codec: str, records: int, reading: Reading) -> Iterator[int]:
    """Like ``_cuts``, for other encodings. The offsets are converted back by counting lines."""
    utf8, position = data.decode(codec, "replace").encode(), 0
    for start, end in pairwise([0, *_cuts(utf8, records, reading)]):
        batch, previous = utf8[start:end], position
        if end == len(utf8):
            position = len(data)
        else:
            newline = batch[-1:].decode().encode(codec)
            for _ in range(batch.count(batch[-1])):
                position = transcoding.line_end(data, newline, position)
        if data[previous:position].decode(codec, "replace").encode() != batch:
            raise BadRecord(
                f"Cannot stream this file, because its records cannot be decoded from {codec} "
                "separately. Save it as UTF-8."
            )
        yield position
