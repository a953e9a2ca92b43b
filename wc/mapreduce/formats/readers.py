"""Readers that turn a split into (key, value) records.

lines           One record per line, without the line ending. The key is (path, byte offset).
numbered-lines  Like `lines`, but the key is (path, 1-based line number). Files are never split.
file            One record per file. The key is the path.
chunk           One record per split, containing whole lines. The key is (path, byte offset).
fields          Like `lines`, but parses each line of another job's output into a tuple of strings.

A line belongs to the split where it starts, so split boundaries can fall anywhere. Lines end with
"\\n" or "\\r\\n" (or "\\r" if the file contains no "\\n"), and all endings are normalized to "\\n".
Byte order marks are removed, and compressed files are decompressed. Offsets refer to the
decompressed bytes, in the file's own encoding, except that the first line is always at offset 0.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, partial
from io import BufferedReader, BytesIO
from itertools import chain, count
from typing import BinaryIO, NamedTuple

from faultline_common.files.redaction import printable, without_secret
from wc.inputs import encodings
from wc.inputs.decompress import DECOMPRESSORS
from wc.inputs.encodings import Decoder, WrongEncoding, explain_invalid_utf8, line_end, line_range
from wc.inputs.split_reader import BadInput, open_split
from wc.jobs.manifests.splits import FileSplit, SharedSplit, Split
from wc.mapreduce.formats import chaining, rows

#: How many bytes the line readers read at a time.
BLOCK_BYTES = 64 << 10
#: A path, and a byte offset or line number.
Position = tuple[str, int]
#: The key and value to pass to map().
Record = tuple[Position | str, str | tuple[str, ...]]
#: The ``end`` of a source that is to be read completely.
END_OF_FILE = sys.maxsize
#: A row of a word count's output with a CSV-quoted word, in which each quote is doubled.
_QUOTED_ROW = re.compile(r'"(?P<word>(?:[^"]|"")*+)"\t(?P<count>\d+)')


class ReadOptions(NamedTuple):
    """How a reader deals with bad input.

    - ``errors``: "strict" to reject invalid bytes, or "replace" to read them as U+FFFD.
    - ``skip``: is told why a record cannot be read, and returns True to skip it instead of failing.
    - ``assume_escapes``: True if backslashes are escapes unless the input says otherwise.
    """

    errors: str = "strict"
    skip: Callable[[str], bool] = lambda _: False
    assume_escapes: bool = False


class _Source(NamedTuple):
    """A file that is open at ``begin``. The records that start before ``end`` are to be read.

    ``codec`` is "" for UTF-8, and ``mark_bytes`` is the length of the file's byte order mark.
    """

    file: BinaryIO
    path: str
    codec: str
    begin: int
    end: int
    mark_bytes: int
    options: ReadOptions

    @property
    def name(self) -> str:
        return without_secret(self.path)  # Keys can end up in the output.


def records(
    split: Split,
    reader: str,
    on_file: Callable[[str], object] = lambda _: None,
    encoding: str = "",
    options: ReadOptions = ReadOptions(),  # noqa: B008 - immutable
) -> Iterator[Record]:
    """Yield the records in a split.

    If the split consists of several small files, ``on_file`` is called with each path before the
    file is read. Raises OSError if a file is unreadable or has changed, and BadInput if its
    contents are invalid.
    """
    if isinstance(split, FileSplit):
        return _file_records(split, reader, encoding, options)
    return _shared_records(split, reader, on_file, encoding, options)


def _shared_records(
    split: SharedSplit,
    reader: str,
    on_file: Callable[[str], object],
    encoding: str,
    options: ReadOptions,
) -> Iterator[Record]:
    """Yield the records in each of a split's small files, after passing its path to ``on_file``."""
    for file in split.files:
        on_file(file.path)
        whole_file = FileSplit(
            path=file.path,
            offset=0,
            length=file.size,
            size=file.size,
            mtime_ns=file.mtime_ns,
            compression="none",
        )
        yield from _file_records(whole_file, reader, encoding, options)


