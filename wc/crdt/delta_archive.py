"""An on-disk archive that keeps each split's counts (its delta) after compaction.

Hosts archive each delta before the replicas delete it. A split can then be retracted later
without rereading the input. The archive is also used to repair a replica that cannot accept the
compacted counts. Each job has its own SQLite database, which provides durable transactions, indexed
lookups and crash recovery.

A delta's own checksum does not say which split it belongs to, so one flipped bit in a sequence
number could make a retraction subtract the wrong counts. Each row therefore has a checksum too.
"""

from __future__ import annotations

import logging
import os
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import xxhash

from faultline_common.files import atomic_file
from wc.counts.compressed import expand, is_damaged
from wc.crdt.batching import batches, slices

log = logging.getLogger(__name__)

NAME = "archive.sqlite"
#: How many seconds to wait for another process to finish writing.
BUSY_SECONDS = 30.0
#: Deltas per query, to limit memory. SQLite itself allows more variables.
BATCH_ROWS = 500
#: The page size for new archives. SQLite makes one system call per page written.
PAGE_BYTES = 16384

_TABLES = (
    "CREATE TABLE dots (origin TEXT, seq INTEGER, delta BLOB, PRIMARY KEY (origin, seq))",
    "CREATE TABLE sums (dot INTEGER PRIMARY KEY, sum BLOB)",
)
#: The SQLite errors that say nothing about the contents of the file.
_NOT_DAMAGE = (
    *(sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_NOMEM),
    *(sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN),
)

#: An origin, a sequence number and a delta as it is stored.
Row = tuple[str, int, bytes]


class _Damaged(Exception):
    """SQLite cannot make sense of the file."""


class Archive:
    """One counter's archive, which is a file in ``folder``.

    Methods raise sqlite3.Error if the database is busy or the disk fails, and OSError if the
    directory is missing. Damaged deltas are treated as missing.
    """

    def __init__(self, folder: Path) -> None:
        self.path = folder / NAME

    def add(self, origin: str, deltas: Iterable[tuple[int, bytes]]) -> None:
        """Write deltas to disk without re-encoding them. Corrupt deltas are skipped."""
        if not self.path.parent.is_dir():
            raise FileNotFoundError(f"The directory {self.path.parent} does not exist.")

        rows = [(origin, seq, delta) for seq, delta in deltas if not is_damaged(delta)]
        try:
            with _detecting_damage():
                _insert(self.path, rows)
        except _Damaged:
            self._rebuild()
            _insert(self.path, rows)

    def get(self, origin: str, seqs: Sequence[int]) -> dict[int, bytes]:
        """Look up archived deltas and return them keyed by sequence number."""
        pairs = zip(seqs, self.stored_deltas(origin, seqs), strict=True)
        return {seq: expand(stored) for seq, stored in pairs if stored is not None}

    def stored_deltas(self, origin: str, seqs: Sequence[int]) -> list[bytes | None]:
        """Return each split's delta as it is stored, or None if there is no intact one."""
        deltas: dict[tuple[str, int], bytes] = {}
        if seqs and self.path.exists():
            with closing(_open_to_read(self.path)) as db:
                for batch in slices(seqs, BATCH_ROWS):
                    marks = ",".join("?" * len(batch))
                    rows = _select(db, f"WHERE origin = ? AND seq IN ({marks})", (origin, *batch))
                    deltas |= {(name, seq): stored for name, seq, stored in rows}
        return [deltas.get((origin, seq)) for seq in seqs]

    def seqs(self, origin: str) -> list[int]:
        """List the archived splits without reading their deltas, some of which may be damaged."""
        if not self.path.exists():
            return []
        with suppress(_Damaged), _detecting_damage(), closing(_open_to_read(self.path)) as db:
            rows = db.execute("SELECT seq FROM dots WHERE origin = ?", [origin])
            return [seq for (seq,) in rows]
        return []

    def intact_seqs(self, origin: str) -> list[int]:
        """List the splits whose deltas are intact. This reads all of the origin's deltas."""
        seqs = self.seqs(origin)
        delta_batches = batches(seqs, partial(self.stored_deltas, origin))
        return [seq for deltas in delta_batches for seq, _ in deltas]

    def ctime_ns(self) -> int:
        """Return when the file last changed, or 0 if it does not exist."""
        try:
            return self.path.stat().st_ctime_ns
        except FileNotFoundError:
            return 0

    def rebuild_if_damaged(self) -> None:
        """Check the structure of the whole database, and rebuild it if SQLite finds a problem."""
        with (
            suppress(_Damaged),
            _detecting_damage(),
            closing(sqlite3.connect(self.path, timeout=BUSY_SECONDS)) as db,
        ):
            tables = db.execute("SELECT sql FROM sqlite_master WHERE type = 'table'").fetchall()
            has_known_tables = all(sql in _TABLES for (sql,) in tables)
            if has_known_tables and db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]:
                return
        self._rebuild()

    def _rebuild(self) -> None:
        """Copy the intact deltas to a new file. The old one becomes archive.sqlite.damaged."""
        rebuilt = Path(f"{self.path}.part")
        damaged = Path(f"{self.path}.damaged")
        rebuilt.unlink(missing_ok=True)
        with closing(_open_to_read(self.path)) as db:
            _insert(rebuilt, _salvage(db))

        damaged.unlink(missing_ok=True)
        damaged.hardlink_to(self.path)
        atomic_file.rename(rebuilt, self.path)
        log.error("%s was damaged, and has been rebuilt from its intact splits", self.path)


