"""Divide CSV or JSON Lines into a job's splits or a stream's batches, and read their records.

For a split, we must find where a record starts without parsing the file from the beginning. Finding
the boundaries during planning instead would require a serial scan of the whole file.

In JSON Lines, every line starts a record. In CSV, a line does so unless it is inside a quoted
field. Under pandas' quoting rules, that depends only on the runs of consecutive quotes before it:

- A run of even length changes nothing. It is an empty field, escaped quotes or ordinary text.
- A run of odd length after a separator or a newline flips the state. It opens a quoted field, or
  closes the one that is open.
- After any other run of odd length, no field is open. It either closed one or was ordinary text.

It is therefore enough to count the flips since the last run of the third kind, which is usually the
end of the previous quoted field.

The search also stops after LONGEST_RECORD bytes without an odd run or without a newline, and takes
that stretch to end outside quotes. This can be wrong only if a record is too long. All boundaries
before the first such record are correct, so the split in which it starts fails, as does the job.
In a file without quotes, searching that far at both ends of a split can triple a URL's download.

Earlier answers shorten later searches, so a worker that moves forward through a file examines it at
most once. They never change an answer, because all workers must agree on the contents of a split.
"""

from __future__ import annotations

import codecs
import mmap
import re
from collections import deque
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise

from faultline_common.files.redaction import printable
from wc.inputs import encodings
from wc.inputs.split_reader import SplitReader, inode_changed_ns, reading_at
from wc.jobs.job_options import Reading
from wc.text import csv_quoting
from wc.text.csv_header import BadRecord, Header, Layout
from wc.text.csv_records import LONGEST_RECORD
from wc.text.json_field import is_json_lines
from wc.text.split_boundaries import ReadAt
from wc.text.tweets_csv import Part, read_header
from wc.text.utf8_stream import decode_stream

#: Pairs of a line's offset and the offset of the quote that is open there, or None.
Known = deque[tuple[int, int | None]]

#: The sizes of the first read and the largest regular read of a search, in bytes.
FIRST_READ, LARGEST_READ = 4096, 1 << 20


@dataclass
class _Findings:
    """What earlier splits found out about a file, so that later ones need not search it again."""

    is_examined: bool = False
    header: Header | None = None  # JSON Lines has none
    codec: str = ""
    first: int = 0  # the offset of the first record
    end: int = 0  # only empty rows follow this offset
    quotes: Known = field(default_factory=lambda: deque(maxlen=32))
    newlines: tuple[int, int] = (0, 0)  # an offset, and the number of newlines before it
    odd_quote: tuple[int, tuple[int, str]] | None = None  # a split's start, and its first odd quote


@lru_cache(64)
def _findings(*_key: object) -> _Findings:
    return _Findings()


def holds_json(begin: str, reading: Reading) -> bool:
    """Return True if a file that starts with this text is read as JSON Lines rather than CSV.

    That includes an empty file, except for tweets-csv, which requires a header. That tokenizer also
    allows a JSON object as a title above the header.
    """
    content = begin.strip("\ufeff \t\r\n")
    if reading.by_field:
        return is_json_lines(begin) or not content
    is_title = re.match(r"(?>[^\r\n]*})[^\r\n]*+[\s\ufeff]*+[^{]", content)
    return is_json_lines(begin) and not is_title


