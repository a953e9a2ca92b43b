r"""Tokenize one column of a CSV file of tweets, matching the pandas C parser.

This is equivalent to calling `text.split(" ")` on each value in `pandas.read_csv(file,
lineterminator="\n")["text"]`. Two consecutive spaces produce an empty word, and a newline or \r
inside a quoted field remains part of its word. A field that is absent or listed in `MISSING`
becomes the word "nan". pandas itself is not used, because it would add 170 MB to each host.

Like pandas:
- A quote only starts a quoted section if it is the first character of a field. Text between the
  closing quote and the delimiter is kept unchanged.
- Lines that are empty or contain only spaces and tabs are skipped.
- A byte order mark before the header is dropped.

Unlike pandas:
- The separator and line ending are detected from the header (wc/text/csv_header.py). \r is an
  ordinary character unless it is part of a line ending.
- Numeric and boolean columns are not reformatted, so `1.50` stays `1.50`.
- It is an error for the first record to have more fields than the header. In that case, pandas
  would use the leading columns as an index and shift the names.
- Title rows above the header (wc/text/csv_titles.py) and empty rows at the end of the file
  (wc/text/csv_empty_rows.py) are skipped.
"""

import codecs
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from wc.text import csv_header, csv_titles
from wc.text.csv_empty_rows import EmptyRows
from wc.text.csv_header import COLUMN, BadRecord, Header
from wc.text.csv_records import OTHER_QUOTING, Buffer, FastPath, Records, UnquotedTest, bad_record
from wc.text.utf8_stream import BadEncoding

_UNCLOSED = f"is missing a closing quote. {OTHER_QUOTING}"


class Part(NamedTuple):
    """Describes input that consists of some of a file's records, without the header.

    - ``header``: the file's header, or None if the input is a whole file after all.
    - ``last``: True if nothing but empty rows follows these records in the file.
    """

    header: Header | None
    last: bool


class ColumnReader:
    """Read a column's values from a stream of valid UTF-8.

    The methods return the values of any newly completed records, and raise BadRecord for the first
    problem in the stream. Neither depends on how the stream is divided into chunks.

    If ``verbatim`` is True, the values are meant for another tokenizer. Missing values are then
    empty instead of "nan", and the length of words is not checked.

    Odd quotes are read as pandas reads them, unless ``may_be_unquoted`` is given. In that case,
    they are errors (wc/text/odd_quotes.py).
    """

    def __init__(
        self,
        column: str,
        part: Part | None = None,
        fast: FastPath | None = None,
        *,
        verbatim: bool = False,
        quoting: str = "standard",
        may_be_unquoted: UnquotedTest | None = None,
    ) -> None:
        self._column = column
        self._fast = fast
        self._verbatim = verbatim
        self._quoting = quoting
        self._may_be_unquoted = may_be_unquoted
        self._buffer = Buffer()

        # These are set once the header is known.
        self._records: Records | None = None
        self._empty_rows: EmptyRows | None = None
        self.header: Header | None = None
        if part and part.header:
            self._begin(part.header, line=1, last=part.last)

    def read(self, pieces: Iterable[bytes]) -> Iterator[list[bytes]]:
        """Consume a whole stream, and yield the values after each chunk."""
        try:
            yield from map(self.feed, pieces)
        except BadEncoding:
            self.flush()  # an earlier record may be invalid too
            raise
        yield self.finish()

    def feed(self, piece: bytes) -> list[bytes]:
        """Consume a chunk, and return the column's value in each newly parsed record."""
        values = []

        # Read the header first, because we need its separator to recognize empty rows.
        while piece and not self.header:
            piece = self._add(piece)  # returns whatever did not fit in the buffer
            if self._buffer.is_due():
                values += self.flush()

        if not self._empty_rows:  # there is no filter for empty rows
            return values + self._feed_records(piece)

        # Empty rows are held back, in case they turn out to be at the end of the file.
        for records in self._empty_rows.feed(piece):
            values += self._feed_records(records)
        return values

    def _feed_records(self, data: bytes) -> list[bytes]:
        """Pass all of ``data`` through the buffer, and return the values parsed on the way."""
        values = []
        while data:
            data = self._add(data)
            if self._buffer.is_due():
                values += self.flush()
        return values

    def flush(self, final: bool = False) -> list[bytes]:
        """Parse the buffered input now. ``final`` means that no more will follow."""
        data = bytes(self._buffer)
        if not self._records:
            return self._flush_header(data, final)

        values, rest = self._records.read(data)
        self._buffer.keep(rest)
        return values

    def _flush_header(self, data: bytes, final: bool) -> list[bytes]:
        """Try to parse the header from the start of a file, and return the values that follow."""
        parsed = _parse_header(data, self._column, final)
        if parsed is None:  # the header is incomplete, so wait for more data
            self._buffer.keep(data)
            return []

        header, header_bytes = parsed
        header_lines = data.count(header.layout.newline.encode(), 0, header_bytes)
        self._buffer.keep(b"")  # empty the buffer, because the records are fed in again below
        self._begin(header, line=header_lines + 1, last=True)
        return self.feed(data[header_bytes:])

    def finish(self) -> list[bytes]:
        """End the stream, and return the remaining values."""
        values = self.flush(final=True)
        if self.header and bytes(self._buffer):  # the last record does not need a line ending
            self._add(self.header.layout.newline.encode())
            values += self.flush()

        if bytes(self._buffer):  # even a line ending did not complete the record
            raise self._error(_UNCLOSED)
        return values

    def _begin(self, header: Header, line: int, *, last: bool) -> None:
        """Prepare to read the records from ``line`` on. ``last`` is True if they end the file."""
        if self._quoting == "escaped" and header.width == 1:
            # This is TSV with one column, so its commas are text although they are not escaped.
            header = header._replace(layout=csv_header.layout_for("\t", header.layout.line_end))

        self.header = header
        self._records = Records(header, line, self._fast, self._may_be_unquoted, self._verbatim)
        if last:
            self._empty_rows = EmptyRows(header.layout)

    def _add(self, piece: bytes) -> bytes:
        """Buffer as much of ``piece`` as fits, and return the remainder."""
        if self._buffer.is_full():
            raise self._error(self._buffer.too_long)
        return self._buffer.add(piece)

    def _error(self, problem: str) -> BadRecord:
        return self._records.error(problem) if self._records else _bad_header(problem)


