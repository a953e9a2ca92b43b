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
from functools import lru_cache, partial
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple

from faultline_common.files.redaction import printable
from wc.inputs import encodings
from wc.inputs.split_reader import SplitReader, inode_changed_ns, reading_at
from wc.jobs.job_options import Reading
from wc.text import csv_quoting
from wc.text.csv_header import BadRecord, Header, Layout
from wc.text.csv_records import UnquotedTest, record_pattern
from wc.text.json_field import is_json_lines
from wc.text.odd_quotes import needs_quotes
from wc.text.split_boundaries import ReadAt
from wc.text.tweets_csv import LONGEST_RECORD, Part, read_header
from wc.text.utf8_stream import decode_stream

#: The size of the first read of a search, in bytes. Each further read is GROWTH times as large.
FIRST_READ = 4096
GROWTH = 4
#: The size of the largest regular read of a search, in bytes.
LARGEST_READ = 1 << 20
#: How many bytes at the start of a file are searched for proof that its fields are quoted.
QUOTING_SAMPLE = 1 << 20

#: A first line that has a closing brace, followed by a line that does not start an object.
_JSON_TITLE = re.compile(r"(?>[^\r\n]*})[^\r\n]*+[\s\ufeff]*+[^{]")
#: A line of JSON Lines, including the blank lines around it.
_JSON_RECORD = re.compile(rb"\s*+[^\n]*+\n(?:\s*\n)?")


class QuoteState(NamedTuple):
    """The offset of a line, and the offset of the quote that is open there, if any."""

    line_start: int
    open_quote: int | None


class _Span(NamedTuple):
    """The byte range of a split's records. ``is_last`` is True if only empty rows follow them."""

    start: int
    end: int
    is_last: bool = False


@dataclass
class _FileFacts:
    """What earlier splits found out about a file, so that later ones need not search it again."""

    is_examined: bool = False
    header: Header | None = None  # JSON Lines has none
    codec: str = ""
    records_start: int = 0
    records_end: int = 0  # only empty rows follow this offset
    quote_states: deque[QuoteState] = field(default_factory=lambda: deque(maxlen=32))


@lru_cache(64)
def _facts_for(*_key: object) -> _FileFacts:
    """Return the same record whenever the key is the same."""
    return _FileFacts()


def holds_json(begin: str, reading: Reading) -> bool:
    """Return True if a file that starts with this text is read as JSON Lines rather than CSV.

    That includes an empty file, except for tweets-csv, which requires a header. That tokenizer also
    allows a JSON object as a title above the header.
    """
    content = begin.strip("\ufeff \t\r\n")
    if reading.by_field:
        return is_json_lines(begin) or not content
    return is_json_lines(begin) and not _JSON_TITLE.match(content)


def unquoted_test(path: str, reading: Reading) -> UnquotedTest | None:
    """Return ColumnReader's ``may_be_unquoted`` for a file, or None to read it as pandas does.

    The test only reads the start of the file, so that all of its splits get the same answer.
    """
    if reading.is_csv or reading.odd_quotes or reading.quoting == "pandas":
        return None

    def may_be_unquoted(header: Header) -> bool:
        if reading.quoting != "standard":  # the user has said how the file uses quotes
            return False
        with encodings.open_content(path) as source:
            sample = source.read(QUOTING_SAMPLE)
        codec, mark_bytes = encodings.codec_of(sample, reading.encoding)
        return not needs_quotes(sample[mark_bytes:].decode(codec or "utf-8", "replace"), header)

    return may_be_unquoted


