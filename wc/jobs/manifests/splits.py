"""A split: a byte range of one file, or several small files whole.

It is enqueued as one of two JSON lists. Both have the split's length in bytes in third place, where
the Redis functions read it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import ClassVar, Literal, NamedTuple

from wc.core.files.printable import printable

#: "mark": uncompressed text after a byte order mark. "records": whole records of an uncompressed
#: CSV file, whose header is read before them.
Compression = Literal["none", "gzip", "bzip2", "xz", "zstd", "mark", "records"]


@dataclass(frozen=True)
class FileSplit:
    """A byte range of a file, with the size (bytes) and mtime (ns) that the manifest has for it.

    In a compressed file, offset, length and size count compressed bytes.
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
    """One of the files that share a split, read whole and not compressed."""

    path: str
    size: int
    mtime_ns: int


@dataclass(frozen=True)
class SharedSplit:
    """Two or more small files that are counted together."""

    files: tuple[SharedFile, ...]

    @property
    def length(self) -> int:
        """Size of all files together, in bytes."""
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
    """Parse a split from the JSON of ``to_json``."""
    values = json.loads(text)
    if isinstance(values[0], str):
        return FileSplit(*values)
    return SharedSplit(tuple(SharedFile(*file) for file in values[0]))
