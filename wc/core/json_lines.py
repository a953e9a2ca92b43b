"""Files of JSON arrays, one a line, to which a program appends.

A program that died may have left half a line. Readers skip it, and the next line begins anew.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any


def read(path: Path) -> Iterator[list[Any]]:
    """Yield the rows of a file; none if it does not exist."""
    with suppress(FileNotFoundError), path.open("rb") as lines:
        for line in lines:
            with suppress(ValueError):
                yield json.loads(line)


def append(path: Path, rows: Iterable[Sequence[Any]], *, durable: bool = True) -> None:
    """Append rows; if ``durable``, they survive a power cut."""
    with path.open("ab+") as file:
        if end := file.tell():
            file.seek(end - 1)
            if file.read(1) != b"\n":
                file.write(b"\n")
        file.writelines(json.dumps(row).encode() + b"\n" for row in rows)
        file.flush()
        if durable:
            os.fdatasync(file.fileno())
