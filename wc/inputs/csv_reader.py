"""Read part of a CSV file: the records that start in a split, or one batch of a stream."""

from __future__ import annotations

import codecs
from collections import deque
from collections.abc import Generator
from dataclasses import dataclass, field
from functools import lru_cache

from wc.inputs import transcoding
from wc.inputs.csv_boundaries import Boundaries, Known, blocks, end_of_content
from wc.inputs.split_reader import SplitReader, inode_changed_ns, reading_at
from wc.jobs.manifests.manifest import InputFile
from wc.text import tokenizers
from wc.text.csv_header import BadRecord, Header
from wc.text.csv_records import LONGEST_RECORD
from wc.text.split_boundaries import ReadAt
from wc.text.tweets_csv import Part, read_header
from wc.text.utf8_stream import decode_stream


@dataclass
class _Findings:
    """What earlier splits found out about a file, so that later ones need not search it again."""

    header: Header | None = None
    codec: str = ""
    first: int = 0  # the offset of the first record
    end: int = 0  # only empty rows follow this offset
    quotes: Known = field(default_factory=lambda: deque(maxlen=32))
    newlines: tuple[int, int] = (0, 0)  # an offset, and the number of newlines before it


@lru_cache(64)
def _findings(*_key: object) -> _Findings:
    return _Findings()


class RecordReader(SplitReader):
    """Reads whole records without the header. Call ``part`` before iterating."""

    def part(self) -> Part:
        """Locate the records, and return what the tokenizer must know about the rest of the file.

        Raises the same errors as iteration, or BadRecord or BadEncoding for an invalid header.
        """
        split = self._split
        file = InputFile(split.path, split.size, split.mtime_ns, split.compression, whole=False)
        self._found = _findings(file, inode_changed_ns(file), self._reading)
        try:
            with reading_at(split, read_ahead=False) as read_at:
                self._header = self._found.header or self._examine(read_at)
                self.start, self._stop, last = self._locate(read_at)
        except OSError:
            _findings.cache_clear()  # they may describe a different version of the file
            raise
        return Part(self._header, last)

    def explain(self, error: BadRecord) -> str:
        """Describe an error by its position in the file, rather than in these records."""
        if not (error.line and self.start):
            return str(error)
        try:
            return f"The record on line {self._lines_before() + error.line} {error.problem}"
        except OSError:
            return f"A record after byte {self.start} {error.problem}"

    def _lines_before(self) -> int:
        offset, lines = self._found.newlines if self._found.newlines[0] <= self.start else (0, 0)
        with reading_at(self._split) as read_at:
            codec = self._found.codec or "latin-1"
            texts = codecs.iterdecode(blocks(read_at, offset, self.start), codec, "replace")
            lines += sum(text.count(self._header.layout.newline) for text in texts)
        self._found.newlines = self.start, lines
        return lines

    def _read(self) -> Generator[bytes, None, None]:
        with reading_at(self._split) as read_at:
            yield from self._as_utf8(self._until(read_at, [self._stop]), self._found.codec)

    def _examine(self, read_at: ReadAt) -> Header:
        """Read the header, and note where the file's records start and end."""
        found, reading, size = self._found, self._reading, self._split.size
        codec, mark = self._codec(read_at)
        pieces = blocks(read_at, mark, size)
        if codec:
            pieces = map(str.encode, codecs.iterdecode(pieces, codec, "replace"))
        rules = tokenizers.tokenizer(reading.tokenizer).rules
        header, length = read_header(pieces, rules, reading.column)
        if self._split.compression != "records":
            # Only files in UTF-8 or a single-byte encoding are divided into splits.
            found.first = min(size, header.size if codec else mark + length)
            found.end = end_of_content(read_at, size, header.layout)
            # The tokenizer never sees the header, so check its encoding here.
            begin = transcoding.to_utf8(self.path, [read_at(0, found.first)], codec, reading.errors)
            list(decode_stream(begin, reading.errors))
        found.header, found.codec = header, codec
        return header

    def _locate(self, read_at: ReadAt) -> tuple[int, int, bool]:
        """Return where the records start and end, and whether only empty rows follow them."""
        split, found = self._split, self._found
        end = split.offset + split.length
        if split.compression == "records":
            return split.offset, end, False
        boundaries = Boundaries(read_at, found.first, self._header.layout, found.quotes)
        start = boundaries.find(split.offset, end)
        if start < end:
            # If the last record is cut off at this limit, the tokenizer rejects it as too long.
            end = boundaries.find(end, min(split.size, end + LONGEST_RECORD))
        return start, end, end >= found.end