class RecordReader(SplitReader):
    """Reads whole records without the header. Call ``part`` before iterating."""

    def part(self) -> Part | None:
        """Locate the records, and return what the tokenizer must know about the rest of the file.

        Returns None for JSON Lines. Raises the same errors as iteration, or BadRecord or
        BadEncoding for an invalid header.
        """
        # Reuse what this process learned from earlier splits of the same version of the file.
        split = self._split
        version = (split.size, split.mtime_ns, inode_changed_ns(split))
        self._facts = _facts_for(split.path, version, split.compression, self._reading)

        try:
            with reading_at(split, read_ahead=False) as read_at:
                if not self._facts.is_examined:
                    self._examine(read_at)
                self.start, self._stop, is_last = self._locate(read_at)
        except OSError:
            _facts_for.cache_clear()  # the file may have changed while we were examining it
            raise

        if self._facts.header is None:
            return None
        return Part(self._facts.header, is_last)

    def explain(self, error: BadRecord) -> str:
        """Describe an error by its position in the file, rather than in these records."""
        if not (error.line and self.start):
            return str(error)
        try:
            return f"The record on line {self._lines_before() + error.line} {error.problem}"
        except OSError:
            return f"A record after byte {self.start} {error.problem}"

    def _lines_before(self) -> int:
        """Count the lines in the file before these records."""
        facts = self._facts
        newline = facts.header.layout.newline if facts.header else "\n"

        with reading_at(self._split) as read_at:
            blocks = _blocks(read_at, 0, self.start)
            texts = codecs.iterdecode(blocks, facts.codec or "latin-1", "replace")
            return sum(text.count(newline) for text in texts)

    def _read(self) -> Generator[bytes, None, None]:
        with reading_at(self._split) as read_at:
            yield from self._as_utf8(self._until(read_at, [self._stop]), self._facts.codec)

    def _examine(self, read_at: ReadAt) -> None:
        """Note the file's format and header, and where its records start and end."""
        codec, mark_bytes = self._codec(read_at)
        head = read_at(0, encodings.HEAD_BYTES).decode(codec or "utf-8", "replace")
        if not holds_json(head, self._reading):
            self._examine_csv(read_at, codec, mark_bytes)

        self._facts.codec = codec
        self._facts.is_examined = True

    def _examine_csv(self, read_at: ReadAt, codec: str, mark_bytes: int) -> None:
        """Note a CSV file's header, and where its records start and end."""
        reading = self._reading
        size = self._split.size

        pieces = _blocks(read_at, mark_bytes, size)
        if codec:  # the file is not in UTF-8
            pieces = (text.encode() for text in codecs.iterdecode(pieces, codec, "replace"))
        pieces = csv_quoting.masked(pieces, reading.quoting)
        header, header_bytes, _ = read_header(pieces, reading.column)

        if not self._is_batch:  # a batch already knows where its records are
            # `header.size` counts characters. With a codec, that is also the size in bytes, because
            # such a file is only divided into splits if each character takes one byte.
            header_end = header.size if codec else mark_bytes + header_bytes
            self._facts.records_start = min(size, header_end)
            self._facts.records_end = _end_of_content(read_at, size, header.layout.filler)
            self._check_header_encoding(read_at(0, self._facts.records_start), codec)
        self._facts.header = header

    def _check_header_encoding(self, header: bytes, codec: str) -> None:
        """Decode the header to raise any encoding error, because the tokenizer never sees it."""
        errors = self._reading.errors
        list(decode_stream(encodings.to_utf8(self.path, [header], codec, errors), errors))

    @property
    def _is_batch(self) -> bool:
        """Whether the split is one of a stream's batches, which consist of whole records."""
        return self._split.compression == "records"

    def _locate(self, read_at: ReadAt) -> _Span:
        """Return the byte range of the records that start in the split."""
        split = self._split
        facts = self._facts
        end = split.offset + split.length
        if self._is_batch:
            return _Span(split.offset, end)

        if not facts.header:  # In JSON Lines, every line starts a record.
            codec = facts.codec or "utf-8"
            start, end = encodings.line_range(read_at, split.size, split.offset, end, codec)
            return _Span(start, end)

        quoting = self._reading.quoting
        boundaries = Boundaries(
            partial(_read_masked, read_at, quoting),
            facts.records_start,
            facts.header.layout,
            facts.quote_states,
            has_quotes=quoting not in ("none", "escaped"),
        )
        start = boundaries.find(split.offset, limit=end)
        has_records = start < end
        if has_records:
            # Extend the range to the end of the last record. If the limit cuts that record off,
            # the tokenizer rejects the record as too long.
            end = boundaries.find(end, limit=min(split.size, end + LONGEST_RECORD))
        return _Span(start, end, is_last=end >= facts.records_end)


def _read_masked(read_at: ReadAt, quoting: str, offset: int, length: int) -> bytes:
    """Read part of a file for a boundary search, hiding the special characters that are text.

    The search only examines quotes on lines that it reads from their start, so an escaped quote is
    never cut in half. An escaped line break can be, and then we need the backslash before it.
    """
    if quoting == "escaped" and _follows_escape(read_at, offset):
        return csv_quoting.mask(read_at(offset - 1, length + 1), quoting)[1:]
    return csv_quoting.mask(read_at(offset, length), quoting)


def _follows_escape(read_at: ReadAt, offset: int) -> bool:
    backslashes = offset - _end_of_content(read_at, offset, filler=b"\\")
    return backslashes % 2 == 1


