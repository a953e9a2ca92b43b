"""Count a claimed split, producing either its counts or a description of the failure.

The counts depend only on the split's bytes. Bad input would therefore fail on every worker, so it
is treated as a permanent failure. After any other failure, the split is retried when its lease
expires.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Protocol

from cgroups.common.wording import plural, sentence
from wc.backends.backend_types import Claim
from wc.core.files.redaction import printable, without_secret
from wc.core.redis_limits import LARGEST_VALUE
from wc.counts import kernel
from wc.inputs import split_reader
from wc.inputs.csv_reader import RecordReader
from wc.inputs.encodings import WrongEncoding, explain_invalid_utf8
from wc.inputs.split_reader import SharedSplitReader, SplitReader
from wc.jobs.manifests.splits import SharedSplit, Split
from wc.jobs.spec import JobSpec
from wc.text.tweets_csv import Part
from wc.text.word_limit import LONGEST_WORD

log = logging.getLogger(__name__)

LARGEST_DELTA = LARGEST_VALUE


class TaskFailed(Exception):
    """Every attempt to run a map or reduce task on this host has failed."""


class TooManyWords(ValueError):
    """A split's encoded counts exceed the maximum size of a Redis value."""


#: Errors that retrying cannot fix, such as bad, changed or missing input.
FINAL = (
    kernel.BadEncoding,
    kernel.BadRecord,
    kernel.WordTooLong,
    split_reader.InputChanged,
    split_reader.BadInput,
    WrongEncoding,
    TooManyWords,
    FileNotFoundError,
    PermissionError,
    IsADirectoryError,
    TaskFailed,
)


@dataclass(frozen=True)
class Failure:
    """Describes why a split could not be counted.

    ``final`` means that retrying will not help. ``host_specific`` means that the split might
    succeed on another host.
    """

    error: dict[str, Any]
    final: bool
    host_specific: bool


class SplitAbandoned(Exception):
    """The worker stopped counting a split because it lost the lease or cannot reach Redis."""


class Pieces(Protocol):
    """A split as a stream of byte chunks. ``path`` is the file currently being read."""

    path: str

    def __iter__(self) -> Iterator[bytes]: ...

    def place(self, offset: int, /) -> tuple[str, int]:
        """Convert an offset in the split's data to a file path and an offset in that file."""

    def close(self) -> None: ...


def count_split(
    spec: JobSpec, claim: Claim, worker: str, pieces: Pieces, count: Callable[[], bytes]
) -> bytes | Failure:
    """Count a split and return its encoded counts, or a Failure if an error occurs.

    The ``count`` callback does the counting and must read its input from ``pieces``. SplitAbandoned
    is propagated to the caller.
    """
    split = claim.split
    try:
        delta = count()
        if len(delta) > LARGEST_DELTA:
            raise TooManyWords(
                f"{split.describe()}: The counts take up {len(delta):,} bytes, which exceeds the "
                f"Redis limit of {LARGEST_DELTA:,}. Use a smaller --split-size. If the file is "
                "counted as a single split, divide it into smaller files."
            )
        return delta
    except SplitAbandoned:
        pieces.close()
        raise
    except Exception as error:  # record any error and keep the worker running
        final = isinstance(error, FINAL)
        if not final:
            log.exception("%s: %s", spec.name, split.describe())
        path, reason = _describe(error, pieces)
        if isinstance(split, SharedSplit) and not spec.tasks:
            others = plural(split.file_count - 1, "other file")
            reason = (
                f"{sentence(reason)} This file also prevents {others} in the same split from being "
                "counted. Fix it, or remove it with `fab retract`."
            )
        return Failure(
            {
                "error": reason,
                "path": without_secret(path),
                "offset": 0 if isinstance(split, SharedSplit) else split.offset,
                "length": split.length,
                "worker": worker,
                "at": time.time(),
            },
            final,
            # For example, a mount may be missing only on this host.
            spec.shared and isinstance(error, OSError | TaskFailed),
        )


def reader(spec: JobSpec, split: Split) -> Pieces:
    """Create the appropriate reader for a split."""
    if isinstance(split, SharedSplit):
        return SharedSplitReader(split, spec.encoding, spec.errors)
    if spec.reading.is_csv and split.length != split.size:
        return RecordReader(split, spec.reading)
    return SplitReader(split, spec.reading)


def csv_part(pieces: Pieces) -> Part | None:
    """Prepare to read part of a CSV file. Returns None for any other kind of split."""
    return pieces.part() if isinstance(pieces, RecordReader) else None


def _describe(error: Exception, pieces: Pieces) -> tuple[str, str]:
    """Return the path of the file that caused an error, and a message for the user."""
    if isinstance(error, kernel.BadEncoding):
        path, offset = pieces.place(error.offset)
        return path, f"{printable(path)} {explain_invalid_utf8(path, offset)}"
    if isinstance(error, kernel.WordTooLong) and isinstance(pieces, SplitReader):
        # Find an offset inside the word that was just read. Replacing invalid bytes can triple a
        # word's length, so it takes up at least LONGEST_WORD / 4 bytes in the file.
        path, offset = pieces.place(pieces.read - LONGEST_WORD // 4)
        return path, (
            f"{printable(path)} contains a word longer than {LONGEST_WORD >> 20} MiB at byte "
            f"{offset}. Check that it is a text file."
        )
    if isinstance(error, kernel.BadRecord):
        reason = pieces.explain(error) if isinstance(pieces, RecordReader) else error
        return pieces.path, f"{printable(pieces.path)}: {reason}"
    text, path = str(error), pieces.path
    name = printable(path)
    return path, text if name in text else f"{name}: {type(error).__name__}: {text}"
