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
- Title rows above the header and empty rows at the end of the file are skipped.
"""

import codecs
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import NamedTuple

from wc.text.csv_empty_rows import without_empty_end
from wc.text.csv_header import COLUMN, BadRecord, Header, Layout, find_header
from wc.text.csv_records import OTHER_QUOTING, FastPath, Records, UnquotedTest, bad_record
from wc.text.word_limit import LONGEST_WORD

#: The maximum length of a record or header in bytes, including its line ending.
LONGEST_RECORD = 4 * LONGEST_WORD

_UNCLOSED = f"is missing a closing quote. {OTHER_QUOTING}"
_TOO_LONG = (
    f"is longer than {LONGEST_RECORD >> 20} MiB. Check for a missing closing quote. {OTHER_QUOTING}"
)


class Part(NamedTuple):
    """Describes input that consists of some of a file's records, without the header.

    - ``header``: the file's header, or None if the input is a whole file after all.
    - ``last``: True if nothing but empty rows follows these records in the file.
    """

    header: Header | None
    last: bool


class ColumnReader(NamedTuple):
    """Reads a column's values from a stream of valid UTF-8, however it is divided into chunks.

    If ``verbatim`` is True, the values are meant for another tokenizer. Missing values are then
    empty instead of "nan", and the length of words is not checked.

    Odd quotes are read as pandas reads them, unless ``may_be_unquoted`` is given. In that case,
    they are errors (wc/text/odd_quotes.py).
    """

    column: str
    part: Part | None = None
    fast: FastPath | None = None
    verbatim: bool = False
    quoting: str = "standard"
    may_be_unquoted: UnquotedTest | None = None

    def read(self, pieces: Iterable[bytes], *, is_excerpt: bool = False) -> Iterator[list[bytes]]:
        """Yield the values in batches, and raise BadRecord for the first invalid record.

        If ``is_excerpt`` is True, the stream may end in the middle of a record.
        """
        records, layout, chunks = self._begin(iter(pieces))

        rest = b""
        while True:
            data = _extend(rest, chunks)
            if len(data) == len(rest) < LONGEST_RECORD:  # the stream has ended
                break

            values, size = records.read(data[:LONGEST_RECORD])
            if size == 0 and len(data) >= LONGEST_RECORD:
                raise bad_record(records.line, _TOO_LONG)
            rest = data[size:]
            yield values

        if rest and not is_excerpt:  # the last record does not need a line ending
            values, size = records.read(rest + layout.newline.encode())
            if size < len(rest):
                raise bad_record(records.line, _UNCLOSED)
            yield values

    def _begin(self, chunks: Iterator[bytes]) -> tuple[Records, Layout, Iterator[bytes]]:
        """Read any header. Return a parser for the records, their layout and their chunks."""
        header, is_last = self.part or Part(header=None, last=True)
        line = 1
        if header is None:
            header, size, data = read_header(chunks, self.column)
            line += data.count(header.layout.newline.encode(), 0, size)
            chunks = chain([data[size:]], chunks)

        if self.quoting == "escaped" and header.width == 1:
            # This is TSV with one column, so its commas are text although they are not escaped.
            header = header._replace(layout=Layout("\t", header.layout.line_end))
        if is_last:
            chunks = without_empty_end(chunks, header.layout)

        records = Records(header, line, self.fast, self.may_be_unquoted, self.verbatim)
        return records, header.layout, chunks


def read_header(chunks: Iterator[bytes], column: str = COLUMN) -> tuple[Header, int, bytes]:
    """Return a file's header, the offset of its first record, and all the data that was read.

    Raises BadRecord if there is no valid header.
    """
    data = b""
    is_final = False
    while not is_final:
        if len(data) >= LONGEST_RECORD:
            raise bad_record(1, _TOO_LONG)
        earlier_size = len(data)
        data = _extend(data, chunks)
        is_final = len(data) == earlier_size

        mark_bytes = len(codecs.BOM_UTF8) if data.startswith(codecs.BOM_UTF8) else 0
        text, _ = codecs.utf_8_decode(data[mark_bytes:LONGEST_RECORD], "surrogateescape", is_final)
        if header := find_header(text, column, is_final):
            header_bytes = len(text[: header.size].encode(errors="surrogateescape"))
            return header, mark_bytes + header_bytes, data

    if b'"' in data:
        raise bad_record(1, _UNCLOSED)
    raise BadRecord(f"The file has no header. Add a header row with a column named {column!r}.")


def _extend(data: bytes, chunks: Iterator[bytes]) -> bytes:
    """Append chunks until ``data`` has doubled in size, or is longer than any record.

    Parsing a long record again after every chunk would take quadratic time.
    """
    pieces = [data]
    size = len(data)
    while size <= min(2 * len(data), LONGEST_RECORD):
        chunk = next(chunks, None)
        if chunk is None:
            break
        pieces.append(chunk)
        size += len(chunk)
    return b"".join(pieces)