def _file_records(
    split: FileSplit, reader: str, encoding: str, options: ReadOptions
) -> Iterator[Record]:
    """Yield the records in a split of one file. May raise OSError or BadInput."""
    with open_split(split) as file:
        try:
            source = _source(file, split, encoding, options)
            file_records = READERS[reader](source)

            keys_are_offsets = reader in SPLITTABLE
            if source.mark_bytes and keys_are_offsets:
                file_records = _with_first_line_at_zero(file_records, source)
            yield from file_records
        except WrongEncoding as error:
            raise BadInput(str(error)) from None


def _with_first_line_at_zero(file_records: Iterator[Record], source: _Source) -> Iterator[Record]:
    """Give a file's first line the offset 0, although it follows a byte order mark."""
    first_record = next(file_records, None)
    if first_record is None:
        return file_records

    key, value = first_record
    if key == (source.name, source.mark_bytes):
        key = (source.name, 0)
    return chain([(key, value)], file_records)


def _source(file: BufferedReader, split: FileSplit, encoding: str, options: ReadOptions) -> _Source:
    """Determine a file's encoding, and move to the first line of the split."""
    # The compression "none" also means that the planner found no byte order mark, so we can
    # avoid reading the start of such a file.
    may_have_mark = split.compression != "none"
    first_bytes = file.peek(encodings.MARK_BYTES) if may_have_mark else b""
    codec, mark_bytes = encodings.codec_of(first_bytes, encoding)

    if split.compression in DECOMPRESSORS:  # A compressed file is always a single split.
        mark = file.read(mark_bytes)
        begin = len(mark)
        end = END_OF_FILE
    elif codec:
        begin, end = _seek_in_other_encoding(file, split, codec, mark_bytes)
    else:
        begin, end = _seek_in_utf8(file, split, mark_bytes)
    return _Source(file, split.path, codec, begin, end, mark_bytes, options)


def _seek_in_utf8(file: BinaryIO, split: FileSplit, mark_bytes: int) -> tuple[int, int]:
    """Move to a split's first line, and return the offsets (begin, end).

    The split consists of the lines that start at or after `begin`, and before `end`.
    ``mark_bytes`` is the length of the file's byte order mark, if it has one.
    """
    end = split.offset + split.length
    if split.offset > 0:
        # Skip the rest of the previous split's last line. Start one byte early, so that we do not
        # skip a whole line if the split begins right after a newline.
        previous_offset = file.seek(split.offset - 1)
        skipped = file.readline()
        return previous_offset + len(skipped), end

    if mark_bytes:
        file.seek(mark_bytes)
        # The first line belongs to the first split, even if the split ends within the mark.
        end = max(end, mark_bytes + 1)
    return mark_bytes, end


def _seek_in_other_encoding(
    file: BinaryIO, split: FileSplit, codec: str, mark_bytes: int
) -> tuple[int, int]:
    """Move to a split's first line, and return the offsets at which its lines begin and end."""

    def read_at(offset: int, length: int) -> bytes:
        file.seek(offset)
        return file.read(length)

    begin, end = line_range(read_at, split.size, split.offset, split.offset + split.length, codec)
    begin = max(begin, mark_bytes)  # Skip the byte order mark.
    file.seek(begin)
    return begin, end


def place(key: Position | str, reader: str) -> str:
    """Format a record's position in the input for use in error messages."""
    if isinstance(key, str):  # The record is a whole file.
        return printable(key)

    path, number = key
    unit = "line" if reader == "numbered-lines" else "byte"
    return f"{printable(path)}, {unit} {number}"


def _lines(source: _Source) -> Iterator[tuple[Position, str]]:
    return _transcoded_lines(source) if source.codec else _utf8_lines(source)


def _transcoded_lines(source: _Source) -> Iterator[tuple[Position, str]]:
    path = source.name
    for offset, text in _transcoded(source):
        yield (path, offset), _clean(text).removesuffix("\n")