class Tweets:
    """Adapt ColumnReader to the interface of the other tokenizers."""

    def __init__(self, column: str = COLUMN, part: Part | None = None) -> None:
        self._reader = ColumnReader(column, part)

    def feed(self, text: str) -> list[str]:
        return self._words(self._reader.feed(text.encode()))

    def finish(self) -> list[str]:
        return self._words(self._reader.finish())

    @staticmethod
    def _words(values: list[bytes]) -> list[str]:
        return b" ".join(values).decode().split(" ") if values else []


def read_header(pieces: Iterable[bytes], column: str = COLUMN) -> tuple[Header, int]:
    """Return a file's header and the offset of its first record, reading no more than necessary.

    Raises BadRecord if there is no valid header.
    """
    buffer = Buffer()
    chunks = iter(pieces)
    while not buffer.is_full():
        piece = next(chunks, None)
        is_final = piece is None
        buffer.add(piece or b"")
        if not is_final and not buffer.is_due():
            continue  # Parsing after every chunk would take quadratic time.

        data = bytes(buffer)
        if header_and_size := _parse_header(data, column, is_final):
            return header_and_size
        buffer.keep(data)  # The header is incomplete. Retry once the buffer has doubled.
    raise _bad_header(buffer.too_long)


def _parse_header(data: bytes, column: str, final: bool) -> tuple[Header, int] | None:
    """Return the header at the start of ``data`` and its size in bytes, or None if it is cut off.

    ``final`` means that ``data`` is the whole file. Raises BadRecord if there is no valid header.
    """
    mark_bytes = len(codecs.BOM_UTF8) if data.startswith(codecs.BOM_UTF8) else 0
    text, _ = codecs.utf_8_decode(data[mark_bytes:], "surrogateescape", final)

    if header := csv_titles.find_header(text, column, final):
        header_bytes = len(text[: header.size].encode(errors="surrogateescape"))
        return header, mark_bytes + header_bytes

    if not final:
        return None
    if text.strip(" \t\r\n"):
        raise _bad_header(_UNCLOSED)
    raise BadRecord(f"The file has no header. Add a header row with a column named {column!r}.")


def _bad_header(problem: str) -> BadRecord:
    return bad_record(number=1, line=1, problem=problem)
