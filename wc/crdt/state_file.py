"""Read and write state files, which are SQLite databases with one table per record type.

Each record can be merged independently, and records are ordered so that merging them never loses
counts. A record corresponds to a table row, except for deltas, which are read in batches. This
module does not use Redis.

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
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from itertools import groupby, zip_longest
from pathlib import Path
from typing import Any, NamedTuple

import xxhash

from wc.counts import compressed
from wc.counts.tally import new_tally
from wc.crdt.batching import BATCH_BYTES, BATCH_DOTS, LARGEST_VALUE

#: The application ID and format version stored in the database header. Format 1 was replaced before
#: the first release, so it is only recognized in order to report it.
APPLICATION, FORMAT = int.from_bytes(b"FLST", "big"), 2
#: The application ID of a saved result.
SAVED = int.from_bytes(b"FLSR", "big")
#: The maximum row size in bytes, which allows for one large value and a few small ones.
MAX_ROW_BYTES = LARGEST_VALUE + (64 << 20)
#: SQLite makes one system call per page written.
PAGE_BYTES = 16384
#: The offset and magic bytes that identify a tar archive, as used by format 1.
TAR_AT, TAR = 257, b"ustar"
#: Maximum number of bits in a Redis bitmap.
MAX_DOTS = 2**32 - 1

Row = tuple[Any, ...]
#: Validates what only the caller understands, such as a manifest. It receives a table's name and
#: one of its rows, and raises ValueError if the row is invalid.
Check = Callable[[str, Row], None]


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


class Dots(NamedTuple):
    """A batch of (seq, delta) pairs for dots in P. If ``retracted`` is true, they are also in N."""

    job: str
    origin: str
    retracted: bool
    deltas: tuple[tuple[int, bytes], ...]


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


Record = JobRecord | Seal | ManifestCopy | Base | Dots | RetractedDots | DeadSplit | Extra

_KEY = "job TEXT, origin TEXT"
#: The columns of each table, in the order in which the tables are merged.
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
_KINDS: dict[str, Any] = {
    "jobs": JobRecord,
    "seals": Seal,
    "manifests": ManifestCopy,
    "bases": Base,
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
        if isinstance(record, Dots):
            table = "negatives" if record.retracted else "deltas"
            for seq, packed in record.deltas:
                self._add(table, (record.job, record.origin, seq, packed))
        else:
            self._add(_TABLE_OF[type(record)], record)

    def _add(self, table: str, row: Row) -> None:
        marks = ",".join("?" * len(row))
        self._db.execute(f"INSERT INTO {table} VALUES ({marks})", row)  # noqa: S608 - our tables
        self._sums[table].add(row)

    def finish(self) -> None:
        sums = ((table, *total.facts()) for table, total in self._sums.items())
        self._db.executemany("INSERT INTO sums VALUES (?, ?, ?)", sums)
        self._db.execute("COMMIT")

    def close(self) -> None:
        self._db.close()


def read(path: Path, check: Check | None = None) -> Iterator[Record]:
    """Yield the records in a state file, grouping deltas into batches of limited size.

    A corrupt file raises StateError before any record is yielded. An invalid record in an otherwise
    intact file raises StateError when it is reached. Raises OSError if the file cannot be read.
    """
    rows = (_checked(table, row, check) for table, row in _rows(path))
    for (table, job, origin), group in groupby(rows, lambda item: (item[0], *item[1][:2])):
        if table in _KINDS:
            yield from (_KINDS[table](*row) for _, row in group)
        else:
            deltas = ((seq, packed) for _, (_, _, seq, packed) in group)
            for batch in _batches(deltas):
                yield Dots(job, origin, table == "negatives", batch)


def read_extra(path: Path, name: str) -> bytes:
    """Return one part of a saved result, or b"" if it is missing, without verifying the file.

    Raises sqlite3.Error if the file cannot be read.
    """
    with closing(_open(path)) as db:
        row = db.execute("SELECT value FROM extras WHERE name = ?", (name,)).fetchone()
    return bytes(row[0]) if row else b""


def is_intact(path: Path) -> bool:
    """Return True if a file can be read and matches its checksums."""
    with suppress(StateError, OSError), closing(_rows(path)) as rows:
        return bool(next(rows, None))
    return False


def _open(path: Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&immutable=1", uri=True)


def _batches(deltas: Iterator[tuple[int, bytes]]) -> Iterator[tuple[tuple[int, bytes], ...]]:
    batch: list[tuple[int, bytes]] = []
    size = 0
    for seq, packed in deltas:
        batch.append((seq, packed))
        size += len(packed)
        if len(batch) == BATCH_DOTS or size >= BATCH_BYTES:
            yield tuple(batch)
            batch, size = [], 0
    if batch:
        yield tuple(batch)


def _checked(table: str, row: Row, check: Check | None) -> tuple[str, Row]:
    """Validate a row and return it, or raise StateError."""
    try:
        if check:
            check(table, row)
        _check(table, row[2:])
    except StateError:
        raise
    except ValueError as error:
        values = ", ".join(repr(value)[:60] for value in row if not isinstance(value, bytes))
        raise _damaged(f"Table {table} has an invalid row ({values}): {error}") from None
    return table, row


def _check(table: str, values: Row) -> None:
    minimum = 0 if table == "seals" else 1
    for number in values:
        if isinstance(number, int) and not minimum <= number <= MAX_DOTS:
            raise ValueError(f"Expected a number between {minimum} and {MAX_DOTS}, got {number}.")
    match table:
        case "deltas" | "negatives" | "bases":
            new_tally().add(compressed.expand(values[-1]))
        case "dead":
            json.loads(values[-1])
    if table == "bases" and not re.fullmatch("[0-9a-f]{40}", values[2]):
        raise ValueError(f"The digest must be 40 hex digits, got {values[2]!r}.")


def _rows(path: Path) -> Generator[tuple[str, Row], None, None]:
    """Yield (table, row) pairs for each of the tables, with rows in insertion order.

    Raises StateError before yielding anything if the file is corrupt, or OSError if it cannot be
    read.
    """
    with path.open("rb") as file:
        if file.read(TAR_AT + len(TAR)).endswith(TAR):
            raise _other_format("1 (tar)")
    try:
        with closing(_open(path)) as db:
            for table in _validate(db):
                for row in _select(db, table):
                    yield table, row
    except sqlite3.Error as error:
        raise _damaged(f"SQLite cannot read it: {error}") from None


def _damaged(reason: str) -> StateError:
    return CorruptFile(
        f"The state file is corrupt. {reason.rstrip('.')}. Use another copy, or export it again."
    )


def _validate(db: sqlite3.Connection) -> Iterable[str]:
    """Check a file's structure and checksums, and return the names of its tables."""
    # SQLite recommends these settings for untrusted files.
    db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_ROW_BYTES)
    for setting in ("trusted_schema = OFF", "cell_size_check = ON"):
        db.execute(f"PRAGMA {setting}")
    try:
        (application,) = db.execute("PRAGMA application_id").fetchone()
    except sqlite3.DatabaseError as error:
        raise StateError(f"This is not a state file: {error}") from None
    if not (tables := _TABLES_OF.get(application)):
        raise StateError(
            "This is not a state file. Create one with `scripts/merge_counters --export`."
        )
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version != FORMAT:
        raise _other_format(version)
    for (finding,) in db.execute("PRAGMA integrity_check(1)"):
        if finding != "ok":
            raise _damaged(f"SQLite's integrity check failed: {finding}")
    schema = [sql for (sql,) in db.execute("SELECT sql FROM sqlite_schema ORDER BY rowid")]
    if schema != _schema(tables):
        raise _damaged("The tables in the file do not match the expected schema.")
    totals = ((table, *_Sum(_select(db, table)).facts()) for table in tables)
    for written, actual in zip_longest(_select(db, "sums"), totals):
        if written != actual:
            raise _damaged(
                "A table failed verification. Its name, row count and checksum "
                f"should be {written}, but are {actual}."
            )
    return tables


def _select(db: sqlite3.Connection, table: str) -> Iterable[Row]:
    return db.execute(f"SELECT * FROM {table} ORDER BY rowid")  # noqa: S608 - our tables


def _other_format(version: object) -> StateError:
    return StateError(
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
