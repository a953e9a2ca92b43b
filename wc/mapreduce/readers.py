"""Readers that turn a split into (key, value) records.

lines           One record per line, without the line ending. The key is (path, byte offset).
numbered-lines  Like `lines`, but the key is (path, 1-based line number). Files are never split.
file            One record per file. The key is the path.
chunk           One record per split, containing whole lines. The key is (path, byte offset).
fields          Like `lines`, but parses each line of another job's output into a tuple of strings.

A line belongs to the split where it starts, so split boundaries can fall anywhere. Lines end with
"\\n" or "\\r\\n" (or "\\r" if the file contains no "\\n"), and all endings are normalized to "\\n".
Byte order marks are removed, and compressed files are decompressed. Offsets refer to the
decompressed bytes, in the file's own encoding.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from io import BufferedReader, BytesIO
from typing import Any, BinaryIO, NamedTuple

from wc.core.files.links import without_secret
from wc.core.files.printable import printable
from wc.inputs import encodings
from wc.inputs.decompress import DECOMPRESSORS
from wc.inputs.not_utf8 import explain
from wc.inputs.split_reader import BadInput, open_split
from wc.inputs.transcoding import WrongEncoding, line_range
from wc.jobs.manifests.splits import FileSplit, SharedSplit, Split
from wc.mapreduce import rows, transcoded

#: How many bytes the line readers read at a time.
BLOCK_BYTES = 64 << 10
#: The key and value to pass to map().
Record = tuple[Any, Any]


class _NotUtf8(Exception):
    """The input is not valid UTF-8. The argument is the offset of the invalid byte."""


class _Source(NamedTuple):
    """A file that is open at ``begin``. The records that start before ``end`` are to be read."""

    file: BinaryIO
    path: str
    codec: str
    begin: int
    end: int

    @property
    def name(self) -> str:
        return without_secret(self.path)  # Keys can end up in the output.


def records(
    split: Split, reader: str, on_file: Callable[[str], object] = lambda _: None, encoding: str = ""
) -> Iterator[Record]:
    """Yield the records in a split.

    If the split consists of several small files, ``on_file`` is called with each path before the
    file is read. Raises OSError if a file is unreadable or has changed, and BadInput if its
    contents are invalid.
    """
    if isinstance(split, SharedSplit):
        for path, size, mtime_ns in split.files:
            on_file(path)
            yield from records(
                FileSplit(path, 0, size, size, mtime_ns, "none"), reader, encoding=encoding
            )
        return
    with open_split(split) as file:
        try:
            yield from READERS[reader](_source(file, split, encoding))
        except _NotUtf8 as error:
            reason = explain(split.path, error.args[0])
            raise BadInput(f"{printable(split.path)} {reason}") from None
        except WrongEncoding as error:
            raise BadInput(str(error)) from None


def _source(file: BufferedReader, split: FileSplit, encoding: str) -> _Source:
    """Determine a file's encoding, and move to the first line of the split."""

    def read_at(offset: int, length: int) -> bytes:
        file.seek(offset)
        return file.read(length)

    first = b"" if split.compression == "none" else file.peek(encodings.MARK_BYTES)
    codec, mark = encodings.codec_of(first, encoding)
    begin, end = split.offset, split.offset + split.length
    if split.compression in DECOMPRESSORS:
        begin, end = len(file.read(mark)), sys.maxsize
    elif codec:
        begin, end = line_range(read_at, split.size, begin, end, codec)
        begin = file.seek(max(begin, mark))
    elif begin:
        file.seek(begin - 1)
        begin += len(file.readline()) - 1
    elif mark:
        begin = file.seek(mark)
        end = max(end, begin + 1)  # Even a tiny first split owns the first line.
    return _Source(file, split.path, codec, begin, end)


def place(key: Any, reader: str) -> str:
    """Format a record's position in the input for use in error messages."""
    if reader == "file":
        return printable(key)
    return f"{printable(key[0])}, {'line' if reader == 'numbered-lines' else 'byte'} {key[1]}"


def _lines(source: _Source) -> Iterator[Record]:
    file, path, position, end = source.file, source.name, source.begin, source.end
    if source.codec:
        for position, text in transcoded.lines(*source):
            yield (path, position), _clean(text).removesuffix("\n")
        return
    while position < end and (
        block := _whole_lines(file, position, min(BLOCK_BYTES, end - position))
    ):
        is_clean = b"\r" not in block and encodings.MARK not in block
        for line in BytesIO(block):  # a hot loop
            try:
                text = line.decode()
            except UnicodeDecodeError:
                text = _text(line, position)  # raises _NotUtf8
            if not is_clean:
                text = _clean(text)
            yield (path, position), text[:-1] if text[-1:] == "\n" else text
            position += len(line)


def _numbered_lines(source: _Source) -> Iterator[Record]:
    for number, ((path, _), line) in enumerate(_lines(source), 1):
        yield (path, number), line


def _fields(source: _Source) -> Iterator[Record]:
    for key, line in _lines(source):
        try:
            yield key, rows.parse(line)
        except ValueError as error:
            raise BadInput(
                f"{place(key, 'fields')}: {error} The `fields` reader expects escaped map-reduce "
                "output. Use the `lines` reader for other files."
            ) from None


def _file(source: _Source) -> Iterator[Record]:
    yield source.name, _clean(_all_text(source._replace(end=sys.maxsize)))


def _chunk(source: _Source) -> Iterator[Record]:
    if text := _all_text(source):
        yield (source.name, source.begin), _clean(text)


def _all_text(source: _Source) -> str:
    if source.codec:
        return "".join(text for _, text in transcoded.lines(*source))
    size = -1 if source.end == sys.maxsize else max(0, source.end - source.begin)
    return _text(_whole_lines(source.file, source.begin, size), source.begin)


def _whole_lines(file: BinaryIO, position: int, size: int) -> bytes:
    """Read ``size`` bytes plus the rest of the line, or everything if ``size`` is -1."""
    block = file.read(size)
    if block and block[-1:] != b"\n":
        block += file.readline()
    is_first = position <= len(encodings.MARK)
    return block.replace(b"\r", b"\n") if is_first and b"\n" not in block else block


def _clean(text: str) -> str:
    """Normalize line endings and remove any byte order marks left by concatenating files."""
    return text.replace("\r\n", "\n").replace("\ufeff", "")


def _text(raw: bytes, position: int) -> str:
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        raise _NotUtf8(position + error.start) from None


READERS: dict[str, Callable[[_Source], Iterator[Record]]] = {
    "lines": _lines,
    "numbered-lines": _numbered_lines,
    "file": _file,
    "chunk": _chunk,
    "fields": _fields,
}
#: The readers that allow a file to be divided into multiple splits.
SPLITTABLE = ("lines", "chunk", "fields")
