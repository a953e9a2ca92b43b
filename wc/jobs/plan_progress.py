"""Progress of planning a job on this host, which may take a minute: a file beside the jobs.

The job has no folder yet. The process that plans it may be killed, so an old file is ignored.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from wc.core.files import atomic_file

NAME = ".planning.json"
#: Seconds between two writes; seconds after which a file is ignored.
WRITE_SECONDS, FRESH_SECONDS = 0.5, 10.0


@contextmanager
def writing(jobs: Path) -> Iterator[Callable[[int], None]]:
    """Yield a function that takes the number of files seen so far. Removes the progress file at the
    end."""
    written = time.monotonic()

    def write(files: int) -> None:
        nonlocal written
        if time.monotonic() - written >= WRITE_SECONDS:
            written = time.monotonic()
            with suppress(OSError):  # planning goes on with a full disk
                atomic_file.write(jobs / NAME, json.dumps({"files": files}), durable=False)

    try:
        yield write
    finally:
        (jobs / NAME).unlink(missing_ok=True)


def read(jobs: Path) -> int | None:
    """Return the number of files seen so far; None if no planning runs, or it has just begun."""
    try:
        if time.time() - (jobs / NAME).stat().st_mtime > FRESH_SECONDS:
            return None
        return int(json.loads((jobs / NAME).read_text())["files"])
    except (FileNotFoundError, ValueError):  # a power cut may leave the file empty
        return None
