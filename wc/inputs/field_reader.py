"""Turn a split of CSV, TSV or JSON Lines into the text of one field, for any tokenizer.

Each file's format is recognized from its content. A file that starts with a JSON object is JSON
Lines (wc/text/json_field.py), and any other file is CSV (wc/text/tweets_csv.py).

The tweets-csv tokenizer parses standard CSV itself, so it receives such files unchanged. It
receives the values from any other file as the records of a CSV file with one column.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import chain

from faultline_common.files.redaction import printable
from wc.counts import kernel
from wc.inputs.csv_reader import RecordReader, holds_json
from wc.inputs.encodings import HEAD_BYTES
from wc.inputs.split_reader import BadInput, SplitReader
from wc.jobs.findings import RecordNotes
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit, Split
from wc.text import csv_quoting, json_field
from wc.text.csv_header import BadRecord, Header, Layout
from wc.text.csv_records import Consumed
from wc.text.tweets_csv import ColumnReader, Part
from wc.text.utf8_stream import valid_stream

_ONE_COLUMN = Part(Header(Layout(",", "\n"), ["text"], 0, 0), last=False)


class FieldReader(Iterator[bytes]):
    """Reads a split's field as chunks of UTF-8. Call ``part`` first, and ``notes`` last.

    Raises the same errors as SplitReader, including BadInput for a malformed record, or
    BadEncoding.
    """

    def __init__(self, split: Split, reading: Reading) -> None:
        self._reading, self._notes = reading, RecordNotes()
        self._extracted: list[bytes] = []
        self._splits = (
            [split]
            if isinstance(split, FileSplit)
            else [FileSplit(path, 0, size, size, ns, "none") for path, size, ns in split.files]
        )
        self._open(self._splits[0])
        self._pieces = (chunk for chunk in self._source) if reading.is_csv else self._fields()
        self._is_converted = False

    def part(self) -> Part | None:
        """Return what the tweets-csv tokenizer must know about the chunks, or None for others."""
        if not self._reading.is_csv:
            return None
        chunks, part = self._begin()
        if part and self._reading.quoting == "standard":
            self._pieces = (chunk for chunk in chunks)
            return part
        self._pieces, self._is_converted = self._text(chunks, part), True
        return _ONE_COLUMN

    def notes(self) -> RecordNotes:
        """Return what was noticed about the records. Raises OSError if the file is unreadable."""
        self._note_quote()
        return self._notes

    def place(self, offset: int) -> tuple[str, int]:
        """Convert the offset of a BadEncoding to (file path, offset within that file)."""
        return self._source.place(offset)

    def explain(self, error: BadRecord) -> str:
        """Describe an error from the tokenizer by its position in the file."""
        return f"A value {error.problem}" if self._is_converted else self._explain(error)

    def __next__(self) -> bytes:
        return next(self._pieces)

    def close(self) -> None:
        self._pieces.close()
        self._source.close()

    def _open(self, split: FileSplit) -> None:
        kind = SplitReader if split.length == split.size else RecordReader
        self.path, self._source = split.path, kind(split, self._reading)
        self._quotes: list[tuple[int, str]] = []

    def _begin(self) -> tuple[Iterator[bytes], Part | None]:
        """Return the current file's chunks, and their description unless they are JSON Lines."""
        source = self._source
        if isinstance(source, RecordReader):
            part = source.part()
            return source, part and part._replace(quotes=self._quotes)
        head = b""
        while len(head) < HEAD_BYTES and (piece := next(source, None)) is not None:
            head += piece
        is_json = holds_json(head[:HEAD_BYTES].decode(errors="replace"), self._reading)
        return chain([head], source), None if is_json else Part(None, True, self._quotes)

    def _fields(self) -> Generator[bytes, None, None]:
        for split in self._splits:
            self._open(split)
            try:
                yield from self._text(*self._begin())
            except BadRecord as error:  # in the header
                raise BadInput(f"{printable(self.path)}: {error}") from None
            self._note_quote()

    def _text(self, chunks: Iterator[bytes], part: Part | None) -> Generator[bytes, None, None]:
        valid = valid_stream(chunks, self._reading.errors, kernel.valid_length)
        try:
            yield from self._from_csv(valid, part) if part else self._from_json(valid)
        except BadRecord as error:
            raise BadInput(f"{printable(self.path)}: {self._explain(error)}") from None

    def _from_json(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        fast = None if self._reading.is_csv else self._extract
        for values in json_field.read_field(chunks, self._reading.column, fast):
            encoded = [(value or "").encode() for value in values]
            self._notes.add(RecordNotes(records=len(values), missing=values.count(None)))
            yield self._as_lines(encoded) if fast else _as_records(encoded)

    def _from_csv(self, chunks: Iterator[bytes], part: Part) -> Iterator[bytes]:
        reading = self._reading
        fast = None if reading.is_csv else self._extract
        column = ColumnReader(
            reading.csv_rules,
            reading.column,
            part,
            fast,
            verbatim=reading.by_field,
            quoting=reading.quoting,
        )
        for values in column.read(csv_quoting.masked(chunks, reading.quoting)):
            if reading.is_csv:
                text, _ = csv_quoting.without_nulls(_as_records(values))
                yield csv_quoting.unmask(text, b'""')
            else:
                text, nulls = csv_quoting.without_nulls(self._as_lines(values))
                self._notes.add(RecordNotes(records=len(values), missing=values.count(b"") + nulls))
                yield csv_quoting.unmask(text)

    def _extract(self, data: bytes, field: Header | str) -> Consumed:
        """Let the kernel read as many records as it can, and keep their text for `_as_lines`."""
        text, missing, consumed = kernel.extract(data, field)
        self._extracted.append(text)
        self._notes.add(RecordNotes(records=consumed[1], missing=missing))
        return consumed

    def _as_lines(self, values: list[bytes]) -> bytes:
        """Return the text that the kernel has extracted, followed by the values that it left."""
        texts, self._extracted = self._extracted, []
        return b"".join([*texts, b"\n".join(values), b"\n"] if values else texts)

    def _explain(self, error: BadRecord) -> str:
        return self._source.explain(error) if isinstance(self._source, RecordReader) else str(error)

    def _note_quote(self) -> None:
        if self._quotes:
            quote, source = self._quotes.pop(), self._source
            found = source.locate_quote(*quote) if isinstance(source, RecordReader) else quote
            self._notes.quotes[printable(self.path)] = found


def _as_records(values: list[bytes]) -> bytes:
    return b"".join(b'"%b"\n' % value.replace(b'"', b'""') for value in values)
