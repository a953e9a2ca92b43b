"""Files of JSON values, one a line, to which a program appends.

A kill or a power cut may leave half a line. Readers skip it, and the next line begins anew.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from wc.core.files.atomic_file import sync_folder


def read(path: Path) -> Iterator[Any]:
    """Yield the rows of a file; none if it does not exist."""
    with suppress(FileNotFoundError), path.open("rb") as lines:
        for line in lines:
            with suppress(ValueError):
                yield json.loads(line)


def append(path: Path, rows: Iterable[Any], *, durable: bool = True) -> None:
    """Append all rows, or raise OSError and append none, as on a full disk. If ``durable``, they
    and all earlier rows survive a power cut."""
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
                    sync_folder(path.parent)
        except OSError:
            file.truncate(end)
            raise
