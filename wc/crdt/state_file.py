"""Read and write state files, which are SQLite databases with one table per record type.

A record corresponds to a table row. This module only knows the format: state_export.py decides what
to write, and file_replica.py makes the records available to read repair.

The reader treats the file as untrusted. It requires an exact schema match and reads one row at a
time. The ``sums`` table stores a row count and checksum for every other table. These are verified
before any rows are yielded, so a corrupt or truncated file is rejected outright. The format is
described in docs/reference/formats.md.

A saved result (wc/transfer/saved_result.py) is a state file with one more table.
"""

from __future__ import annotations

import json
import re
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

import xxhash

from wc.counts import compressed
from wc.counts.tally import new_tally
from wc.crdt.batching import LARGEST_VALUE

#: The application ID in the database header of an export.
APPLICATION = int.from_bytes(b"FLST", "big")
#: The application ID of a saved result.
SAVED = int.from_bytes(b"FLSR", "big")
#: The format version in the database header.
FORMAT = 2
#: The maximum row size in bytes, which allows for one large value and a few small ones.
MAX_ROW_BYTES = LARGEST_VALUE + (64 << 20)
#: SQLite makes one system call per page written.
PAGE_BYTES = 16384
#: Maximum number of bits in a Redis bitmap.
MAX_DOTS = 2**32 - 1

Row = tuple[str | int | bytes, ...]


class StateError(ValueError):
    """A state file is corrupt, unsupported or otherwise unusable. The message explains why."""


class CorruptFile(StateError):
    """A state file is corrupt."""


class JobRecord(NamedTuple):
    """A job and its specification, as JSON."""

    job: str
    spec: str


class Seal(NamedTuple):
    """Records how many splits an origin's manifest contains and how many of them are retracted."""

    job: str
    origin: str
    total: int
    revision: int
    retracted: int


class ManifestCopy(NamedTuple):
    """A compressed copy of an origin's manifest."""

    job: str
    origin: str
    packed: bytes


class Base(NamedTuple):
    """An origin's base. The fields are described in `CounterStore.rebase`."""

    job: str
    origin: str
    through: int
    excluded: bytes
    digest: str
    packed: bytes


class Delta(NamedTuple):
    """The counts of a dot in P."""

    job: str
    origin: str
    seq: int
    packed: bytes


class Negative(NamedTuple):
    """The counts of a dot that is in both P and N."""

    job: str
    origin: str
    seq: int
    packed: bytes


class RetractedDots(NamedTuple):
    """A bitmap of an origin's retracted splits."""

    job: str
    origin: str
    retracted: bytes


class DeadSplit(NamedTuple):
    """A permanently failed split and its JSON-encoded error."""

    job: str
    origin: str
    seq: int
    error: str


class Extra(NamedTuple):
    """A named part of a saved result, other than its splits."""

    job: str
    name: str
    value: bytes


Record = (
    JobRecord | Seal | ManifestCopy | Base | Delta | Negative | RetractedDots | DeadSplit | Extra
)


class Location(NamedTuple):
    """Where a record is in its file."""

    table: str
    rowid: int


_KEY = "job TEXT, origin TEXT"
#: The columns of each table, in the order in which the tables are read.
TABLES = {
    "jobs": "job TEXT, spec TEXT",
    "seals": f"{_KEY}, total INTEGER, revision INTEGER, retracted INTEGER",
    "manifests": f"{_KEY}, packed BLOB",
    "negatives": f"{_KEY}, seq INTEGER, delta BLOB",
    "bases": f"{_KEY}, through INTEGER, excluded BLOB, digest TEXT, packed BLOB",
    "deltas": f"{_KEY}, seq INTEGER, delta BLOB",
    "marks": f"{_KEY}, retracted BLOB",
    "dead": f"{_KEY}, seq INTEGER, error TEXT",
}
#: The tables of each kind of file, by application ID.
_TABLES_OF = {APPLICATION: TABLES, SAVED: TABLES | {"extras": "job TEXT, name TEXT, value BLOB"}}
_KINDS: dict[str, type[Record]] = {
    "jobs": JobRecord,
    "seals": Seal,
    "manifests": ManifestCopy,
    "negatives": Negative,
    "bases": Base,
    "deltas": Delta,
    "marks": RetractedDots,
    "dead": DeadSplit,
    "extras": Extra,
}
_TABLE_OF = {kind: table for table, kind in _KINDS.items()}