class RecordReader(SplitReader):
    """Reads whole records without the header. Call ``part`` before iterating."""

    def part(self) -> Part | None:
        """Locate the records, and return what the tokenizer must know about the rest of the file.

        Returns None for JSON Lines. Raises the same errors as iteration, or BadRecord or
        BadEncoding for an invalid header.
        """
        split = self._split
        version = split.size, split.mtime_ns, inode_changed_ns(split)
        self._found = _findings(split.path, version, split.compression, self._reading)
        try:
            with reading_at(split, read_ahead=False) as read_at:
                if not self._found.is_examined:
                    self._examine(read_at)
                self.start, self._stop, last = self._locate(read_at)
        except OSError:
            _findings.cache_clear()  # they may describe a different version of the file
            raise
        return self._found.header and Part(self._found.header, last)

    def explain(self, error: BadRecord) -> str:
        """Describe an error by its position in the file, rather than in these records."""
        if not (error.line and self.start):
            return str(error)
        try:
            return f"The record on line {self._lines_before() + error.line} {error.problem}"
        except OSError:
            return f"A record after byte {self.start} {error.problem}"

    def locate_quote(self, line: int, quoting: str) -> tuple[int, str]:
        """Convert the line of an odd quote in these records to a line in the file.

        That means reading the file up to here. Only a file's first odd quote is reported, so one
        that is known from an earlier split is returned instead.
        """
        known = self._found.odd_quote
        if not known or known[0] >= self.start:
            known = self._found.odd_quote = self.start, (self._lines_before() + line, quoting)
        return known[1]

    def _lines_before(self) -> int:
        newline = self._found.header.layout.newline if self._found.header else "\n"
        offset, lines = self._found.newlines if self._found.newlines[0] <= self.start else (0, 0)
        with reading_at(self._split) as read_at:
            codec = self._found.codec or "latin-1"
            texts = codecs.iterdecode(_blocks(read_at, offset, self.start), codec, "replace")
            lines += sum(text.count(newline) for text in texts)
        self._found.newlines = self.start, lines
        return lines

    def _read(self) -> Generator[bytes, None, None]:
        with reading_at(self._split) as read_at:
            yield from self._as_utf8(self._until(read_at, [self._stop]), self._found.codec)

    def _examine(self, read_at: ReadAt) -> None:
        """Note the file's format and header, and where its records start and end."""
        found, reading, size = self._found, self._reading, self._split.size
        codec, mark = self._codec(read_at)
        head = read_at(0, encodings.HEAD_BYTES).decode(codec or "utf-8", "replace")
        if holds_json(head, reading):
            found.codec, found.is_examined = codec, True
            return
        pieces = _blocks(read_at, mark, size)
        if codec:
            pieces = map(str.encode, codecs.iterdecode(pieces, codec, "replace"))
        pieces = csv_quoting.masked(pieces, reading.quoting)
        header, length = read_header(pieces, reading.csv_rules, reading.column)
        if self._split.compression != "records":
            # Only files in UTF-8 or a single-byte encoding are divided into splits.
            found.first = min(size, header.size if codec else mark + length)
            found.end = _end_of_content(read_at, size, header.layout.filler)
            # The tokenizer never sees the header, so check its encoding here.
            begin = encodings.to_utf8(self.path, [read_at(0, found.first)], codec, reading.errors)
            list(decode_stream(begin, reading.errors))
        found.header, found.codec, found.is_examined = header, codec, True

    def _locate(self, read_at: ReadAt) -> tuple[int, int, bool]:
        """Return where the records start and end, and whether only empty rows follow them."""
        split, found = self._split, self._found
        end = split.offset + split.length
        if split.compression == "records":
            return split.offset, end, False
        if not found.header:
            codec = found.codec or "utf-8"
            return *encodings.line_range(read_at, split.size, split.offset, end, codec), False

        quoting, layout = self._reading.quoting, found.header.layout

        def masked_at(offset: int, length: int) -> bytes:
            # The search only examines quotes on lines that it reads from their start, but it can
            # begin just before an escaped line break.
            odd = 0
            if quoting == "escaped":
                odd = (offset - _end_of_content(read_at, offset, b"\\")) % 2
            return csv_quoting.mask(read_at(offset - odd, length + odd), quoting)[odd:]

        has_quotes = quoting not in ("none", "escaped")
        boundaries = Boundaries(masked_at, found.first, layout, found.quotes, has_quotes)
        start = boundaries.find(split.offset, end)
        if start < end:
            # If the last record is cut off at this limit, the tokenizer rejects it as too long.
            end = boundaries.find(end, min(split.size, end + LONGEST_RECORD))
        return start, end, end >= found.end