def _utf8_lines(source: _Source) -> Iterator[tuple[Position, str]]:
    """Yield the position and text of each line, without its ending. This is a hot loop."""
    path = source.name
    offset = source.begin
    while offset < source.end:
        block = _whole_lines(source.file, offset, min(BLOCK_BYTES, source.end - offset))
        if not block:
            return

        needs_cleaning = b"\r" in block or encodings.MARK in block
        for line in BytesIO(block):
            try:
                text = line.decode()
            except UnicodeDecodeError:
                repaired = _decode_or_skip(source, line, offset)
                if repaired is None:
                    offset += len(line)
                    continue
                text = repaired

            if needs_cleaning:
                text = _clean(text)
            yield (path, offset), text.removesuffix("\n")
            offset += len(line)


def _numbered_lines(source: _Source) -> Iterator[Record]:
    """Yield each line with its path and line number. Skipped lines keep their numbers."""
    line_numbers = count(1)

    def skip(reason: str) -> bool:
        next(line_numbers)
        return source.options.skip(reason)

    options = source.options._replace(skip=skip)
    for (path, _), line in _lines(source._replace(options=options)):
        yield (path, next(line_numbers)), line


def _fields(source: _Source) -> Iterator[Record]:
    """Yield each line of another job's output as a tuple of fields. May raise BadInput."""
    # These two checks list the file's directory, so only run them once, when a line needs them.
    has_quoted_words = cache(partial(_has_quoted_words, source))
    has_escapes = cache(partial(_has_escapes, source))

    for key, line in _lines(source):
        if '"' in line and has_quoted_words():
            yield key, _unquoted(line, key)
            continue

        try:
            if "\\" in line and has_escapes():
                yield key, rows.parse(line)
            else:
                yield key, tuple(line.split("\t"))
        except ValueError as error:
            reason = (
                f"{place(key, 'fields')}: {error} The `fields` reader expects escaped map-reduce "
                "output. Use the `lines` reader for other files."
            )
            if not source.options.skip(reason):
                raise BadInput(reason) from None


def _unquoted(line: str, key: Position) -> tuple[str, str]:
    """Parse a row of a word count's output whose word is quoted."""
    row = _QUOTED_ROW.fullmatch(line)
    if not row:
        raise BadInput(
            f"{place(key, 'fields')}: The word contains a line break, so the `fields` reader "
            "cannot read it. Use the `file` reader with Python's `csv` module."
        )
    return row["word"].replace('""', '"'), row["count"]


def _has_quoted_words(source: _Source) -> bool:
    """Return True if a file is part of a word count's output, which quotes words as in CSV."""
    contents = chaining.contents_of(source.path)
    return contents is not None and contents.quoted


def _has_escapes(source: _Source) -> bool:
    """Return True if the backslashes in a file are escapes. Raises BadInput if that is unknown."""
    if contents := chaining.contents_of(source.path):
        return contents.escapes
    if source.options.assume_escapes:
        return True

    raise BadInput(
        f"The `fields` reader cannot tell whether the backslashes in {printable(source.name)} are "
        "escapes, because the file is not in an output directory with a _CONTENTS file. Use the "
        "`lines` reader, and split the lines in the app."
    )


def _file(source: _Source) -> Iterator[Record]:
    _, text = _all_text(source._replace(end=END_OF_FILE))
    yield source.name, text


def _chunk(source: _Source) -> Iterator[Record]:
    offset, text = _all_text(source)
    if text:
        yield (source.name, offset), text


def _all_text(source: _Source) -> tuple[int, str]:
    """Read all of a source's lines as one text, and return the text's offset and the text.

    Invalid lines are left out if the source's options allow skipping them.
    """
    if source.codec:  # The file is not UTF-8.
        return _joined(_transcoded(source), source.begin)

    size = None if source.end == END_OF_FILE else max(0, source.end - source.begin)
    block = _whole_lines(source.file, source.begin, size)
    with suppress(UnicodeDecodeError):
        text = block.decode("utf-8", source.options.errors)
        return source.begin, _clean(text)

    # The block has invalid lines. Decode each line separately, to skip or report the invalid ones.
    return _joined(_valid_lines(source, block), source.begin)


def _valid_lines(source: _Source, block: bytes) -> Iterator[tuple[int, str]]:
    """Yield the offset and text of each line in a source's first block, unless it is skipped."""
    offset = source.begin
    for line in BytesIO(block):
        text = _decode_or_skip(source, line, offset)
        if text is not None:
            yield offset, text
        offset += len(line)