def _schema(tables: dict[str, str]) -> list[str]:
    with_sums = tables | {"sums": "name TEXT, count INTEGER, sum TEXT"}
    return [f"CREATE TABLE {table} ({columns}) STRICT" for table, columns in with_sums.items()]


class Writer:
    """Writes a new state file. The file is not valid until ``finish`` has been called.

    Methods raise sqlite3.Error on failure.
    """

    def __init__(self, path: Path, application: int = APPLICATION) -> None:
        self._allows_compression = application == SAVED
        self._sums = {table: _Sum() for table in _TABLES_OF[application]}
        self._db = sqlite3.connect(path, isolation_level=None)
        # No journal is needed, because the caller deletes the file on error.
        for setting in ("journal_mode = OFF", "synchronous = OFF", f"page_size = {PAGE_BYTES}"):
            self._db.execute(f"PRAGMA {setting}")
        self._db.execute(f"PRAGMA application_id = {application}")
        self._db.execute(f"PRAGMA user_version = {FORMAT}")
        self._db.execute("BEGIN")
        for create in _schema(_TABLES_OF[application]):
            self._db.execute(create)

    def write(self, record: Record) -> None:
        """Write a record to its table."""
        if isinstance(record, Delta) and not self._allows_compression:
            record = record._replace(packed=compressed.expand(record.packed))
        table = _TABLE_OF[type(record)]
        marks = ",".join("?" * len(record))
        self._db.execute(f"INSERT INTO {table} VALUES ({marks})", record)  # noqa: S608 - our tables
        self._sums[table].add(record)

    def finish(self) -> None:
        sums = [total.row(table) for table, total in self._sums.items()]
        self._db.executemany("INSERT INTO sums VALUES (?, ?, ?)", sums)
        self._db.execute("COMMIT")

    def close(self) -> None:
        self._db.close()


