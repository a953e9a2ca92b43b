"""Read a split from its file, checking that the file has not changed.

A split must always produce the same counts, so the file's size and mtime are compared with the
manifest before and after reading. A file forms a single split if it is compressed or if the
tokenizer has to read it from the beginning.
"""

from collections.abc import Generator, Iterator
from contextlib import contextmanager
from io import BufferedReader
from typing import Any, BinaryIO, cast

from wc.core.files.printable import printable
from wc.inputs import encodings, record_batches, storage
from wc.inputs.decompress import DECOMPRESSORS, Damaged, decompressed
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.manifests.splits import FileSplit, SharedFile
from wc.text.split_boundaries import find_boundary

PIECE_BYTES = 256 * 1024


class InputChanged(OSError):
    """The file changed after the job was planned."""

    def __init__(self, path: str, expected: str, actual: str) -> None:
        super().__init__(
            f"{printable(path)} changed after the job was planned. Expected {expected}, but "
            f"found {actual}. Restore the file, or run `fab start-job --update` to count the new "
            "version."
        )
        self.path = path
        self.expected = expected
        self.actual = actual

    def __reduce__(self) -> tuple[Any, ...]:  # keep all fields when pickled
        return type(self), (self.path, self.expected, self.actual)


class BadInput(ValueError):
    """An input file is corrupt. If it has been modified, InputChanged is raised instead."""


class SplitReader(Iterator[bytes]):
    """Reads a split in chunks of up to 256 KiB.

    Every word that starts in the split is read in full. The file is closed when iteration finishes
    or fails, or when ``close`` is called.

    The constructor raises ValueError if the split covers only part of a file that must be read
    whole. Iteration raises OSError if the file is unreadable, InputChanged if it has changed, or
    BadInput if it is corrupt.
    """

    def __init__(self, split: FileSplit, splittable: bool) -> None:
        records = split.compression == "records"
        whole = split.compression in DECOMPRESSORS or not (splittable or records)
        if whole and (split.offset, split.length) != (0, split.size):
            raise ValueError(
                f"{printable(split.path)} must be read whole (bytes 0 to {split.size}), but the "
                f"split covers bytes {split.offset} to {split.offset + split.length}."
            )
        self.start = 0
        """The file offset at which the stream starts, set when the first chunk is read. For
        compressed files, it refers to the decompressed data.
        """
        self.path = split.path
        self.read = 0
        """Number of bytes read from the stream."""
        self._pieces = self._read(split, splittable)

    def place(self, offset: int) -> tuple[str, int]:
        """Convert an offset within the split to (file path, offset within that file)."""
        return self.path, self.start + offset

    def __next__(self) -> bytes:
        piece = next(self._pieces)
        self.read += len(piece)
        return piece

    def close(self) -> None:
        self._pieces.close()

    def _read(self, split: FileSplit, splittable: bool) -> Generator[bytes, None, None]:
        if split.compression in DECOMPRESSORS:
            with open_split(split) as content:
                while piece := content.read(PIECE_BYTES):
                    yield piece
            return
        with storage.open_file(split.path) as file:
            require_unchanged(split, file)
            yield from self._ranged(split, splittable, file)
            require_unchanged(split, file)

    def _ranged(
        self, split: FileSplit, splittable: bool, file: BinaryIO
    ) -> Generator[bytes, None, None]:
        def read_at(offset: int, length: int) -> bytes:
            file.seek(offset)
            data = file.read(length)
            if len(data) < min(length, split.size - offset):
                raise InputChanged(split.path, f"{split.size} bytes", f"only {offset + len(data)}")
            return data

        end = split.offset + split.length
        position, stops = split.offset, iter([end])
        if splittable:
            for position in find_boundary(read_at, split.size, split.offset):
                if position >= end:
                    return  # no word starts in this split
            stops = find_boundary(read_at, split.size, end)
        if split.compression == "mark":
            position = max(position, len(encodings.MARK))
        self.start = position
        if split.compression == "records":
            header = record_batches.header(split.path, read_at)
            self.start -= len(header)
            yield header
        for stop in stops:
            while position < stop:
                piece = read_at(position, min(PIECE_BYTES, stop - position))
                position += len(piece)
                yield piece


@contextmanager
def open_split(split: FileSplit) -> Iterator[BufferedReader]:
    """Open a split's file, decompressing it if needed. Raises the same errors as SplitReader."""
    with storage.open_file(split.path) as file:
        require_unchanged(split, file)
        try:
            if split.compression in DECOMPRESSORS:
                yield decompressed(file, split.compression)
            else:
                yield cast(BufferedReader, storage.buffered(file))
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
        version = "version {}" if storage.is_url(planned.path) else "mtime {} ns"
        raise InputChanged(
            planned.path,
            f"{planned.size} bytes ({version.format(planned.mtime_ns)})",
            f"{actual.size} bytes ({version.format(actual.version)})",
        )
