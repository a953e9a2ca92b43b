"""Read one column from the records below a CSV header. The rules are in wc/text/tweets_csv.py."""

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from wc.text.csv_header import BadRecord, Header
from wc.text.csv_quoting import QUOTED_ESCAPE
from wc.text.odd_quotes import find_odd_quote, has_escaped_quote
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
#: Returns True if the file with this header may have no quoted fields (wc/text/odd_quotes.py).
UnquotedTest = Callable[[Header], bool]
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

    See `ColumnReader` (wc/text/tweets_csv.py) for ``may_be_unquoted`` and ``verbatim``.
    """

    def __init__(
        self,
        header: Header,
        line: int,
        fast: FastPath | None,
        may_be_unquoted: UnquotedTest | None = None,
        verbatim: bool = False,
    ) -> None:
        self.header = header
        self._fast = fast
        self._may_be_unquoted = cache(lambda: may_be_unquoted(header)) if may_be_unquoted else None
        self._verbatim = verbatim

        # The position of the next record. The header is record 1.
        self._line = line
        self._number = 2

        self._newline = header.layout.newline.encode()
        self._valid_record = header.layout.records(header.column, header.width)
        self._any_record = header.layout.record_in_bytes

    def read(self, data: bytes) -> tuple[list[bytes], bytes]:
        """Return the values of the complete records in ``data``, and the incomplete remainder.

        Values that the fast path has taken are left out. Raises BadRecord if a record has too
        many fields or an odd quote, or if a word is too long.
        """
        data = self._after_fast_path(data)
        values, parsed_bytes = self._parse(data)

        may_have_long_word = parsed_bytes > LONGEST_WORD
        if may_have_long_word and not self._verbatim:
            self._check_words(data, values)
        self._check_quotes(data[:parsed_bytes])

        # The rest should be an incomplete record. A complete record would have been parsed, unless
        # it has too many fields.
        rest = self._advance(data, parsed_bytes, records=len(values))
        if wide_record := self._any_record.match(rest):
            raise self.error(self._too_many_fields(wide_record["text"]))

        if not self._verbatim:  # like pandas, turn missing values into "nan"
            values = [b"nan" if value in MISSING else value for value in values]
        return values, rest

    def error(self, problem: str) -> BadRecord:
        """Build the error for a problem with the next record."""
        return bad_record(self._number, self._line, problem)

    def _after_fast_path(self, data: bytes) -> bytes:
        """Let the fast parser consume as many records as it can, and return the remaining data."""
        if not self._fast or QUOTED_ESCAPE in data:  # only Python handles Spark's escapes
            return data

        consumed = self._fast(data, self.header)
        if self._may_hide_odd_quote(data, consumed):
            self._check_quotes(data[: consumed.size])

        self._number += consumed.records
        self._line += consumed.lines
        return data[consumed.size :]

    def _may_hide_odd_quote(self, data: bytes, consumed: Consumed) -> bool:
        r"""Return True if the fast path may have passed over merged rows or a \".

        It stops at every other kind of odd quote.
        """
        if not self._may_be_unquoted:
            return False
        if consumed.suspects and self._may_be_unquoted():
            return True
        return has_escaped_quote(data)

    def _parse(self, data: bytes) -> tuple[list[bytes], int]:
        """Return the values of the valid records at the start of ``data``, and where they end."""
        rows = self._valid_record.findall(data)
        end = len(data)
        if rows:
            # The last match holds any text that is not a valid record.
            _, _, unparsed = rows[-1]
            if unparsed:
                rows.pop()
                end -= len(unparsed)

        if QUOTED_ESCAPE in data:  # the data has Spark's backslash escapes
            return [_spark_value(quoted, unquoted) for quoted, unquoted, _ in rows], end
        return [quoted.replace(b'""', b'"') + unquoted for quoted, unquoted, _ in rows], end

    def _too_many_fields(self, record: bytes) -> str:
        """Describe a record that is wider than the header, and suggest the likely remedies."""
        width = self.header.width
        fields = self.header.layout.fields(record.decode(errors="replace"))
        advice = [f"has {len(fields)} fields, but the header has {width}."]
        if width == 1:
            advice.append("For a TSV file with one column, add `sep=` and a tab as its first line.")

        is_first_record = self._number == 2  # the header is record 1
        header_may_lack_name = is_first_record and len(fields) == width + 1
        if header_may_lack_name:
            advice += _advice_on_short_header(self.header.layout.separator, fields)
            # Only blame the quotes if they would look wrong even under a wide enough header.
            widened_header = self.header._replace(names=fields)
            may_be_misquoted = find_odd_quote(record, widened_header, lambda: True) is not None
        else:
            may_be_misquoted = b'"' in record

        if may_be_misquoted or b"\\" in record:
            advice.append(OTHER_QUOTING)
        return " ".join(advice)

    def _check_quotes(self, records: bytes) -> None:
        """Raise BadRecord for the first record with an odd quote, if quotes are being checked."""
        if not self._may_be_unquoted:
            return

        if quote := find_odd_quote(records, self.header, self._may_be_unquoted):
            earlier_values, _ = self._parse(records[: quote.offset])
            self._advance(records, quote.offset, len(earlier_values))
            raise self.error(quote.problem)

    def _check_words(self, data: bytes, values: list[bytes]) -> None:
        """Raise BadRecord for the first of the records in ``data`` that has an overlong word."""
        records = self._valid_record.finditer(data)
        for index, (value, record) in enumerate(zip(values, records, strict=False)):
            if len(value) > LONGEST_WORD and _longest_word(value) > LONGEST_WORD:
                self._advance(data, record.start(), index)  # so that the error has its position
                raise self.error(f"contains a word longer than {LONGEST_WORD >> 20} MiB.")

    def _advance(self, data: bytes, end: int, records: int) -> bytes:
        """Move past the records before ``end`` and any blank lines, and return the rest."""
        if blank := self.header.layout.blank.match(data, end):
            end = blank.end()
        self._number += records
        self._line += data.count(self._newline, 0, end)
        return data[end:]


def _spark_value(quoted: bytes, unquoted: bytes) -> bytes:
    """Join the two parts of a field. Spark only escapes backslashes in a field with quotes."""
    if quoted:
        return quoted.replace(b'""', b'"') + unquoted
    return unquoted.replace(QUOTED_ESCAPE, b"\\")


def _longest_word(value: bytes) -> int:
    return max(map(len, value.split(b" ")))


def _advice_on_short_header(separator: str, fields: list[str]) -> list[str]:
    """Suggest how to fix a header that has one field less than the first record, ``fields``."""
    sed_separator = separator.replace("\t", r"\t")
    advice = [
        "If every row starts with a row name or an index, as in files from R, add a name "
        f"for that column to the header with `sed -i '1s/^/row{sed_separator}/' FILE`."
    ]

    ends_with_separator = not fields[-1].strip()
    if ends_with_separator:
        advice.append(
            "If every row ends with a separator instead, add one to the header with "
            rf"`sed -i '1s/\r*$/{sed_separator}&/' FILE`."
        )
    return advice


class Buffer:
    """The chunks of an incomplete record or header, which are waiting to be parsed.

    Parsing is due once they have doubled in size, which avoids quadratic time when a long record
    arrives in many chunks. They never exceed the limit for a record, so that limit is exact.
    """

    too_long = (
        f"is longer than {LONGEST_RECORD >> 20} MiB. Check for a missing closing quote. "
        + OTHER_QUOTING
    )

    def __init__(self) -> None:
        self.keep(b"")

    def keep(self, rest: bytes) -> None:
        """Replace the contents with the bytes that could not be parsed yet."""
        self._pieces = [rest]
        self._size = len(rest)
        self._due_size = min(2 * len(rest), LONGEST_RECORD)

    def add(self, piece: bytes) -> bytes:
        """Append as much of ``piece`` as fits, and return the remainder."""
        room = LONGEST_RECORD - self._size
        self._pieces.append(piece[:room])
        self._size += len(self._pieces[-1])
        return piece[room:]

    def is_due(self) -> bool:
        return self._size >= self._due_size

    def is_full(self) -> bool:
        return self._size == LONGEST_RECORD

    def __bytes__(self) -> bytes:
        return b"".join(self._pieces)
