"""Runs: files of sorted pairs, for reduce tasks, or for pairs beyond the memory limit.

A file has a part for each reduce task, in blocks with checksums, and at its end a list of the
parts' offsets. So damage is noticed before the pairs are used.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, pairwise
from pathlib import Path
from typing import BinaryIO

import msgspec

#: An encoded key with an encoded value.
Pair = tuple[bytes, bytes]
#: A sorted run, a list of pairs at a time.
Blocks = Iterator[list[Pair]]

#: Header of a block and of the list of offsets: its size in bytes, and its checksum.
HEAD = struct.Struct(">II")
#: Last bytes of a file: the size of the list of offsets with its header, in bytes.
TAIL = struct.Struct(">I")
#: Approximate size of a block, in bytes, and its maximum number of pairs: a small pair takes 150
#: bytes of memory.
BLOCK_BYTES, BLOCK_PAIRS = 64 << 10, 1000
#: Maximum number of runs to merge at once: each has an open file and a block in memory.
MOST_RUNS = 200
_pairs = msgspec.msgpack.Decoder(list[Pair])
_offsets = msgspec.msgpack.Decoder(list[int])


class DamagedRun(BaseException):
    """A file is lost or damaged. Derives from BaseException, so that an app's `except Exception`
    around its loop over the values cannot swallow it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        super().__init__(path)

    def __str__(self) -> str:
        return f"{self.path} is missing or corrupt."


def write(file: BinaryIO, parts: Iterable[Iterable[Pair]]) -> list[int]:
    """Write sorted parts. Return the bytes of each. Raises OSError."""
    offsets = [0]
    for part in parts:
        size, pairs, number = offsets[-1], iter(part), 16
        while block := list(islice(pairs, number)):
            written = _write(file, msgspec.msgpack.encode(block))
            size += written
            number = max(1, min(2 * number, number * BLOCK_BYTES // written, BLOCK_PAIRS))
        offsets.append(size)
    file.write(TAIL.pack(_write(file, msgspec.msgpack.encode(offsets))))
    return [end - begin for begin, end in pairwise(offsets)]


def _write(file: BinaryIO, content: bytes) -> int:
    file.write(HEAD.pack(len(content), zlib.crc32(content)))
    file.write(content)
    return HEAD.size + len(content)


def read(path: Path, part: int) -> Blocks:
    """Yield the blocks of a part. Raises DamagedRun."""
    try:
        with path.open("rb") as file:
            file.seek(-TAIL.size, 2)
            file.seek(-TAIL.size - TAIL.unpack(file.read())[0], 2)
            begin, end = _offsets.decode(_read(file))[part : part + 2]
            file.seek(begin)
            while file.tell() < end:
                yield _pairs.decode(_read(file))
    except (OSError, ValueError, struct.error) as error:
        raise DamagedRun(path) from error


def is_whole(path: Path, parts: int) -> bool:
    """Return False if a file is lost or damaged."""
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
    """Merge sorted runs; ``folder`` is for intermediate runs. Raises DamagedRun."""
    for number in range(len(runs)):
        if len(runs) <= MOST_RUNS:
            break
        path = folder / f"merged-{number}"
        with path.open("wb") as file:
            write(file, [_merge(runs[:MOST_RUNS])])
        runs = [*runs[MOST_RUNS:], read(path, 0)]
    yield from _merge(runs)


def _merge(runs: Iterable[Blocks]) -> Iterator[Pair]:
    """Merge runs by blocks: sort all pairs up to the lowest end of a block at once. This takes a
    quarter of the time of heapq.merge."""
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
        yield from ready
        heads = rest
