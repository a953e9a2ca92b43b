"""Counting a claimed split: the result is its delta, or a failure with its reason.

A delta is a pure function of the split's bytes. So a failure caused by the bytes is final: every
worker would fail the same way. After any other failure the split is retried when its lease has
expired, by the worker that takes it over.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Protocol

from wc.backends.api import Claim
from wc.core.files.links import without_secret
from wc.core.files.printable import printable
from wc.core.messages import plural, sentence
from wc.core.redis_limits import LARGEST_VALUE
from wc.counts import kernel
from wc.inputs import split_reader
from wc.inputs.not_utf8 import explain
from wc.inputs.shared_split_reader import SharedSplitReader
from wc.inputs.split_reader import SplitReader
from wc.jobs.manifests.splits import SharedSplit, Split
from wc.jobs.spec import JobSpec
from wc.text import tokenizers
from wc.text.word_limit import LONGEST_WORD

log = logging.getLogger(__name__)

LARGEST_DELTA = LARGEST_VALUE


class TaskFailed(Exception):
    """A map or reduce task failed in all its attempts on this host."""


class TooManyWords(ValueError):
    """The delta of a split is larger than a value in Redis may be."""


#: Errors that every further attempt would raise again: bad, changed or missing input.
FINAL = (
    kernel.BadEncoding,
    kernel.BadRecord,
    kernel.WordTooLong,
    split_reader.InputChanged,
    split_reader.BadInput,
    TooManyWords,
    FileNotFoundError,
    PermissionError,
    IsADirectoryError,
    TaskFailed,
)


@dataclass(frozen=True)
class Failure:
    """The reason why a split could not be counted.

    ``final``: a retry cannot help. ``host_specific``: another host may be able to count the split.
    """

    error: dict[str, Any]
    final: bool
    host_specific: bool


class SplitAbandoned(Exception):
    """This worker stops counting the split: another has leased or settled it, or will retry."""


class Pieces(Protocol):
    """A split as a stream of bytes; ``path`` is the file that is read."""

    path: str

    def __iter__(self) -> Iterator[bytes]: ...

    def place(self, offset: int, /) -> tuple[str, int]:
        """Return the file and the offset in it of a byte of the stream."""

    def close(self) -> None: ...


def count_split(
    spec: JobSpec, claim: Claim, worker: str, pieces: Pieces, count: Callable[[], bytes]
) -> bytes | Failure:
    """Return the split's delta, or the reason why ``count`` could not make one.

    ``count`` reads the pieces. If it raises SplitAbandoned, so does this function.
    """
    split = claim.split
    try:
        delta = count()
        if len(delta) > LARGEST_DELTA:
            raise TooManyWords(
                f"{split.describe()}: The counts take up {len(delta):,} bytes, which exceeds the "
                f"Redis limit of {LARGEST_DELTA:,}. Use a smaller --split-size. If the file is "
                "compressed or in CSV format, divide it into smaller files."
            )
        return delta
    except SplitAbandoned:
        pieces.close()
        raise
    except Exception as error:  # any error is recorded, and the worker goes on
        final = isinstance(error, FINAL)
        if not final:
            log.exception("%s: %s", spec.name, split.describe())
        path, reason = _describe(error, pieces)
        if isinstance(split, SharedSplit) and not spec.tasks:
            reason = f"{sentence(reason)} {_affected_files(split)}"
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
            # For example, the file's mount may be missing on this host alone.
            spec.shared and isinstance(error, OSError | TaskFailed),
        )


def reader(spec: JobSpec, split: Split) -> Pieces:
    """Return a reader of the bytes of a split's files."""
    if isinstance(split, SharedSplit):
        return SharedSplitReader(split)
    return SplitReader(split, tokenizers.tokenizer(spec.tokenizer).splittable)


def _describe(error: Exception, pieces: Pieces) -> tuple[str, str]:
    """Return the file that an error is about, and the error's text."""
    if isinstance(error, kernel.BadEncoding):
        path, offset = pieces.place(error.offset)
        return path, f"{printable(path)} {explain(path, offset)}"
    if isinstance(error, kernel.WordTooLong) and isinstance(pieces, SplitReader):
        # The word was just read. Replacing bad bytes makes a word up to three times as long, so in
        # the file it has at least a quarter of LONGEST_WORD bytes.
        path, offset = pieces.place(pieces.read - LONGEST_WORD // 4)
        return path, (
            f"{printable(path)} contains a word longer than {LONGEST_WORD >> 20} MiB at byte "
            f"{offset}. Check that it is a text file."
        )
    text, path = str(error), pieces.path
    name = printable(path)
    return path, text if name in text else f"{name}: {type(error).__name__}: {text}"


def _affected_files(split: SharedSplit) -> str:
    """Explain that the other files in a failed split were not counted either."""
    return (
        f"This also blocks {plural(split.file_count - 1, 'other file')} in the same split until "
        "you fix the file or remove it with `fab retract`."
    )
