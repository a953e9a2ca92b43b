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
from wc.inputs.csv_reader import RecordReader, holds_json, unquoted_test
from wc.inputs.encodings import HEAD_BYTES
from wc.inputs.split_reader import BadInput, SplitReader
from wc.jobs.input_findings import RecordNotes
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit, Split
from wc.text import csv_quoting, json_field
from wc.text.csv_header import BadRecord, Header, Layout
from wc.text.csv_records import Consumed
from wc.text.tweets_csv import ColumnReader, Part
from wc.text.utf8_stream import valid_stream

_ONE_COLUMN = Part(Header(Layout(",", "\n"), names=["text"], column=0, size=0), last=False)


class FieldReader(Iterator[bytes]):
    """Reads a split's field as chunks of UTF-8. Call ``part`` first, and ``notes`` last.

    Raises the same errors as SplitReader, including BadInput for a malformed record, or
    BadEncoding.
    """

    def __init__(self, split: Split, reading: Reading) -> None:
        self._reading = reading
        self._notes = RecordNotes()
        self._extracted: list[bytes] = []  # text from the kernel that has not been yielded yet
        self._is_converted = False  # whether tweets-csv receives rewritten records

        self._splits = _file_splits(split)
        self._open(self._splits[0])
        self._pieces = _closable(self._source) if reading.is_csv else self._fields()

    def part(self) -> Part | None:
        """Set this reader up to yield standard CSV, and return a description of that CSV.

        Only the tweets-csv tokenizer reads CSV. For other tokenizers, do nothing and return None.
        """
        if not self._reading.is_csv:
            return None

        chunks, csv_part = self._begin()
        is_standard_csv = csv_part is not None and self._reading.quoting in csv_quoting.UNMASKED
        if is_standard_csv:
            self._pieces = _closable(chunks)
            return csv_part

        # The file is JSON Lines or has other quoting, so rewrite the values as a one-column CSV.
        self._pieces = self._text(chunks, csv_part)
        self._is_converted = True
        return _ONE_COLUMN

    def notes(self) -> RecordNotes:
        """Return the number of records, and how many of them have no value."""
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
        is_whole_file = split.length == split.size
        reader_class = SplitReader if is_whole_file else RecordReader
        self._source = reader_class(split, self._reading)
        self.path = split.path

    def _begin(self) -> tuple[Iterator[bytes], Part | None]:
        """Return the current file's chunks, along with a Part for CSV or None for JSON Lines."""
        source = self._source
        if isinstance(source, RecordReader):
            return source, source.part()

        # For a whole file, look at its first bytes to recognize the format.
        head = _read_at_least(source, HEAD_BYTES)
        chunks = chain([head], source)
        if holds_json(head[:HEAD_BYTES].decode(errors="replace"), self._reading):
            return chunks, None
        return chunks, Part(header=None, last=True)

    def _fields(self) -> Generator[bytes, None, None]:
        """Yield the text of the field in each of the split's files."""
        for split in self._splits:
            self._open(split)
            try:
                chunks, csv_part = self._begin()
                yield from self._text(chunks, csv_part)
            except BadRecord as error:  # in the header
                raise BadInput(f"{printable(self.path)}: {error}") from None

    def _text(self, chunks: Iterator[bytes], csv_part: Part | None) -> Generator[bytes, None, None]:
        """Yield the field's values in one file, which is JSON Lines if ``csv_part`` is None."""
        valid_chunks = valid_stream(chunks, self._reading.errors, kernel.valid_length)
        try:
            if csv_part is None:
                yield from self._from_json(valid_chunks)
            else:
                yield from self._from_csv(valid_chunks, csv_part)
        except BadRecord as error:
            raise BadInput(f"{printable(self.path)}: {self._explain(error)}") from None

    def _from_json(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the field's values, as records for tweets-csv or as lines for other tokenizers."""
        for_tweets = self._reading.is_csv
        fast_path = None if for_tweets else self._extract
        for values in json_field.read_field(chunks, self._reading.column, fast_path):
            encoded = [(value or "").encode() for value in values]
            self._notes.add(RecordNotes(records=len(values), missing=values.count(None)))
            yield _as_records(encoded) if for_tweets else self._as_lines(encoded)

    def _from_csv(self, chunks: Iterator[bytes], part: Part) -> Iterator[bytes]:
        """Yield the column's values, as records for tweets-csv or as lines for other tokenizers."""
        reading = self._reading
        for_tweets = reading.is_csv
        reader = ColumnReader(
            reading.column,
            part,
            fast=None if for_tweets else self._extract,
            verbatim=reading.by_field,
            quoting=reading.quoting,
            may_be_unquoted=unquoted_test(self.path, reading),
        )

        # The reader only knows standard CSV. So we replace any other quotes and escapes with
        # placeholders ("masking"), and restore them in the values.
        masked_chunks = csv_quoting.masked(chunks, reading.quoting)
        for values in reader.read(masked_chunks):
            if for_tweets:
                records, _ = csv_quoting.without_nulls(_as_records(values))
                yield csv_quoting.unmask(records, quote=b'""')
            else:
                lines, null_count = csv_quoting.without_nulls(self._as_lines(values))
                missing = values.count(b"") + null_count
                self._notes.add(RecordNotes(records=len(values), missing=missing))
                yield csv_quoting.unmask(lines)

    def _extract(self, data: bytes, field: Header | str) -> Consumed:
        """Let the kernel read as many records as it can, and keep their text for `_as_lines`."""
        text, missing, consumed = kernel.extract(data, field)
        self._extracted.append(text)
        self._notes.add(RecordNotes(records=consumed.records, missing=missing))
        return consumed

    def _as_lines(self, values: list[bytes]) -> bytes:
        """Return the text that the kernel has extracted, followed by the values that it left."""
        texts = self._extracted
        self._extracted = []
        if values:
            texts += [b"\n".join(values), b"\n"]
        return b"".join(texts)

    def _explain(self, error: BadRecord) -> str:
        return self._source.explain(error) if isinstance(self._source, RecordReader) else str(error)


def _file_splits(split: Split) -> list[FileSplit]:
    """Return a split for each file in ``split``."""
    if isinstance(split, FileSplit):
        return [split]
    return [
        FileSplit(path, offset=0, length=size, size=size, mtime_ns=mtime_ns, compression="none")
        for path, size, mtime_ns in split.files
    ]


def _closable(chunks: Iterator[bytes]) -> Generator[bytes, None, None]:
    """Wrap an iterator in a generator, which has a `close` method."""
    return (chunk for chunk in chunks)


def _read_at_least(chunks: Iterator[bytes], size: int) -> bytes:
    """Take chunks until they add up to ``size`` bytes or run out, and join them."""
    data = b""
    for chunk in chunks:
        data += chunk
        if len(data) >= size:
            break
    return data


def _as_records(values: list[bytes]) -> bytes:
    """Format each value as a quoted CSV record."""
    if not values:
        return b""
    return b'"%b"\n' % b'"\n"'.join([value.replace(b'"', b'""') for value in values])
