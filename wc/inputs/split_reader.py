"""Read a split from its files, checking that they have not changed.

A split must always produce the same counts, so each file's size and mtime are compared with the
manifest before and after reading. A file forms a single split if it is compressed or if the
tokenizer has to read it from the beginning. For CSV and JSON Lines, see field_reader.py.
"""

from __future__ import annotations

import os
from bisect import bisect_right
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from io import BufferedReader
from itertools import chain
from typing import BinaryIO

from faultline_common.files.redaction import printable
from wc.inputs import encodings, storage
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.manifests.splits import FileSplit, SharedFile, SharedSplit
from wc.text.split_boundaries import ReadAt, find_boundary

PIECE_BYTES = 256 * 1024


class InputChanged(OSError):
    """The file changed after the job was planned. The default remedy is for jobs on the hosts."""

    remedy = "Restore the file, or run `fab start-job --update` to count the new version."

    def __str__(self) -> str:
        return f"{super().__str__()} {self.remedy}"


class BadInput(ValueError):
    """An input file is corrupt. If it has been modified, InputChanged is raised instead."""


class SplitReader(Iterator[bytes]):
    """Reads a split 256 KiB at a time, and converts it to UTF-8.

    Every word that starts in the split is read in full. The file is closed when iteration finishes
    or fails, or when ``close`` is called.

    Iteration can raise:

    - OSError if the file is unreadable.
    - InputChanged if it has changed.
    - BadInput if it is corrupt.
    - WrongEncoding if it cannot be converted.
    - ValueError if the split covers only part of a file that must be read whole.
    """

    def __init__(self, split: FileSplit, reading: Reading) -> None:
        self._split = split
        self._reading = reading
        self.start = 0
        """The file offset at which the stream starts, set when the first chunk is read. For
        compressed files, it refers to the decompressed data.
        """
        self.path = split.path
        self.read = 0
        """Number of bytes read from the stream, before conversion to UTF-8."""
        self._pieces = self._read()

    def place(self, offset: int) -> tuple[str, int]:
        """Convert an offset within the split to (file path, offset within that file)."""
        return self.path, self.start + offset

    def __next__(self) -> bytes:
        return next(self._pieces)

    def close(self) -> None:
        self._pieces.close()

    def _read(self) -> Generator[bytes, None, None]:
        """Open the file, and yield the split's text as chunks of UTF-8."""
        split = self._split
        is_compressed = split.compression in DECOMPRESSORS
        must_be_whole = is_compressed or self._reading.has_records
        if must_be_whole and split.length != split.size:
            raise ValueError(
                f"{printable(split.path)} must be read whole (bytes 0 to {split.size}), but the "
                f"split covers bytes {split.offset} to {split.offset + split.length}."
            )

        if is_compressed:
            with open_split(split) as content:
                yield from self._read_decompressed(content)
        else:
            with reading_at(split) as read_at:
                yield from self._read_range(read_at)

    def _read_decompressed(self, content: BufferedReader) -> Iterator[bytes]:
        first_piece = content.read(PIECE_BYTES)
        codec, mark_bytes = encodings.codec_of(first_piece, self._reading.encoding)
        self.start = mark_bytes if codec else 0  # the tokenizer handles a UTF-8 mark here

        later_pieces = iter(partial(content.read, PIECE_BYTES), b"")
        return self._as_utf8(chain([first_piece[self.start :]], later_pieces), codec)

    def _read_range(self, read_at: ReadAt) -> Iterator[bytes]:
        """Yield the split's text, moving both of its ends forward so that no word is cut."""
        size = self._split.size
        start = self._split.offset
        end = start + self._split.length
        codec, mark_bytes = self._codec(read_at)

        if codec:  # in encodings other than UTF-8, the boundaries are the starts of lines
            start, end = encodings.line_range(read_at, size, start, end, codec)
            read_targets = iter([end])
        else:
            first_boundary = _first_boundary(read_at, size, start, limit=end)
            if first_boundary is None:
                return  # no word starts in this split
            start = first_boundary
            # The search yields each offset that it reaches, and finally the boundary. We read up
            # to each offset in turn, so a long word can be passed on before its end is found.
            read_targets = find_boundary(read_at, size, end)

        self.start = max(start, mark_bytes)
        yield from self._as_utf8(self._until(read_at, read_targets), codec)

    def _codec(self, read_at: ReadAt) -> tuple[str, int]:
        """Return the file's codec ("" for UTF-8) and the length of its byte order mark."""
        # Planning records "none" only for a file without a mark, which saves a read here.
        first = b"" if self._split.compression == "none" else read_at(0, encodings.MARK_BYTES)
        return encodings.codec_of(first, self._reading.encoding)

    def _until(self, read_at: ReadAt, stops: Iterable[int]) -> Iterator[bytes]:
        """Yield the bytes from ``self.start`` up to each of the increasing offsets in ``stops``."""
        position = self.start
        for stop in stops:
            while position < stop:
                piece = read_at(position, min(PIECE_BYTES, stop - position))
                position += len(piece)
                yield piece

    def _as_utf8(self, pieces: Iterable[bytes], codec: str) -> Iterator[bytes]:
        def counted() -> Iterator[bytes]:
            for piece in pieces:
                self.read += len(piece)
                yield piece

        return encodings.to_utf8(self.path, counted(), codec, self._reading.errors, self.start)


def _first_boundary(read_at: ReadAt, size: int, offset: int, limit: int) -> int | None:
    """Return the first word boundary from ``offset`` on, or None if it is not below ``limit``."""
    # The search reports its progress, and its last position is the boundary.
    position = None
    for position in find_boundary(read_at, size, offset):
        if position >= limit:
            return None
    return position


