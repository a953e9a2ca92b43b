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

import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from io import BufferedReader, BytesIO
from itertools import accumulate, count, islice
from typing import Any, BinaryIO, NamedTuple

from faultline_common.files.redaction import printable, without_secret
from wc.inputs import encodings
from wc.inputs.decompress import DECOMPRESSORS
from wc.inputs.encodings import Decoder, WrongEncoding, explain_invalid_utf8, line_end, line_range
from wc.inputs.split_reader import BadInput, open_split
from wc.jobs.manifests.splits import FileSplit, SharedSplit, Split
from wc.jobs.tasks import VERSION
from wc.mapreduce.formats import chaining, rows

#: How many bytes the line readers read at a time.
BLOCK_BYTES = 64 << 10
#: The key and value to pass to map().
Record = tuple[Any, Any]


class ReadOptions(NamedTuple):
    """How a reader deals with bad input.

    - ``errors``: "strict" to reject invalid bytes, or "replace" to read them as U+FFFD.
    - ``skip``: is told why a record cannot be read, and returns True to skip it instead of failing.
    - ``warn``: is told if a record may have been misread.
    - ``version``: the version of the rules to follow (wc/jobs/tasks.py).
    """

    errors: str = "strict"
    skip: Callable[[str], bool] = lambda _: False
    warn: Callable[[str], object] = lambda _: None
    version: int = VERSION


class _Source(NamedTuple):
    """A file that is open at ``begin``. The records that start before ``end`` are to be read.

    ``mark`` is the length of the file's byte order mark.
    """

    file: BinaryIO
    path: str
    codec: str
    begin: int
    end: int
    mark: int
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
    if isinstance(split, SharedSplit):
        for path, size, mtime_ns in split.files:
            on_file(path)
            whole = FileSplit(path, 0, size, size, mtime_ns, "none")
            yield from records(whole, reader, encoding=encoding, options=options)
        return
    with open_split(split) as file:
        try:
            source = _source(file, split, encoding, options)
            found = READERS[reader](source)
            if source.mark and reader in SPLITTABLE and options.version >= 3:
                for (path, offset), value in islice(found, 1):
                    yield (path, 0 if offset == source.mark else offset), value
            yield from found
        except WrongEncoding as error:
            raise BadInput(str(error)) from None


def _source(file: BufferedReader, split: FileSplit, encoding: str, options: ReadOptions) -> _Source:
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
    return _Source(file, split.path, codec, begin, end, mark, options)


def place(key: Any, reader: str) -> str:
    """Format a record's position in the input for use in error messages."""
    if reader == "file":
        return printable(key)
    return f"{printable(key[0])}, {'line' if reader == 'numbered-lines' else 'byte'} {key[1]}"


def _lines(source: _Source) -> Iterator[Record]:
    file, path, position, end = source.file, source.name, source.begin, source.end
    if source.codec:
        for position, text in _transcoded(source):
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
                if (replaced := _text(source, line, position)) is None:
                    position += len(line)
                    continue
                text = replaced
            if not is_clean:
                text = _clean(text)
            yield (path, position), text[:-1] if text[-1:] == "\n" else text
            position += len(line)


def _numbered_lines(source: _Source) -> Iterator[Record]:
    numbers = count(1)

    def skip(reason: str) -> bool:
        next(numbers)  # A skipped line keeps its number.
        return source.options.skip(reason)

    for (path, _), line in _lines(source._replace(options=source.options._replace(skip=skip))):
        yield (path, next(numbers)), line


def _fields(source: _Source) -> Iterator[Record]:
    escapes = cache(partial(_escapes, source))
    contents = cache(partial(chaining.contents_of, source.path))
    for key, line in _lines(source):
        if '"' in line and (record := contents()) and record.quoted:
            yield key, _unquoted(line, key)
            continue
        try:
            yield key, rows.parse(line) if "\\" in line and escapes() else tuple(line.split("\t"))
        except ValueError as error:
            reason = (
                f"{place(key, 'fields')}: {error} The `fields` reader expects escaped map-reduce "
                "output. Use the `lines` reader for other files."
            )
            if not source.options.skip(reason):
                raise BadInput(reason) from None


