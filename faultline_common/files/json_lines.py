"""Append-only files with one JSON value per line.

A crash or power cut can leave a partial line. Readers skip it, and the next write starts a new
line.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from faultline_common.files.atomic_file import sync


def read(path: Path, *, last_bytes: int | None = None) -> Iterator[Any]:
    """Yield the rows in a file, or only in its ``last_bytes``. A missing file has no rows."""
    with suppress(FileNotFoundError), path.open("rb") as lines:
        if last_bytes is not None and (start := os.fstat(lines.fileno()).st_size - last_bytes) > 0:
            lines.seek(start - 1)
            lines.readline()
        for line in lines:
            with suppress(ValueError):
                yield json.loads(line)


def append(path: Path, rows: Iterable[Any], *, durable: bool = True) -> None:
    """Append rows to a file, rolling back and raising OSError if the write fails.

    If ``durable`` is true, the whole file is synced so that it survives a power cut.
    """
    text = b"".join(json.dumps(row).encode() + b"\n" for row in rows)
    with path.open("ab+", buffering=0) as file:
        end = file.tell()
        if end and os.pread(file.fileno(), 1, end - 1) != b"\n":
            text = b"\n" + text
        try:
            while text:
                text = text[file.write(text) :]
            if durable:
                os.fdatasync(file.fileno())
                if not end:
                    sync(path.parent)
        except OSError:
            file.truncate(end)
            raise
