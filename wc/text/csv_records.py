"""Read one column from the records below a CSV header. The rules are in wc/text/tweets_csv.py."""

import re
from collections.abc import Callable
from typing import NamedTuple

from wc.text.csv_header import BadRecord, Header
from wc.text.csv_quoting import QUOTED_ESCAPE
from wc.text.odd_quotes import escaped_characters, find_escape, find_odd_quote, needs_quotes
from wc.text.word_limit import LONGEST_WORD

#: The values that pandas reads as missing by default. This must match the C kernel.
MISSING = frozenset(
    b",#N/A,#N/A N/A,#NA,-1.#IND,-1.#QNAN,-NaN,-nan,1.#IND,1.#QNAN,"
    b"<NA>,N/A,NA,NULL,NaN,None,n/a,nan,null".split(b",")
)


class Consumed(NamedTuple):
    """How much of the data a fast path has read.

    ``size`` is in bytes. ``suspects`` is the number of records that may really be several rows,
    merged by stray quotes.
    """

    size: int = 0
    records: int = 0
    lines: int = 0
    suspects: int = 0


class Extracted(NamedTuple):
    """The values that a fast path has read, one per line, and how many of them are missing."""

    text: bytes = b""
    missing: int = 0
    consumed: Consumed = Consumed()


#: Counts or collects the values of any number of valid records at the start of the data. Python
#: reads the rest and reports any error.
FastPath = Callable[[bytes, Header], Consumed]
#: The maximum length of a record or header in bytes, including its line ending.
LONGEST_RECORD = 4 * LONGEST_WORD
#: The remedy for errors that quotes can cause.
OTHER_QUOTING = (
    "If the file has stray quotes or backslash escapes, choose another --quoting, such as "
    "'escaped' for TSV from a database, or 'spark'."
)


def bad_record(number: int, line: int, problem: str) -> BadRecord:
    """Build the error for a record. ``problem`` completes a sentence about that record."""
    return BadRecord(f"Record {number} (starting on line {line}) {problem}", line, problem)