class Reader:
    """Reads a state file, whose structure and checksums are verified when it is opened.

    Raises StateError if the file is corrupt or unsupported, and OSError if it cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        path.open("rb").close()  # SQLite's error would make a missing file look corrupt
        with _reading():
            self._db = open_database(path)
            try:
                self._tables = _validate(self._db)
            except BaseException:
                self.close()
                raise

    @property
    def application(self) -> int:
        """APPLICATION for a backup, or SAVED for a saved result."""
        return SAVED if "extras" in self._tables else APPLICATION

    def records(self) -> Iterator[tuple[Location, Record]]:
        """Yield the records, table by table. Raises StateError on reaching an invalid record."""
        with _reading():
            for table in self._tables:
                query = f"SELECT rowid, * FROM {table} ORDER BY rowid"  # noqa: S608 - our tables
                for rowid, *values in self._db.execute(query):
                    record = _KINDS[table](*values)
                    try:
                        _check(record)
                    except ValueError as error:
                        raise invalid_record(record, error) from None
                    yield Location(table, rowid), record

    def blob(self, location: Location) -> bytes:
        """Return the packed counts or the manifest of the record at ``location``."""
        query = f"SELECT * FROM {location.table} WHERE rowid = ?"  # noqa: S608 - our tables
        with _reading():
            row = self._db.execute(query, [location.rowid]).fetchone()
        return bytes(row[-1])  # the blob is always the last column

    def close(self) -> None:
        self._db.close()


def read_extra(path: Path, name: str) -> bytes:
    """Return one part of a saved result, or b"" if it is missing, without verifying the file.

    Raises sqlite3.Error if the file cannot be read.
    """
    with closing(open_database(path)) as db:
        row = db.execute("SELECT value FROM extras WHERE name = ?", (name,)).fetchone()
    return bytes(row[0]) if row else b""


def open_database(path: Path) -> sqlite3.Connection:
    """Open a state file for reading, without verifying it."""
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except (sqlite3.Error, UnicodeDecodeError) as error:  # SQLite's message may quote bad bytes
        raise corrupt(f"SQLite cannot read it: {error}") from None


def _check(record: Record) -> None:
    """Raise ValueError if a record is invalid."""
    # A seal's numbers can be 0. All other numbers are sequence numbers, which start at 1.
    minimum = 0 if isinstance(record, Seal) else 1
    numbers = [value for value in record if isinstance(value, int)]
    for number in numbers:
        if not minimum <= number <= MAX_DOTS:
            raise ValueError(f"Expected a number between {minimum} and {MAX_DOTS}, got {number}.")

    if isinstance(record, Delta | Negative | Base):
        new_tally().add(compressed.expand(record.packed))  # adding a delta validates it
    if isinstance(record, Base) and not re.fullmatch("[0-9a-f]{40}", record.digest):
        raise ValueError(f"The digest must be 40 hex digits, got {record.digest!r}.")
    if isinstance(record, DeadSplit) and not isinstance(json.loads(record.error), dict):
        raise ValueError("The error must be a JSON object.")


def invalid_record(record: Record, reason: Exception) -> CorruptFile:
    """Build the error for an invalid record in a file whose checksums are correct."""
    values = ", ".join(repr(value)[:60] for value in record if not isinstance(value, bytes))
    return corrupt(f"Table {_TABLE_OF[type(record)]} has an invalid row ({values}): {reason}")


def corrupt(reason: str) -> CorruptFile:
    """Build the error for a corrupt file."""
    return CorruptFile(
        f"The state file is corrupt. {reason.rstrip('.')}. Use another copy, or export it again."
    )


def _validate(db: sqlite3.Connection) -> Iterable[str]:
    """Check a file's structure and checksums, and return the names of its tables."""
    # SQLite recommends these settings for untrusted files.
    db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_ROW_BYTES)
    for setting in ("trusted_schema = OFF", "cell_size_check = ON"):
        db.execute(f"PRAGMA {setting}")

    tables = _expected_tables(db)
    _check_structure(db, tables)
    _check_sums(db, tables)
    return tables


def _expected_tables(db: sqlite3.Connection) -> dict[str, str]:
    """Identify a file by its header, and return the tables that it must have."""
    try:
        (application,) = db.execute("PRAGMA application_id").fetchone()
    except sqlite3.DatabaseError as error:
        raise StateError(f"This is not a state file: {error}") from None
    if application not in _TABLES_OF:
        raise StateError(
            "This is not a state file. Create one with `scripts/merge_counters --export`."
        )

    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version != FORMAT:
        raise StateError(
            f"The state file uses format {version}, but this version of faultline only reads "
            f"format {FORMAT}. Import it with the version that wrote it."
        )
    return _TABLES_OF[application]


def _check_structure(db: sqlite3.Connection, tables: dict[str, str]) -> None:
    for (finding,) in db.execute("PRAGMA integrity_check(1)"):
        if finding != "ok":
            raise corrupt(f"SQLite's integrity check failed: {finding}")

    schema = [sql for (sql,) in db.execute("SELECT sql FROM sqlite_schema ORDER BY rowid")]
    if schema != _schema(tables):
        raise corrupt("The tables in the file do not match the expected schema.")


def _check_sums(db: sqlite3.Connection, tables: Iterable[str]) -> None:
    actual_sums = (_Sum(_select(db, table)).row(table) for table in tables)
    for written, actual in zip_longest(_select(db, "sums"), actual_sums):
        if written != actual:
            raise corrupt(
                "A table failed verification. Its name, row count and checksum "
                f"should be {written}, but are {actual}."
            )


def _select(db: sqlite3.Connection, table: str) -> Iterable[Row]:
    return db.execute(f"SELECT * FROM {table} ORDER BY rowid")  # noqa: S608 - our tables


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

    def row(self, table: str) -> Row:
        """Return the row of the ``sums`` table that describes ``table``."""
        return table, self._count, self._hash.hexdigest()
