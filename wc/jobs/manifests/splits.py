"""Splits, the units of work. A split is a byte range in one file, or a group of small files.

Both kinds are enqueued as JSON lists. The third element is always the length in bytes, because the
Redis functions rely on that position.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import ClassVar, Literal, NamedTuple

from faultline_common.files.redaction import printable

#: "mark" is uncompressed text with a byte order mark. "records" is a batch of records from an
#: uncompressed CSV file (wc/inputs/csv_reader.py).
Compression = Literal["none", "gzip", "bzip2", "xz", "zstd", "mark", "records"]


@dataclass(frozen=True)
class FileSplit:
    """A byte range in a file, along with the file's expected size and mtime.

    For compressed files, the offset, length and size refer to the compressed data.
    """

    path: str
    offset: int
    length: int
    size: int
    mtime_ns: int
    compression: Compression
    file_count: ClassVar[int] = 1

    def to_json(self) -> str:
        values = [self.path, self.offset, self.length, self.size, self.mtime_ns, self.compression]
        return json.dumps(values)

    def describe(self) -> str:
        return f"{printable(self.path)} bytes {self.offset} to {self.offset + self.length}"


class SharedFile(NamedTuple):
    """A small, uncompressed file that is part of a shared split."""

    path: str
    size: int
    mtime_ns: int


@dataclass(frozen=True)
class SharedSplit:
    """Two or more small files that are counted together."""

    files: tuple[SharedFile, ...]

    @property
    def length(self) -> int:
        """The combined size of the files in bytes."""
        return sum(file.size for file in self.files)

    def to_json(self) -> str:
        return json.dumps([self.files, 0, self.length])

    @property
    def file_count(self) -> int:
        return len(self.files)

    def describe(self) -> str:
        others = self.file_count - 1
        first = printable(self.files[0].path)
        return f"{first} and {others} more {'file' if others == 1 else 'files'}"


Split = FileSplit | SharedSplit


def split_from_json(text: str | bytes) -> Split:
    """Parse a split that was serialized with ``to_json``."""
    values = json.loads(text)
    if isinstance(values[0], str):
        return FileSplit(*values)
    return SharedSplit(tuple(SharedFile(*file) for file in values[0]))
