"""`python -m wc.backends.redis.start FOLDER COMMAND...`: mend Redis' files, then become Redis.

A power cut may leave zeros at the end of the append-only file: the file's size reached the disk,
its last bytes did not. Redis refuses such a file, but reads one whose last command is cut short. It
also never removes the temporary file of a save that died, which is as large as a checkpoint.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

#: Bytes that are read at once.
BLOCK_BYTES = 1 << 16


def mend(folder: Path) -> None:
    """Mend the folder of a Redis that does not run. Errors are printed: it may start anyway."""
    try:
        for path in folder.glob("appendonlydir/*.incr.aof"):
            _cut_zeros(path)
        for path in folder.glob("temp-*"):
            path.unlink(missing_ok=True)
    except OSError as error:
        print(error, flush=True)


def _cut_zeros(path: Path) -> None:
    """Remove the zeros at a file's end. No whole command has them: each ends with a newline."""
    with path.open("rb") as file:
        size = end = begin = file.seek(0, os.SEEK_END)
        while end and end == begin:
            begin = file.seek(max(0, end - BLOCK_BYTES))
            end = begin + len(file.read(end - begin).rstrip(b"\0"))
    if end < size:
        os.truncate(path, end)
        print(f"{path}: removed trailing zeros ({size - end} B)", flush=True)


if __name__ == "__main__":
    data, *command = sys.argv[1:]
    mend(Path(data))
    os.execvp(command[0], command)  # noqa: S606 - no shell
