"""The record types in a state file, each of which can be merged independently.

Records are ordered so that merging them never loses counts. Each one corresponds to a table row
(wc/transfer/state_file.py), except for deltas, which are read in batches. This module does not use
Redis. See docs/formats.md for the tables.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from typing import Any, NamedTuple

from wc.core.flow.delta_batches import BATCH_BYTES, BATCH_DOTS
from wc.counts import kernel
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec, SpecError
from wc.transfer import state_file
from wc.transfer.state_file import Row, StateError, damaged

#: Maximum number of bits in a Redis bitmap.
MAX_DOTS = 2**32 - 1


class JobRecord(NamedTuple):
    """A job and its specification, as JSON."""

    job: str
    spec: str


class Seal(NamedTuple):
    """Records how many splits a host's manifest contains and how many of them are retracted."""

    job: str
    origin: str
    total: int
    revision: int
    retracted: int


class ManifestCopy(NamedTuple):
    """A compressed copy of a host's manifest."""

    job: str
    origin: str
    packed: bytes

    @property
    def revision(self) -> int:
        """The manifest's revision number. Raises ManifestError if the manifest is invalid."""
        return manifest_file.unpack(self.packed).revision


class Base(NamedTuple):
    """The combined counts of a host's splits 1 to ``through``, produced by compaction.

    The splits in the ``excluded`` bitmap are left out of the counts, but ``digest`` still covers
    them.
    """

    job: str
    origin: str
    through: int
    excluded: bytes
    digest: str
    packed: bytes


class Dots(NamedTuple):
    """A batch of (split number, counts) pairs.

    ``retracted`` is True if these splits were retracted.
    """

    job: str
    origin: str
    retracted: bool
    deltas: tuple[tuple[int, bytes], ...]


class RetractedDots(NamedTuple):
    """A bitmap of a host's retracted splits."""

    job: str
    origin: str
    retracted: bytes


class DeadSplit(NamedTuple):
    """A permanently failed split and its JSON-encoded error."""

    job: str
    origin: str
    seq: int
    error: str


Record = JobRecord | Seal | ManifestCopy | Base | Dots | RetractedDots | DeadSplit

_KEY = "job TEXT, origin TEXT"
#: Tables in the order in which they are merged (docs/formats.md).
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
_KINDS: dict[str, Any] = {
    "jobs": JobRecord,
    "seals": Seal,
    "manifests": ManifestCopy,
    "bases": Base,
    "marks": RetractedDots,
    "dead": DeadSplit,
}
_TABLE_OF = {kind: table for table, kind in _KINDS.items()}


def write(writer: state_file.Writer, record: Record) -> None:
    """Write a record to its table. Raises sqlite3.Error."""
    if isinstance(record, Dots):
        table = "negatives" if record.retracted else "deltas"
        for seq, packed in record.deltas:
            writer.add(table, (record.job, record.origin, seq, packed))
    else:
        writer.add(_TABLE_OF[type(record)], record)


def read(path: Path) -> Iterator[Record]:
    """Yield the records in a state file, grouping deltas into batches of limited size.

    A corrupt file raises StateError before any record is yielded. An invalid record in an otherwise
    intact file raises StateError when it is reached. Raises OSError if the file cannot be read.
    """
    origins: dict[str, tuple[str, ...]] = {}  # keyed by job name
    rows = (_checked(table, row, origins) for table, row in state_file.rows(path, TABLES))
    for (table, job, origin), group in groupby(rows, lambda item: (item[0], *item[1][:2])):
        if table in _KINDS:
            yield from (_KINDS[table](*row) for _, row in group)
        else:
            deltas = ((seq, packed) for _, (_, _, seq, packed) in group)
            for batch in _batches(deltas):
                yield Dots(job, origin, table == "negatives", batch)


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


def _checked(table: str, row: Row, origins: dict[str, tuple[str, ...]]) -> tuple[str, Row]:
    """Validate a row and return it, or raise StateError.

    If the row describes a job, the job's hosts are recorded in ``origins``.
    """
    try:
        _check(table, row, origins)
    except SpecError as error:
        raise StateError(f"Cannot read job {row[0]} from the state file: {error}") from None
    except (ValueError, ManifestError) as error:
        values = ", ".join(repr(value)[:60] for value in row if not isinstance(value, bytes))
        raise damaged(f"Table {table} has an invalid row ({values}): {error}") from None
    return table, row


def _check(table: str, row: Row, origins: dict[str, tuple[str, ...]]) -> None:
    job, origin, *rest = row
    if table == "jobs":
        spec = JobSpec.from_json(origin)
        if spec.name != job:
            raise StateError(f"The specification belongs to another job, {spec.name}.")
        origins[job] = spec.origins
        return
    if origin not in origins.get(job, ()):
        raise StateError("The row refers to an unknown job or host.")
    minimum = 0 if table == "seals" else 1
    for number in rest:
        if isinstance(number, int) and not minimum <= number <= MAX_DOTS:
            raise StateError(f"Expected a number between {minimum} and {MAX_DOTS}, got {number}.")
    match table:
        case "manifests":
            manifest_file.unpack(rest[0])
        case "deltas" | "negatives" | "bases":
            kernel.new_tally().add(rest[-1])
        case "dead":
            json.loads(rest[-1])
    if table == "bases" and not re.fullmatch("[0-9a-f]{40}", rest[2]):
        raise StateError(f"The digest must be 40 hex digits, got {rest[2]!r}.")
