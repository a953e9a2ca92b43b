"""Count words with faultline's C extension in a process pool, as an upper bound on speed.

Each process claims files one at a time, counts them into a single table, and sends that table to
the parent to be merged. There is no Redis, durability or crash recovery, and files are never split.
"""

from __future__ import annotations

import multiprocessing
import sys
from collections.abc import Iterator
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

from answer import TOP, Answer, answer, main

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from wc.counts import c_kernel

PIECE_BYTES = 1 << 16


shared: Synchronized[int]


def pieces(paths: list[str], next_file: Synchronized[int]) -> Iterator[bytes]:
    """Claim files one at a time and yield their contents, adding a newline after each file."""
    while True:
        with next_file.get_lock():
            number = next_file.value
            next_file.value += 1
        if number >= len(paths):
            return
        with open(paths[number], "rb", buffering=0) as file:
            while piece := file.read(PIECE_BYTES):
                yield piece
        yield b"\n"


def share(next_file: Synchronized[int]) -> None:
    """Initialize a pool process with the shared index of the next unclaimed file."""
    global shared  # noqa: PLW0603
    shared = next_file


def count_files(paths: list[str]) -> bytes:
    return c_kernel.count(pieces(paths, shared), "whitespace")


def count(paths: list[str], workers: int) -> Answer:
    tally = c_kernel.Tally()
    next_file = multiprocessing.Value("l", 0)
    with multiprocessing.Pool(workers, share, (next_file,)) as pool:
        for packed in pool.imap_unordered(count_files, [paths] * workers):
            tally.add(packed)
    return answer(len(tally), tally.total, tally.top(TOP))


if __name__ == "__main__":
    main(count)
