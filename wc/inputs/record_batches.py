"""Divide a CSV file into batches of whole records for streaming.

The header is prepended to each batch when it is read, so the tokenizer sees a complete file. Record
boundaries and quoting follow the rules in `wc.text.tweets_csv`. All delimiters are ASCII, so the
data does not have to be decoded.
"""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Callable, Iterator

from wc.core.files.printable import printable
from wc.text.csv_header import BadRecord, Header, find_header
from wc.text.tweets_csv import LONGEST_RECORD

#: The initial read size when looking for the header.
HEADER_BYTES = 4096


def record_batches(path: str, records: int) -> Iterator[tuple[int, int]]:
    """Yield the offset and length of each batch of up to ``records`` records.

    Raises OSError, or BadRecord if the file has no header.
    """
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
    """Return the start of a file, up to and including the header line.

    Raises BadRecord if the header is invalid.
    """
    return _header(path, read_at)[1]


def _header(path: str, read_at: Callable[[int, int], bytes]) -> tuple[Header, bytes]:
    size = HEADER_BYTES
    while True:
        begin = read_at(0, size)
        # surrogateescape round-trips invalid bytes, such as a partial character at the end.
        text = begin.decode(errors="surrogateescape")
        mark = 1 if text.startswith("\ufeff") else 0
        if found := find_header(text[mark:]):
            return found, text[: mark + found.size].encode(errors="surrogateescape")
        if len(begin) < size or size > LONGEST_RECORD:
            raise BadRecord(f"{path} must contain a header followed by at least one record.")
        size *= 16
