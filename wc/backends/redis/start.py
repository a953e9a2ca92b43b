"""Repair Redis's data files and then exec Redis.

Usage: `python -m wc.backends.redis.start DIRECTORY COMMAND...`

A power cut can leave zeros at the end of the append-only file, because the file's new size may
reach the disk before its contents do. Redis tolerates a truncated final command but not these
zeros, so they are stripped.

Temporary files from interrupted saves are also removed. Redis never deletes them, and each can be
as large as a checkpoint.
"""

from __future__ import annotations

import os
import sys
from datetime import datetime
from pathlib import Path
from typing import BinaryIO

#: The number of bytes to read at a time.
BLOCK_BYTES = 1 << 16


def say(message: str) -> None:
    """Add a line to Redis's log. It starts with the time, which `fab logs` sorts lines by."""
    print(datetime.now().astimezone().isoformat(" ", "milliseconds"), message, flush=True)


def repair_files(folder: Path) -> None:
    """Repair the data directory of a stopped Redis server.

    Errors are printed rather than raised, because Redis may be able to start anyway.
    """
    try:
        for path in folder.glob("appendonlydir/*.incr.aof"):
            _strip_trailing_zeros(path)
        for path in folder.glob("temp-*"):
            path.unlink(missing_ok=True)
    except OSError as error:
        say(str(error))


def _strip_trailing_zeros(path: Path) -> None:
    """Strip trailing zero bytes from a Redis append-only file.

    This cannot damage a complete command, because every command ends in a newline.
    """
    with path.open("rb") as file:
        size = file.seek(0, os.SEEK_END)
        data_size = _size_without_trailing_zeros(file, size)

    if data_size < size:
        os.truncate(path, data_size)
        say(f"{path}: removed trailing zeros ({size - data_size} B)")


def _size_without_trailing_zeros(file: BinaryIO, size: int) -> int:
    """Search a file backward, a block at a time, for the end of its last nonzero byte."""
    end = size
    while end > 0:
        start = max(0, end - BLOCK_BYTES)
        file.seek(start)
        if data := file.read(end - start).rstrip(b"\0"):
            return start + len(data)
        end = start
    return 0


if __name__ == "__main__":
    data, *command = sys.argv[1:]
    repair_files(Path(data))
    os.execvp(command[0], command)  # noqa: S606 - no shell