def _unquoted(line: str, key: object) -> tuple[str, str]:
    """Parse a row of a word count's output whose word is quoted."""
    if not (row := re.fullmatch(r'"((?:[^"]|"")*+)"\t(\d+)', line)):
        raise BadInput(
            f"{place(key, 'fields')}: The word contains a line break, so the `fields` reader "
            "cannot read it. Use the `file` reader with Python's `csv` module."
        )
    return row[1].replace('""', '"'), row[2]


def _escapes(source: _Source) -> bool:
    """Return True if the backslashes in a file should be read as escapes."""
    if source.options.version < 3:
        return True
    if contents := chaining.contents_of(source.path):
        return contents.escapes
    source.options.warn(
        f"The `fields` reader treated the backslashes in {printable(os.path.dirname(source.name))} "
        "as escapes, but these files do not record how they were written. If their app set "
        "`escape = False`, or they predate the `fields` reader, use the `lines` reader."
    )
    return True


def _file(source: _Source) -> Iterator[Record]:
    yield source.name, _all_text(source._replace(end=sys.maxsize))[1]


def _chunk(source: _Source) -> Iterator[Record]:
    offset, text = _all_text(source)
    if text:
        yield (source.name, offset), text


def _all_text(source: _Source) -> tuple[int, str]:
    """Return the offset and text of a source's lines, without any that are skipped."""
    if source.codec:
        lines = _transcoded(source)
    else:
        size = -1 if source.end == sys.maxsize else max(0, source.end - source.begin)
        block = _whole_lines(source.file, source.begin, size)
        with suppress(UnicodeDecodeError):
            return source.begin, _clean(block.decode("utf-8", source.options.errors))
        offsets = accumulate(map(len, BytesIO(block)), initial=source.begin)
        texts = (
            (at, _text(source, raw, at)) for raw, at in zip(BytesIO(block), offsets, strict=False)
        )
        lines = ((at, text) for at, text in texts if text is not None)
    offset, first = next(lines, (source.begin, ""))
    return offset, _clean(first + "".join(text for _, text in lines))


def _transcoded(source: _Source) -> Iterator[tuple[int, str]]:
    """Yield the byte offset and text of each line, with its ending, in a file that is not UTF-8.

    Raises WrongEncoding if a line cannot be decoded and is not to be skipped.
    """
    codec, position, options = source.codec, source.begin, source.options
    decoder, newline = Decoder(source.path, codec, options.errors, position), "\n".encode(codec)
    for raw in _divide(source.file, newline, source.end - position):
        # If the first line has no newline, the file's lines end with "\r".
        has_returns = position <= encodings.MARK_BYTES and not raw.endswith(newline)
        for part in _divide(BytesIO(raw), "\r".encode(codec), len(raw)) if has_returns else [raw]:
            try:
                text = decoder.decode(part, final=True)
            except WrongEncoding as error:
                is_one_line = isinstance(error.__context__, UnicodeDecodeError)
                if not (is_one_line and options.skip(str(error))):
                    raise
            else:
                yield position, text.replace("\r", "\n") if has_returns else text
            position += len(part)


def _divide(file: BinaryIO, newline: bytes, size: int) -> Iterator[bytes]:
    """Read up to ``size`` bytes, and yield them one line at a time."""
    rest = b""
    # Read larger blocks during a long line, to avoid quadratic time.
    while size > 0 and (block := file.read(min(size, BLOCK_BYTES + len(rest)))):
        size -= len(block)
        block, start = rest + block, 0
        while stop := line_end(block, newline, start):
            yield block[start:stop]
            start = stop
        rest = block[start:]
    if rest:
        yield rest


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


def _text(source: _Source, line: bytes, position: int) -> str | None:
    """Decode a line. Returns None if it is invalid and has been skipped."""
    try:
        return line.decode("utf-8", source.options.errors)
    except UnicodeDecodeError as error:
        offset = position + error.start
    if source.options.skip(f"{printable(source.path)} is not valid UTF-8 at byte {offset}."):
        return None
    raise BadInput(f"{printable(source.path)} {explain_invalid_utf8(source.path, offset)}")


READERS: dict[str, Callable[[_Source], Iterator[Record]]] = {
    "lines": _lines,
    "numbered-lines": _numbered_lines,
    "file": _file,
    "chunk": _chunk,
    "fields": _fields,
}
#: The readers that allow a file to be divided into multiple splits.
SPLITTABLE = ("lines", "chunk", "fields")
