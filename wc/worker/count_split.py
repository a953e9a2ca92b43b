"""Count a claimed split, producing either its counts or a description of the failure.

The counts depend only on the split's bytes. Bad input would therefore fail on every worker, so it
is treated as a permanent failure. After any other failure, the split is retried when its lease
expires.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from faultline_common.files.redaction import without_secret
from faultline_common.wording import plural, sentence
from wc.backends.backend_types import Claim
from wc.crdt.batching import LARGEST_VALUE
from wc.inputs import split_counts
from wc.inputs.split_counts import Pieces
from wc.jobs.manifests.splits import SharedSplit, Split
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import SplitError

log = logging.getLogger(__name__)


class TaskFailed(Exception):
    """Every attempt to run a map or reduce task on this host has failed."""


class TooManyWords(ValueError):
    """A split's encoded counts exceed the maximum size of a Redis value."""


#: Errors that retrying cannot fix, such as bad, changed or missing input.
FINAL = (*split_counts.FINAL, TooManyWords, TaskFailed)


@dataclass(frozen=True)
class Failure:
    """Why a split could not be counted."""

    error: SplitError
    final: bool  # retrying will not help
    host_specific: bool  # the split might succeed on another host


class SplitAbandoned(Exception):
    """The worker stopped counting a split because it lost the lease or cannot reach Redis."""


def count_split(
    spec: JobSpec, claim: Claim, worker: str, pieces: Pieces, count: Callable[[], bytes]
) -> bytes | Failure:
    """Count a split and return its encoded counts, or a Failure if an error occurs.

    The ``count`` callback does the counting and must read its input from ``pieces``. SplitAbandoned
    is propagated to the caller.
    """
    try:
        delta = count()
        _require_storable(claim.split, delta)
    except SplitAbandoned:
        pieces.close()
        raise
    except Exception as error:  # record any error and keep the worker running
        is_final = isinstance(error, FINAL)
        if not is_final:
            log.exception("%s: %s", spec.name, claim.split.describe())

        # Another host may succeed with a shared file, for example if a mount is missing only here.
        is_host_specific = spec.shared and isinstance(error, OSError | TaskFailed)
        details = _describe(error, spec, claim.split, worker, pieces)
        return Failure(details, is_final, is_host_specific)
    return delta


def _require_storable(split: Split, delta: bytes) -> None:
    if len(delta) > LARGEST_VALUE:
        raise TooManyWords(
            f"{split.describe()}: The counts take up {len(delta):,} bytes, which exceeds the "
            f"Redis limit of {LARGEST_VALUE:,}. Use a smaller --split-size. If the file is "
            "counted as a single split, divide it into smaller files."
        )


def _describe(
    error: Exception, spec: JobSpec, split: Split, worker: str, pieces: Pieces
) -> SplitError:
    """Explain to the user why a split failed, and where."""
    path, reason = split_counts.describe(error, pieces)
    if isinstance(split, SharedSplit) and not spec.tasks:
        others = plural(split.file_count - 1, "other file")
        reason = (
            f"{sentence(reason)} This file also prevents {others} in the same split from being "
            "counted. Fix it, or remove it with `fab retract`."
        )

    return {
        "error": reason,
        "path": without_secret(path),
        "offset": 0 if isinstance(split, SharedSplit) else split.offset,
        "length": split.length,
        "worker": worker,
    }