@contextmanager
def _detecting_damage() -> Iterator[None]:
    """Turn the errors that a damaged file causes into _Damaged."""
    try:
        yield
    except (sqlite3.DatabaseError, UnicodeDecodeError) as error:  # messages may quote bad bytes
        primary_code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if primary_code in _NOT_DAMAGE:
            raise
        raise _Damaged from error


def begin_writing(db: sqlite3.Connection) -> None:
    """Begin a durable transaction, and create the tables if necessary."""
    # With FULL, a power cut may bring the journal back, which undoes the last transaction.
    db.execute("PRAGMA synchronous = EXTRA")
    db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
    db.execute("BEGIN IMMEDIATE")
    for create in _TABLES:
        db.execute(create.replace("TABLE", "TABLE IF NOT EXISTS"))


def _insert(path: Path, rows: Iterable[Row]) -> None:
    with closing(sqlite3.connect(path, timeout=BUSY_SECONDS)) as db, db:
        begin_writing(db)
        for row in rows:
            query = "INSERT OR REPLACE INTO dots (origin, seq, delta) VALUES (?, ?, ?)"
            rowid = db.execute(query, row).lastrowid
            db.execute(
                "INSERT OR REPLACE INTO sums (dot, sum) VALUES (?, ?)", (rowid, row_sum(*row))
            )

    # The data will not be read soon, so free the page cache for the next batch.
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _open_to_read(path: Path) -> sqlite3.Connection:
    db = sqlite3.connect(path, timeout=BUSY_SECONDS)
    db.execute("PRAGMA writable_schema = ON")  # otherwise, SQLite rejects all of a truncated file
    return db


def _select(db: sqlite3.Connection, clause: str, values: Sequence[str | int] = ()) -> Iterator[Row]:
    """Yield the intact rows that an SQL clause selects, until SQLite runs into damage."""
    with suppress(_Damaged), _detecting_damage():
        sum_column = "(SELECT sum FROM sums WHERE dot = dots.rowid)"
        query = f"SELECT origin, seq, delta, {sum_column} FROM dots {clause}"  # noqa: S608 - no user input
        for origin, seq, stored, written_sum in db.execute(query, values):
            if isinstance(stored, bytes) and written_sum == row_sum(origin, seq, stored):
                yield origin, seq, stored


def _salvage(db: sqlite3.Connection) -> Iterator[Row]:
    """Yield every intact row that can still be found in a damaged database."""
    # A scan stops at the first damaged page, so look for the rows in several ways.
    queries = (
        "SELECT dot FROM sums",
        "SELECT rowid FROM dots ORDER BY rowid",
        "SELECT rowid FROM dots ORDER BY rowid DESC",
    )
    rowids = set()
    for query in queries:
        with suppress(_Damaged), _detecting_damage():
            for (rowid,) in db.execute(query):
                rowids.add(rowid)

    for rowid in sorted(rowids):
        yield from _select(db, "WHERE rowid = ?", [rowid])


def row_sum(origin: str, seq: int, stored: bytes) -> bytes:
    hashed = xxhash.xxh3_64(f"{origin}/{seq}:".encode())
    hashed.update(stored)
    return hashed.digest()
