"""Read, write and merge runs, which are sorted sequences of (key, value) pairs.

Runs store map output and data that was spilled to disk. A file contains one part per reduce task,
followed by the offsets of those parts. Parts are made up of checksummed blocks, so corruption is
detected before any bad data is used.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, islice, pairwise
from pathlib import Path
from typing import BinaryIO

import msgspec

#: An encoded (key, value) pair.
Pair = tuple[bytes, bytes]
#: A sorted run, as an iterator over blocks of pairs.
Blocks = Iterator[list[Pair]]

#: The header before each block and the offset list, containing a size in bytes and a checksum.
HEAD = struct.Struct(">II")
#: The file trailer, containing the size in bytes of the offset list and its header.
TAIL = struct.Struct(">I")
#: The target block size in bytes, and the maximum number of pairs per block. The second limit is
#: needed because even a small pair takes 150 bytes in memory.
BLOCK_BYTES, BLOCK_PAIRS = 64 << 10, 1000
#: The maximum number of runs to merge at once. Each run needs an open file and a block in memory.
MAX_RUNS = 200
#: What reading a missing or corrupt file can raise.
READ_ERRORS = (OSError, ValueError, struct.error)
_pairs = msgspec.msgpack.Decoder(list[Pair])
_offsets = msgspec.msgpack.Decoder(list[int])


class DamagedRun(BaseException):
    """An intermediate file is missing or corrupt.

    This derives from BaseException so that an app cannot swallow it with `except Exception` while
    iterating over its values.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        super().__init__(path)

    def __str__(self) -> str:
        return f"{self.path} is missing or corrupt."


def write(file: BinaryIO, parts: Iterable[Iterable[Pair]]) -> list[int]:
    """Write each reduce task's sorted pairs to ``file`` as a separate part.

    Returns the size of each part in bytes. Raises OSError if the write fails.
    """
    offsets = [0]
    for part in parts:
        size, pairs, number = offsets[-1], iter(part), 16
        while block := list(islice(pairs, number)):
            written = _write(file, msgspec.msgpack.encode(block))
            size += written
            number = max(1, min(2 * number, number * BLOCK_BYTES // written, BLOCK_PAIRS))
        offsets.append(size)
    _write_offsets(file, offsets)
    return [end - begin for begin, end in pairwise(offsets)]


def write_parts(file: BinaryIO, parts: Sequence[bytes]) -> None:
    """Write parts that have their own format and checksums. Raises OSError if the write fails."""
    file.writelines(parts)
    _write_offsets(file, list(accumulate(map(len, parts), initial=0)))


def _write_offsets(file: BinaryIO, offsets: list[int]) -> None:
    file.write(TAIL.pack(_write(file, msgspec.msgpack.encode(offsets))))


def _write(file: BinaryIO, content: bytes) -> int:
    file.write(HEAD.pack(len(content), zlib.crc32(content)))
    file.write(content)
    return HEAD.size + len(content)


def read(path: Path, part: int) -> Blocks:
    """Yield the blocks of (key, value) pairs stored in one part of a file.

    Raises DamagedRun if the file is missing or corrupt.
    """
    try:
        with path.open("rb") as file:
            end = _seek(file, part)
            while file.tell() < end:
                yield _pairs.decode(_read(file))
    except READ_ERRORS as error:
        raise DamagedRun(path) from error


def read_part(path: Path, part: int) -> bytes:
    """Return one of the parts from `write_parts`. May raise any of READ_ERRORS."""
    with path.open("rb") as file:
        end = _seek(file, part)
        return file.read(end - file.tell())


def copy_part(source: BinaryIO, target: BinaryIO, part: int) -> None:
    """Write a file that contains only one part of ``source``. May raise any of READ_ERRORS."""
    end = _seek(source, part)
    size = end - source.tell()
    while content := source.read(min(end - source.tell(), 8 << 20)):
        target.write(content)
    _write_offsets(target, [0] * (part + 1) + [size])


def _seek(file: BinaryIO, part: int) -> int:
    """Move to the start of a part, and return the offset at which it ends."""
    file.seek(-TAIL.size, 2)
    file.seek(-TAIL.size - TAIL.unpack(file.read())[0], 2)
    begin, end = _offsets.decode(_read(file))[part : part + 2]
    file.seek(begin)
    return end


def is_intact(path: Path, parts: int) -> bool:
    """Return whether the file exists and all its checksums are valid."""
    try:
        return all(block for part in range(parts) for block in read(path, part))
    except DamagedRun:
        return False


def _read(file: BinaryIO) -> bytes:
    size, checksum = HEAD.unpack(file.read(HEAD.size))
    content = file.read(size)
    if zlib.crc32(content) != checksum:
        raise ValueError("The block's checksum does not match.")
    return content


def merge(runs: Sequence[Blocks], folder: Path) -> Iterator[Pair]:
    """Merge sorted runs of (key, value) pairs.

    If there are too many runs to merge in one pass, temporary files are written to ``folder``.
    Raises DamagedRun if a file is missing or corrupt.
    """
    for number in range(len(runs)):
        if len(runs) <= MAX_RUNS:
            break
        path = folder / f"merged-{number}"
        with path.open("wb") as file:
            write(file, [chain.from_iterable(_merge(runs[:MAX_RUNS]))])
        runs = [*runs[MAX_RUNS:], read(path, 0)]
    return chain.from_iterable(_merge(runs))


def _merge(runs: Iterable[Blocks]) -> Blocks:
    """Merge sorted runs a block at a time. This is four times as fast as heapq.merge.

    Each round compares the last pair in each run's current block and uses the smallest as a cutoff.
    It then sorts and yields all pairs up to that cutoff.
    """
    heads = [(block, run) for run in runs if (block := next(run, []))]
    while heads:
        end = min(block[-1] for block, _ in heads)
        ready: list[Pair] = []
        rest = []
        for block, run in heads:
            cut = bisect_right(block, end)
            ready += block[:cut]
            if left := block[cut:] or next(run, []):
                rest.append((left, run))
        ready.sort()
        yield ready
        heads = rest
