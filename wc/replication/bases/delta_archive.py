"""The archive: deltas that were folded into a base, on a host's disk.

Drivers write each delta here before the replicas remove it. A later retraction, or the repair of a
replica that cannot take a base, then works without the input files. Each job has one SQLite
database: durable after each transaction, indexed by dot, and consistent after a crash.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path

from wc.counts.compressed import expand, is_damaged

NAME = "archive.sqlite"
#: Seconds to wait while another process writes.
BUSY_SECONDS = 30.0
#: Deltas per query, to limit memory. SQLite itself allows more variables.
BATCH_ROWS = 500
#: Size of the pages of a new archive. SQLite writes each with a call of its own.
PAGE_BYTES = 16384


class Archive:
    """One job's archive. Its methods raise sqlite3.Error, and OSError for a missing folder."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME

    def add(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> None:
        """Store these deltas durably, in the form that they have, without damaged ones."""
        if not self._path.parent.is_dir():
            raise FileNotFoundError(f"The job directory {self._path.parent} does not exist.")
        with closing(sqlite3.connect(self._path, timeout=BUSY_SECONDS)) as db, db:
            # With FULL, a power cut may bring the journal back, which undoes the last transaction.
            db.execute("PRAGMA synchronous = EXTRA")
            db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
            db.execute(
                "CREATE TABLE IF NOT EXISTS dots"
                " (origin TEXT, seq INTEGER, delta BLOB, PRIMARY KEY (origin, seq))"
            )
            rows = ((origin, seq, delta) for seq, delta in deltas if not is_damaged(delta))
            db.executemany("INSERT OR REPLACE INTO dots VALUES (?, ?, ?)", rows)
        # Nobody reads it soon, so the next batch may use the same pages of the cache.
        with self._path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def get(self, origin: str, seqs: Sequence[int]) -> dict[int, bytes]:
        """Return the archived deltas of these dots, by seq."""
        if not self._path.exists():
            return {}
        deltas: dict[int, bytes] = {}
        with closing(sqlite3.connect(self._path, timeout=BUSY_SECONDS)) as db:
            if not db.execute("SELECT 1 FROM sqlite_master").fetchone():
                return {}  # the first ``add`` met a power cut or a full disk
            for start in range(0, len(seqs), BATCH_ROWS):
                batch = seqs[start : start + BATCH_ROWS]
                marks = ",".join("?" * len(batch))
                query = f"SELECT seq, delta FROM dots WHERE origin = ? AND seq IN ({marks})"  # noqa: S608 - question marks only
                deltas |= {seq: expand(row) for seq, row in db.execute(query, (origin, *batch))}
        return deltas