@dataclass(frozen=True)
class Boundaries:
    """The record boundaries of a CSV file. The module's docstring explains the search.

    ``quote_states`` holds the results of earlier searches in the same file, and receives new ones.
    """

    read_at: ReadAt
    records_start: int
    layout: Layout
    quote_states: deque[QuoteState]
    has_quotes: bool = True

    def find(self, offset: int, limit: int) -> int:
        """Return the first offset from ``offset`` onwards at which a record or blank line starts.

        Returns ``limit`` if there is none before it. ``limit`` must not exceed the file's size.
        """
        if offset >= limit:
            return limit
        if offset <= self.records_start:
            return min(self.records_start, limit)

        line_start = self._next_line(offset, limit)
        if line_start == limit:
            return limit
        if self.has_quotes and self._is_quoted(line_start):
            return self._end_of_open_record(line_start, limit)
        return line_start

    def _next_line(self, offset: int, limit: int) -> int:
        """Return the start of the first line at or after ``offset``, or else ``limit``."""
        block_start = offset - 1  # a line starts at the offset if the byte before it is a newline
        for block in _blocks(self.read_at, block_start, limit):
            newline = block.find(self.layout.newline.encode())
            if newline >= 0:
                return block_start + newline + 1
            block_start += len(block)
        return limit

    def _end_of_open_record(self, start: int, limit: int) -> int:
        """Return the end of the current record, given that ``start`` is inside a quoted field.

        Returns ``limit`` if no end is found.
        """
        available = limit - start
        length = FIRST_READ
        while True:
            # Put the field's opening quote back, so that the data can be parsed as a record.
            data = b'"' + self.read_at(start, min(length, available))
            if record := record_pattern(self.layout).match(data):
                return start + record.end() - len(b'"')

            if length >= min(available, LONGEST_RECORD):
                return limit
            length *= GROWTH

    def _is_quoted(self, line_start: int) -> bool:
        """Return True if the line at this offset starts inside a quoted field."""
        flips = self._flips_before(line_start)
        nearest_flip = next(flips, None)
        earlier_flips = sum(1 for _ in flips)

        # The nearest flip opens a field, unless the earlier flips have left one for it to close.
        open_quote = nearest_flip if earlier_flips % 2 == 0 else None
        self.quote_states.append(QuoteState(line_start, open_quote))
        return open_quote is not None

    def _flips_before(self, line_start: int) -> Iterator[int]:
        """Yield the offset of each flip before a line, nearest first.

        A flip is a quote that opens or closes a field. The search stops at any point where no field
        can be open, because the flips before such a point make no difference. A field cannot stay
        open for more than LONGEST_RECORD bytes.
        """
        checkpoint = self._nearest_known_state(line_start)
        last_flip = line_start
        position = line_start  # moves towards the start of the file
        read_size = FIRST_READ

        while position > checkpoint.line_start and last_flip - position <= LONGEST_RECORD:
            lines = self._lines_before(position, checkpoint.line_start, read_size)
            if not lines:  # the previous line is longer than any record
                return

            for quotes in self._odd_runs_backwards(lines):
                if quotes["field_start"] is None:
                    return  # no field is open after a quote in the middle or at the end of a field

                offset = position - quotes.start()  # matches are measured from the end of `lines`
                if last_flip - offset > LONGEST_RECORD:
                    return
                last_flip = offset
                yield offset

            position -= len(lines)
            read_size = _next_read_size(read_size)

        # Of all the flips before the checkpoint, only a quote that is still open matters.
        open_quote = checkpoint.open_quote
        if open_quote is not None and last_flip - open_quote <= LONGEST_RECORD:
            yield open_quote

    def _nearest_known_state(self, line_start: int) -> QuoteState:
        """Return the last state up to this line, from an earlier search or the first record."""
        earlier = (state for state in self.quote_states if state.line_start <= line_start)
        first_record = QuoteState(self.records_start, open_quote=None)
        return max(earlier, key=attrgetter("line_start"), default=first_record)

    def _odd_runs_backwards(self, lines: bytes) -> Iterator[re.Match[bytes]]:
        """Match each run of an odd number of quotes in the reverse of some whole lines.

        The group "field_start" matches if the run comes directly after a separator or line break.
        """
        if b'"' not in lines:
            return iter(())

        odd_run = '"(?<!"")(?:"")*+(?!")'  # the first quote of a run, and then only pairs
        padding = " *+" if self.layout.padded else ""
        field_start = rf"{padding}{re.escape(self.layout.separator)}|{self.layout.newline}|\Z"
        return re.finditer(f"{odd_run}(?P<field_start>{field_start})?".encode(), lines[::-1])

    def _lines_before(self, end: int, earliest: int, length: int) -> bytes:
        """Return the whole lines in roughly the last ``length`` bytes before offset ``end``.

        ``earliest`` is the start of the first line that may be returned. If ``length`` is too short
        for even one line, more is read. Returns b"" if the line is longer than any record.
        """
        first_line_start = max(earliest, end - LONGEST_RECORD)
        lowest_start = first_line_start - 1  # the preceding newline proves that a line is whole
        newline = self.layout.newline.encode()

        while True:
            start = max(lowest_start, end - length)
            block = self.read_at(start, end - start)

            _partial_line, _, whole_lines = block.partition(newline)
            if whole_lines or length > LONGEST_RECORD:
                return whole_lines
            length *= GROWTH


