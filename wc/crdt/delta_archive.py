"""An on-disk archive that keeps each split's counts (its delta) after compaction.

Hosts archive each delta before the replicas delete it. A split can then be retracted later
without rereading the input. The archive is also used to repair a replica that cannot accept the
compacted counts. Each job has its own SQLite database, which provides durable transactions, indexed
lookups and crash recovery.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path

from wc.counts.compressed import expand, is_damaged
from wc.crdt.batching import slices

NAME = "archive.sqlite"
#: How many seconds to wait for another process to finish writing.
BUSY_SECONDS = 30.0
#: Deltas per query, to limit memory. SQLite itself allows more variables.
BATCH_ROWS = 500
#: The page size for new archives. SQLite makes one system call per page written.
PAGE_BYTES = 16384


class Archive:
    """One counter's archive, which is a file in ``folder``.

    Methods raise sqlite3.Error on database errors, or OSError if the directory is missing.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME

    def add(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> None:
        """Write deltas to disk without re-encoding them. Corrupt deltas are skipped."""
        if not self._path.parent.is_dir():
            raise FileNotFoundError(f"The directory {self._path.parent} does not exist.")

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

        # The data will not be read soon, so free the page cache for the next batch.
        with self._path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def get(self, origin: str, seqs: Sequence[int]) -> dict[int, bytes]:
        """Look up archived deltas and return them keyed by sequence number."""
        if not seqs or not self._path.exists():
            return {}

        deltas: dict[int, bytes] = {}
        with closing(sqlite3.connect(self._path, timeout=BUSY_SECONDS)) as db:
            has_table = db.execute("SELECT 1 FROM sqlite_master").fetchone()
            if not has_table:
                return {}  # the first ``add`` was interrupted by a power cut or a full disk

            for batch in slices(seqs, BATCH_ROWS):
                marks = ",".join("?" * len(batch))
                query = f"SELECT seq, delta FROM dots WHERE origin = ? AND seq IN ({marks})"  # noqa: S608 - question marks only
                for seq, stored in db.execute(query, (origin, *batch)):
                    deltas[seq] = expand(stored)
        return deltas