class Records:
    """A parser that keeps track of its position for error messages.

    See `Part` for ``quotes``, and `ColumnReader` for ``verbatim`` (wc/text/tweets_csv.py).
    """

    def __init__(
        self,
        header: Header,
        line: int,
        fast: FastPath | None,
        quotes: list[tuple[int, str]] | None = None,
        verbatim: bool = False,
    ) -> None:
        self.header, self._fast, self._quotes, self._verbatim = header, fast, quotes, verbatim
        self._line, self._number = line, 2  # of the next record; the header is record 1
        layout = header.layout
        self._newline = layout.newline.encode()
        self._values = layout.records(header.column, len(header.names))
        self._record = re.compile(layout.record.pattern.encode())

    def read(self, data: bytes) -> tuple[list[bytes], bytes]:
        """Return the values of the complete records in ``data``, and the incomplete remainder.

        Values that the fast path has taken are left out. Raises BadRecord if a record has too
        many fields or a word is too long.
        """
        escaped = escaped_characters(data) if self._quotes == [] else b""
        if escaped and (escape := find_escape(data, self.header, escaped)):
            self._note(data, *escape)
        depends_on_quotes = QUOTED_ESCAPE in data
        if self._fast and not depends_on_quotes:
            size, records, lines, suspects = self._fast(data, self.header)
            # The fast path stops at all other odd quotes.
            if self._quotes == [] and (
                (suspects and not needs_quotes(data, self.header))
                or b'"' in escaped
                or (b"\\" in escaped and b'\\"' in data)
            ):
                self._check_quotes(data[:size])
            self._number += records
            self._line += lines
            data = data[size:]
        found = self._values.findall(data)
        end = len(data) - len(found.pop()[2] if found and found[-1][2] else b"")
        if depends_on_quotes:
            found = [
                (within, behind if within else behind.replace(QUOTED_ESCAPE, b"\\"), rest)
                for within, behind, rest in found
            ]
        values = [within.replace(b'""', b'"') + behind for within, behind, _ in found]
        if end > LONGEST_WORD and not self._verbatim:
            self._check_words(data, values)
        self._check_quotes(data[:end])
        rest = self._advance(data, end, len(values))
        if record := self._record.match(rest):
            raise self.error(self._too_many_fields(record[1]))
        if self._verbatim:
            return values, rest
        return [b"nan" if value in MISSING else value for value in values], rest

    def error(self, problem: str) -> BadRecord:
        """Build the error for a problem with the next record."""
        return bad_record(self._number, self._line, problem)

    def _too_many_fields(self, record: bytes) -> str:
        layout, width = self.header.layout, len(self.header.names)
        fields = layout.fields(record.decode(errors="replace"))
        advice = [f"has {len(fields)} fields, but the header has {width}."]
        may_be_quoting = b'"' in record
        if width == 1:
            advice.append("For a TSV file with one column, add `sep=` and a tab as its first line.")
        if self._number == 2 and len(fields) == width + 1:
            sign = layout.separator.replace("\t", r"\t")
            advice.append(
                "If every row starts with a row name or an index, as in files from R, add a name "
                f"for that column to the header with `sed -i '1s/^/row{sign}/' FILE`."
            )
            if not fields[-1].strip():
                advice.append(
                    "If every row ends with a separator instead, add one to the header with "
                    rf"`sed -i '1s/\r*$/{sign}&/' FILE`."
                )
            may_be_quoting = bool(find_odd_quote(record, self.header._replace(names=fields)))
        return " ".join([*advice, OTHER_QUOTING] if may_be_quoting or b"\\" in record else advice)

    def _check_quotes(self, records: bytes) -> None:
        if self._quotes == [] and (odd := find_odd_quote(records, self.header)):
            self._note(records, *odd)

    def _note(self, records: bytes, offset: int, quoting: str) -> None:
        if self._quotes is not None:
            self._quotes.append((self._line + records.count(self._newline, 0, offset), quoting))

    def _check_words(self, data: bytes, values: list[bytes]) -> None:
        pairs = zip(values, self._values.finditer(data), strict=False)
        for index, (value, record) in enumerate(pairs):
            if len(value) > LONGEST_WORD and max(map(len, value.split(b" "))) > LONGEST_WORD:
                self._advance(data, record.start(), index)
                raise self.error(f"contains a word longer than {LONGEST_WORD >> 20} MiB.")

    def _advance(self, data: bytes, end: int, records: int) -> bytes:
        """Move past the records before ``end`` and any blank lines, and return the rest."""
        if blank := self.header.layout.blank.match(data, end):
            end = blank.end()
        self._number += records
        self._line += data.count(self._newline, 0, end)
        return data[end:]


class Buffer:
    """The chunks of an incomplete record or header, which are waiting to be parsed.

    Parsing is due once they have doubled in size, which avoids quadratic time when a long record
    arrives in many chunks. They never exceed the limit for a record, so that limit is exact.
    """

    def __init__(self, rules: int) -> None:
        # Before version 4, the limit was in characters, which take up to four bytes.
        self._limit = LONGEST_RECORD if rules >= 4 else 4 * LONGEST_RECORD
        self.too_long = (
            f"is longer than {self._limit >> 20} MiB. Check for a missing closing quote. "
            + OTHER_QUOTING
        )
        self.keep(b"")

    def keep(self, rest: bytes) -> None:
        """Replace the contents with the bytes that could not be parsed yet."""
        self._pieces, self._size = [rest], len(rest)
        self._enough = min(2 * len(rest), self._limit)

    def add(self, piece: bytes) -> bytes:
        """Append as much of ``piece`` as fits, and return the remainder."""
        room = self._limit - self._size
        self._pieces.append(piece[:room])
        self._size += len(self._pieces[-1])
        return piece[room:]

    def is_due(self) -> bool:
        return self._size >= self._enough

    def is_full(self) -> bool:
        return self._size == self._limit

    def __bytes__(self) -> bytes:
        return b"".join(self._pieces)