def _next_read_size(length: int) -> int:
    return min(GROWTH * length, LARGEST_READ)


def _blocks(read_at: ReadAt, start: int, end: int) -> Iterator[bytes]:
    """Read a byte range in blocks that start small, since most searches end early."""
    length = FIRST_READ
    while start < end:
        yield read_at(start, min(length, end - start))
        start += length
        length = _next_read_size(length)


def _end_of_content(read_at: ReadAt, size: int, filler: bytes) -> int:
    """Return the length of a file's first ``size`` bytes without any ``filler`` at their end."""
    end = size
    length = FIRST_READ
    while end > 0:
        start = max(0, end - length)
        if content := read_at(start, end - start).rstrip(filler):
            return start + len(content)
        end = start
        length = _next_read_size(length)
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
        codec, mark_bytes = encodings.codec_of(data[: encodings.MARK_BYTES], reading.encoding)
        try:
            if codec:
                cuts_after_mark = _encoded_cuts(data[mark_bytes:], codec, records, reading)
                cuts = [mark_bytes + cut for cut in cuts_after_mark]
            else:
                cuts = _cuts(data, records, reading)
        except BadRecord as error:
            raise BadRecord(f"{printable(path)}: {error}") from None
    return [(start, end - start) for start, end in pairwise(cuts)]


def _cuts(data: bytes | mmap.mmap, records: int, reading: Reading) -> list[int]:
    """Return the offsets at which the header and each batch of ``records`` end in UTF-8 data."""
    size = len(data)
    if holds_json(data[: encodings.HEAD_BYTES].decode(errors="replace"), reading):
        return _batch_ends(data, _JSON_RECORD, records, start=0, end=size)

    if reading.quoting not in csv_quoting.UNMASKED:
        data = csv_quoting.mask(data[:], reading.quoting)

    def read_at(offset: int, length: int) -> bytes:
        return data[offset : offset + length]

    header, start, _ = read_header(_blocks(read_at, 0, size), reading.column)
    end = _end_of_content(read_at, size, header.layout.filler)
    return _batch_ends(data, record_pattern(header.layout), records, start, end)


def _batch_ends(
    data: bytes | mmap.mmap, next_record: re.Pattern[bytes], records: int, start: int, end: int
) -> list[int]:
    """Return ``start``, and then the offset after every ``records`` records, up to ``end``."""
    cuts = [start]
    position = start
    while position < end:
        for _ in range(records):
            record = next_record.match(data, position)
            position = record.end() if record else len(data)  # the last may have no newline
            if position >= end:
                break
        cuts.append(position)
    return cuts


def _encoded_cuts(data: bytes, codec: str, records: int, reading: Reading) -> Iterator[int]:
    """Yield the offsets at which the header and each batch of ``records`` end in ``codec`` data.

    We cut a UTF-8 copy, and find the same places in the original by counting lines.
    """
    utf8 = data.decode(codec, "replace").encode()
    utf8_cuts = _cuts(utf8, records, reading)

    start = 0
    for utf8_start, utf8_end in pairwise([0, *utf8_cuts]):
        batch = utf8[utf8_start:utf8_end]
        is_last = utf8_end == len(utf8)
        end = len(data) if is_last else _skip_same_lines(data, start, codec, batch)

        # In an encoding with shift states, a batch may depend on the bytes before it.
        decoded_alone = data[start:end].decode(codec, "replace")
        if decoded_alone.encode() != batch:
            raise BadRecord(
                f"Cannot stream this file, because its records cannot be decoded from {codec} "
                "separately. Save it as UTF-8."
            )
        yield end
        start = end


def _skip_same_lines(data: bytes, start: int, codec: str, utf8_lines: bytes) -> int:
    """Skip some lines in ``data``, beginning at ``start``, and return the offset after them.

    ``data`` is encoded with ``codec``. ``utf8_lines`` is a UTF-8 copy of the lines to skip.
    """
    if not utf8_lines:  # the "header" of JSON Lines is empty
        return start

    newline = utf8_lines[-1:]  # \n or \r, depending on the file
    encoded_newline = newline.decode().encode(codec)
    position = start
    for _ in range(utf8_lines.count(newline)):
        position = encodings.line_end(data, encoded_newline, position)
    return position