def _joined(lines: Iterator[tuple[int, str]], default_offset: int) -> tuple[int, str]:
    """Return the offset of the first line, and the text of all the lines."""
    offset, first_line = next(lines, (default_offset, ""))
    other_lines = "".join(text for _, text in lines)
    return offset, _clean(first_line + other_lines)


def _transcoded(source: _Source) -> Iterator[tuple[int, str]]:
    """Yield the byte offset and text of each line, with its ending, in a file that is not UTF-8.

    Raises WrongEncoding if a line cannot be decoded and is not to be skipped.
    """
    offset = source.begin
    decoder = Decoder(source.path, source.codec, source.options.errors, offset)
    newline = "\n".encode(source.codec)
    carriage_return = "\r".encode(source.codec)

    for piece in _divide(source.file, newline, source.end - offset):
        # A piece is normally one line. But a file without any newline arrives as a single piece,
        # and its lines end with "\r" instead.
        uses_carriage_returns = offset <= encodings.MARK_BYTES and not piece.endswith(newline)
        lines: Iterable[bytes] = [piece]
        if uses_carriage_returns:
            lines = _divide(BytesIO(piece), carriage_return, len(piece))

        for line in lines:
            try:
                text = decoder.decode(line, final=True)
            except WrongEncoding as error:
                _skip_or_raise(error, source.options)
            else:
                if uses_carriage_returns:
                    text = text.replace("\r", "\n")
                yield offset, text
            offset += len(line)


def _skip_or_raise(error: WrongEncoding, options: ReadOptions) -> None:
    """Skip the line that caused an error, if the error only affects that line."""
    affects_one_line = isinstance(error.__context__, UnicodeDecodeError)
    if not affects_one_line or not options.skip(str(error)):
        raise error


def _divide(file: BinaryIO, newline: bytes, size: int) -> Iterator[bytes]:
    """Read up to ``size`` bytes, and yield them one line at a time."""
    unfinished_line = b""
    while size > 0:
        # Read larger blocks during a long line, to avoid quadratic time.
        block = file.read(min(size, BLOCK_BYTES + len(unfinished_line)))
        if not block:
            break
        size -= len(block)

        buffer = unfinished_line + block
        start = 0
        while stop := line_end(buffer, newline, start):
            yield buffer[start:stop]
            start = stop
        unfinished_line = buffer[start:]

    if unfinished_line:
        yield unfinished_line


def _whole_lines(file: BinaryIO, offset: int, size: int | None) -> bytes:
    """Read ``size`` bytes, and then continue to the end of the line.

    Reads the rest of the file if ``size`` is None. ``offset`` is the file's current position.
    """
    block = file.read() if size is None else file.read(size)
    if block and not block.endswith(b"\n"):
        block += file.readline()

    # A file without any newline is read as a single block. Its lines end with "\r" instead.
    is_first_block = offset <= len(encodings.MARK)  # A byte order mark may come first.
    if is_first_block and b"\n" not in block:
        return block.replace(b"\r", b"\n")
    return block


def _clean(text: str) -> str:
    """Normalize line endings and remove any byte order marks left by concatenating files."""
    return text.replace("\r\n", "\n").replace("\ufeff", "")


def _decode_or_skip(source: _Source, line: bytes, offset: int) -> str | None:
    """Decode a line of UTF-8.

    Returns None for an invalid line that may be skipped. Raises BadInput if it may not.
    """
    try:
        return line.decode("utf-8", source.options.errors)
    except UnicodeDecodeError as error:
        bad_offset = offset + error.start

    path = printable(source.path)
    if source.options.skip(f"{path} is not valid UTF-8 at byte {bad_offset}."):
        return None
    raise BadInput(f"{path} {explain_invalid_utf8(source.path, bad_offset)}")


READERS: dict[str, Callable[[_Source], Iterator[Record]]] = {
    "lines": _lines,
    "numbered-lines": _numbered_lines,
    "file": _file,
    "chunk": _chunk,
    "fields": _fields,
}
#: The readers that allow a file to be divided into multiple splits.
SPLITTABLE = ("lines", "chunk", "fields")
