"""Cutting a CSV file into batches of whole records, each of which is an input of a stream.

A batch is read as the file's header followed by the batch, so a tokenizer sees a complete file.
Records end, also after quotes, as in `wc.text.tweets_csv`. The characters that matter for this are
ASCII, so the bytes need no decoding.
"""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Callable, Iterator

from wc.core.files.printable import printable
from wc.text.csv_header import BadRecord, Header, find_header
from wc.text.tweets_csv import LONGEST_RECORD

#: Bytes that are read first to find a file's header.
HEADER_BYTES = 4096


def record_batches(path: str, records: int) -> Iterator[tuple[int, int]]:
    """Yield offset and length of each batch of ``records`` records; the last may have fewer.
    Raises OSError, and BadRecord for a file without a header."""
    if "://" in path:
        raise BadRecord(
            f"{printable(path)}: Cannot stream tweets from a URL. Copy the file to the hosts first."
        )
    with open(path, "rb") as file:
        size = os.fstat(file.fileno()).st_size
        found, begin = _header(path, lambda at, length: os.pread(file.fileno(), length, at))
        start, next_record = len(begin), re.compile(found.layout.record.pattern.encode())
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            while start < size:
                end = start
                for _ in range(records):
                    record = next_record.match(data, end)
                    if record is None:  # the last record has no newline
                        end = size
                        break
                    end = record.end()
                yield start, end - start
                start = end


def header(path: str, read_at: Callable[[int, int], bytes]) -> bytes:
    """Return a file's beginning up to the end of its header's line. Raises BadRecord."""
    return _header(path, read_at)[1]


def _header(path: str, read_at: Callable[[int, int], bytes]) -> tuple[Header, bytes]:
    size = HEADER_BYTES
    while True:
        begin = read_at(0, size)
        # Bytes that are not UTF-8, such as half a character at the end, become the same bytes again
        text = begin.decode(errors="surrogateescape")
        mark = text.startswith("\ufeff")
        if found := find_header(text[mark:]):
            return found, text[: mark + found.size].encode(errors="surrogateescape")
        if len(begin) < size or size > LONGEST_RECORD:
            raise BadRecord(f"{path} must contain a header followed by at least one record.")
        size *= 16
