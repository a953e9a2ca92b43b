"""Read and write state files, which are SQLite databases with one table per record type.

The reader treats the file as untrusted. It requires an exact schema match and reads one row at a
time. The ``sums`` table stores a row count and checksum for every other table. These are verified
before any rows are yielded, so a corrupt or truncated file is rejected outright (docs/formats.md).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from itertools import zip_longest
from pathlib import Path
from typing import Any

import xxhash

from wc.core.redis_limits import LARGEST_VALUE

#: The application ID and format version stored in the database header.
APPLICATION, FORMAT = int.from_bytes(b"FLST", "big"), 2
#: The maximum row size in bytes, which allows for one large value and a few small ones.
MAX_ROW_BYTES = LARGEST_VALUE + (64 << 20)
#: The offset and magic bytes that identify a tar archive, as used by format 1.
TAR_AT, TAR = 257, b"ustar"

#: The columns of each table, as in CREATE TABLE.
Tables = Mapping[str, str]
Row = tuple[Any, ...]


class StateError(ValueError):
    """A state file is corrupt, unsupported or otherwise unusable. The message explains why."""


class Writer:
    """Writes a new state file. The file is not valid until ``finish`` has been called.

    Methods raise sqlite3.Error on failure.
    """

    def __init__(self, path: Path, tables: Tables) -> None:
        self._sums = {table: _Sum() for table in tables}
        self._db = sqlite3.connect(path, isolation_level=None)
        # No journal is needed, because the caller deletes the file on error.
        for setting in ("journal_mode = OFF", "synchronous = OFF"):
            self._db.execute(f"PRAGMA {setting}")
        self._db.execute(f"PRAGMA application_id = {APPLICATION}")
        self._db.execute(f"PRAGMA user_version = {FORMAT}")
        self._db.execute("BEGIN")
        for create in _schema(tables):
            self._db.execute(create)

    def add(self, table: str, row: Row) -> None:
        marks = ",".join("?" * len(row))
        self._db.execute(f"INSERT INTO {table} VALUES ({marks})", row)  # noqa: S608 - our tables
        self._sums[table].add(row)

    def finish(self) -> None:
        sums = ((table, *total.facts()) for table, total in self._sums.items())
        self._db.executemany("INSERT INTO sums VALUES (?, ?, ?)", sums)
        self._db.execute("COMMIT")

    def close(self) -> None:
        self._db.close()


def rows(path: Path, tables: Tables) -> Iterator[tuple[str, Row]]:
    """Yield (table, row) pairs for each of ``tables``, with rows in insertion order.

    Raises StateError before yielding anything if the file is corrupt, or OSError if it cannot be
    read.
    """
    with path.open("rb") as file:
        if file.read(TAR_AT + len(TAR)).endswith(TAR):
            raise StateError(_other_format("1 (tar)"))
    uri = f"{path.absolute().as_uri()}?mode=ro&immutable=1"
    try:
        with closing(sqlite3.connect(uri, uri=True)) as db:
            _validate(db, tables)
            for table in tables:
                for row in _select(db, table):
                    yield table, row
    except sqlite3.Error as error:
        raise damaged(f"SQLite cannot read it: {error}") from None


def damaged(reason: str) -> StateError:
    return StateError(
        f"The state file is corrupt. {reason.rstrip('.')}. Use another copy, or export it again."
    )


def _validate(db: sqlite3.Connection, tables: Tables) -> None:
    # SQLite recommends these settings for untrusted files.
    db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_ROW_BYTES)
    for setting in ("trusted_schema = OFF", "cell_size_check = ON"):
        db.execute(f"PRAGMA {setting}")
    try:
        (application,) = db.execute("PRAGMA application_id").fetchone()
    except sqlite3.DatabaseError as error:
        raise StateError(f"This is not a state file: {error}") from None
    if application != APPLICATION:
        raise StateError(
            "This is not a state file. Create one with `scripts/merge_counters --export`."
        )
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version != FORMAT:
        raise StateError(_other_format(version))
    for (finding,) in db.execute("PRAGMA integrity_check(1)"):
        if finding != "ok":
            raise damaged(f"SQLite's integrity check failed: {finding}")
    schema = [sql for (sql,) in db.execute("SELECT sql FROM sqlite_schema ORDER BY rowid")]
    if schema != _schema(tables):
        raise damaged("The tables in the file do not match the expected schema.")
    totals = ((table, *_Sum(_select(db, table)).facts()) for table in tables)
    for written, actual in zip_longest(_select(db, "sums"), totals):
        if written != actual:
            raise damaged(
                "A table failed verification. Its name, row count and checksum "
                f"should be {written}, but are {actual}."
            )


def _schema(tables: Tables) -> list[str]:
    all_tables = {**tables, "sums": "name TEXT, count INTEGER, sum TEXT"}
    return [f"CREATE TABLE {table} ({columns}) STRICT" for table, columns in all_tables.items()]


def _select(db: sqlite3.Connection, table: str) -> Iterable[Row]:
    return db.execute(f"SELECT * FROM {table} ORDER BY rowid")  # noqa: S608 - our tables


def _other_format(version: object) -> str:
    return (
        f"The state file uses format {version}, but this version of faultline only reads format "
        f"{FORMAT}. Merge it using the version that wrote it, or export it again."
    )


class _Sum:
    """A running row count and XXH3-128 checksum for one table."""

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self._count = 0
        self._hash = xxhash.xxh3_128()
        for row in rows:
            self.add(row)

    def add(self, row: Row) -> None:
        self._count += 1
        for value in row:
            data = value if isinstance(value, bytes) else str(value).encode()
            self._hash.update(b"%d:" % len(data))
            self._hash.update(data)

    def facts(self) -> list[Any]:
        return [self._count, self._hash.hexdigest()]