@dataclass(frozen=True)
class Boundaries:
    """The record boundaries of a file whose header ends at byte ``first``."""

    read_at: ReadAt
    first: int
    layout: Layout
    known: Known
    has_quotes: bool = True

    def find(self, offset: int, limit: int) -> int:
        """Return the first offset from ``offset`` onwards at which a record or blank line starts.

        Returns ``limit`` if there is none before it. ``limit`` must not exceed the file's size.
        """
        if offset <= self.first or offset >= limit:
            return min(max(offset, self.first), limit)
        line = self._next_line(offset, limit)
        if line == limit or not (self.has_quotes and self._is_quoted(line)):
            return line
        record, length = re.compile(self.layout.record.pattern.encode()), FIRST_READ
        while not (rest := record.match(b'"' + self.read_at(line, min(length, limit - line)))):
            if length >= min(limit - line, LONGEST_RECORD):
                return limit
            length *= 4
        return line + rest.end() - 1

    def _next_line(self, offset: int, limit: int) -> int:
        start = offset - 1
        for block in _blocks(self.read_at, start, limit):
            if after := block.find(self.layout.newline.encode()) + 1:
                return start + after
            start += len(block)
        return limit

    def _is_quoted(self, line: int) -> bool:
        """Return True if the line at this offset starts inside a quoted field."""
        flips = self._flips_before(line)
        opened = next(flips, None)
        if sum(1 for _ in flips) % 2:
            opened = None
        self.known.append((line, opened))
        return opened is not None

    def _flips_before(self, line: int) -> Iterator[int]:
        """Yield the offsets of the flips since no field was known to be open, nearest first."""
        earlier = (entry for entry in self.known if entry[0] <= line)
        base, opened = max(earlier, key=lambda entry: entry[0], default=(self.first, None))
        # This matches an odd run in reversed text. Group 1 matches if the run is a flip.
        separator = (" *+" if self.layout.padded else "") + re.escape(self.layout.separator)
        odd_run = rf'"(?<!"")(?:"")*+(?!")({separator}|{self.layout.newline}|\Z)?'.encode()
        end, last, length = line, line, FIRST_READ
        while end > base and last - end <= LONGEST_RECORD:
            if not (lines := self._lines_before(end, base, length)):
                return
            for run in re.finditer(odd_run, lines[::-1]) if b'"' in lines else ():
                offset = end - run.start()
                if run[1] is None or last - offset > LONGEST_RECORD:
                    return
                yield (last := offset)
            end, length = end - len(lines), min(4 * length, LARGEST_READ)
        if opened is not None and last - opened <= LONGEST_RECORD:
            yield opened

    def _lines_before(self, end: int, base: int, length: int) -> bytes:
        """Read about ``length`` bytes of whole lines from the end of the range ``base`` to ``end``.

        Returns b"" if the last line is longer than a record can be.
        """
        while True:
            start = max(base - 1, end - min(length, LONGEST_RECORD + 1))
            block = self.read_at(start, end - start)
            if after := block.find(self.layout.newline.encode(), 0, -1) + 1:
                return block[after:]
            if length > LONGEST_RECORD:
                return b""
            length *= 4


def _blocks(read_at: ReadAt, start: int, end: int) -> Iterator[bytes]:
    """Read a byte range in blocks that start small, since most searches end early."""
    length = FIRST_READ
    while start < end:
        yield read_at(start, min(length, end - start))
        start, length = start + length, min(4 * length, LARGEST_READ)


def _end_of_content(read_at: ReadAt, size: int, filler: bytes) -> int:
    """Return the length of a file's first ``size`` bytes without any ``filler`` at their end."""
    end, length = size, FIRST_READ
    while end:
        start = max(0, end - length)
        if content := read_at(start, end - start).rstrip(filler):
            return start + len(content)
        end, length = start, min(4 * length, LARGEST_READ)
    return 0


def record_batches(path: str, records: int, reading: Reading) -> list[tuple[int, int]]:
    """Return the byte offset and length of each batch of up to ``records`` records.

    Streams send these batches, and workers read them with `RecordReader`. Title rows, the header
    and any empty rows at the end belong to no batch.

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

    size, rules = len(data), reading.csv_rules
    if holds_json(data[: encodings.HEAD_BYTES].decode(errors="replace"), reading):
        # A record includes the blank lines around it.
        position, end, next_record = 0, size, re.compile(rb"\s*+[^\n]*+\n(?:\s*\n)?")
    else:
        if reading.quoting != "standard":
            data = csv_quoting.mask(data[:], reading.quoting)
        header, position = read_header(_blocks(read_at, 0, size), rules, reading.column)
        end = _end_of_content(read_at, size, header.layout.filler) if rules >= 4 else size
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
        elif batch:  # JSON Lines has no header
            newline = batch[-1:].decode().encode(codec)
            for _ in range(batch.count(batch[-1])):
                position = encodings.line_end(data, newline, position)
        if data[previous:position].decode(codec, "replace").encode() != batch:
            raise BadRecord(
                f"Cannot stream this file, because its records cannot be decoded from {codec} "
                "separately. Save it as UTF-8."
            )
        yield position