class SharedSplitReader(Iterator[bytes]):
    """Reads a split made of several small files, in chunks of about 256 KiB.

    Each chunk contains only whole files, converted to UTF-8. A newline is added after each file so
    that words and characters never span files.

    Iteration raises OSError if a file cannot be read, InputChanged if it has changed, or
    WrongEncoding if it cannot be converted.
    """

    def __init__(self, split: SharedSplit, encoding: str = "", errors: str = "strict") -> None:
        self.path = split.files[0].path
        """The most recently read file."""
        self._files = split.files
        self._encoding = encoding
        self._errors = errors
        self._starts: list[int] = []  # the stream offset of each file read so far
        self._pieces = self._read()

    def __next__(self) -> bytes:
        return next(self._pieces)

    def close(self) -> None:
        self._pieces.close()

    def place(self, offset: int) -> tuple[str, int]:
        """Convert an offset within the split to (file path, offset within that file)."""
        index = bisect_right(self._starts, offset) - 1
        return self._files[index].path, offset - self._starts[index]

    def _read(self) -> Generator[bytes, None, None]:
        """Yield the contents of the files, joined into chunks of at least PIECE_BYTES."""
        chunk: list[bytes] = []
        chunk_start = 0
        position = 0
        for file in self._files:
            self.path = file.path
            self._starts.append(position)

            content = _content(file)
            if self._encoding:
                converted = encodings.to_utf8(file.path, [content], self._encoding, self._errors)
                content = b"".join(converted)
            chunk += (content, b"\n")
            position += len(content) + 1

            if position - chunk_start >= PIECE_BYTES:
                yield b"".join(chunk)
                chunk.clear()
                chunk_start = position

        if chunk:
            yield b"".join(chunk)


def _content(file: SharedFile) -> bytes:
    """Read a whole small file. Raises InputChanged if it no longer matches the manifest."""
    # Avoid open(), whose three extra system calls account for a third of the time on small files.
    descriptor = os.open(file.path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        require_unchanged(file, descriptor)
        data = b""
        while len(data) < file.size:
            piece = os.read(descriptor, file.size - len(data))
            if not piece:
                raise _changed(file.path, f"{file.size} bytes", f"only {len(data)}")
            data += piece
        require_unchanged(file, descriptor)
        return data
    finally:
        os.close(descriptor)


@contextmanager
def reading_at(split: FileSplit, *, read_ahead: bool = True) -> Iterator[ReadAt]:
    """Open a split's file for random access. Raises OSError or InputChanged.

    Without ``read_ahead``, only the requested bytes of a remote file are downloaded.
    """
    with storage.open_file(split.path) as opened:
        file = opened if read_ahead else getattr(opened, "raw", opened)  # local files have no `raw`

        def read_at(offset: int, length: int) -> bytes:
            file.seek(offset)
            data = file.read(length)
            if len(data) < min(length, split.size - offset):
                raise _changed(split.path, f"{split.size} bytes", f"only {offset + len(data)}")
            return data

        require_unchanged(split, file)
        yield read_at
        require_unchanged(split, file)


@contextmanager
def open_split(split: FileSplit) -> Iterator[BufferedReader]:
    """Open a split's file, decompressing it if needed. Raises the same errors as SplitReader."""
    with storage.open_file(split.path) as file:
        require_unchanged(split, file)
        try:
            if split.compression in DECOMPRESSORS:
                yield decompressed(file, split.compression)
            else:
                yield storage.buffered(file)
        except Damaged as error:
            require_unchanged(split, file)  # a file that is still being written also looks corrupt
            raise BadInput(f"{printable(split.path)}: {error}") from error
        require_unchanged(split, file)


def require_unchanged(
    planned: FileSplit | SharedFile | InputFile, file: BinaryIO | int | None = None
) -> None:
    """Raise InputChanged if a file's size or mtime differs from the manifest.

    Pass ``file`` to check an open file or descriptor instead of the path.
    """
    actual = storage.status(planned.path, file)
    if actual != (planned.size, planned.mtime_ns):
        template = "version {}" if storage.is_url(planned.path) else "mtime {} ns"
        raise _changed(
            planned.path,
            f"{planned.size} bytes ({template.format(planned.mtime_ns)})",
            f"{actual.size} bytes ({template.format(actual.version)})",
        )


def _changed(path: str, expected: str, actual: str) -> InputChanged:
    return InputChanged(
        f"{printable(path)} changed after the job was planned. Expected {expected}, but found "
        f"{actual}."
    )


def inode_changed_ns(file: InputFile | FileSplit) -> int:
    """Return a file's ctime in nanoseconds.

    Returns 0 for URLs, missing files and files whose size or mtime has changed.
    """
    if storage.is_url(file.path):
        return 0
    try:
        status = os.stat(file.path)
    except OSError:
        return 0

    if (status.st_size, status.st_mtime_ns) != (file.size, file.mtime_ns):
        return 0
    return status.st_ctime_ns


def maybe_replaced(files: Iterable[InputFile], since_ns: int) -> list[str]:
    """Return the paths of files whose inode changed after ``since_ns``.

    This finds files that were replaced without a change in size or mtime, since `cp -p`, `mv` and
    `rsync --times` preserve the mtime but update the ctime. Changing permissions or adding a hard
    link also updates the ctime, but that only causes a harmless recount. Remote files have no
    ctime, so they are compared by version instead (see ``storage.status``).
    """
    return [file.path for file in files if inode_changed_ns(file) > since_ns]
