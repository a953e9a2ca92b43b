"""The job specification, which holds a job's options and participating hosts.

It is written once, when the job is submitted, and is identical on every host and replica. The input
files are listed separately, in each origin's manifest.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

import msgspec
from msgspec.structs import replace

from wc.jobs.job_options import COMMITS, JOB_OPTIONS, Reading
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.tasks import Tasks
from wc.protocol.decoding import decodable
from wc.text import tokenizers

#: A job's name becomes part of Redis keys and file names.
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
#: What to do with new input at the in-flight limit: wait, drop it, or wait and add workers.
POLICIES = ("block", "shed", "scale")


class SpecError(ValueError):
    """A job specification is invalid or conflicts with an existing job."""


class Stream(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options of a stream, which is a job whose inputs arrive over time.

    - ``policy``: one of POLICIES.
    - ``most_inputs``, ``most_bytes``: the in-flight limits across all origins.
    - ``window``: the window length in seconds for tracking top words, or 0 to disable windows.
    - ``watch``: a directory to watch for new files, instead of sending files on a schedule.
    """

    schedule: Schedule
    policy: str = POLICIES[0]
    most_inputs: int = 2000
    most_bytes: int = 64 << 20
    window: float = 0.0
    watch: str = ""

    def __post_init__(self) -> None:
        if self.policy not in POLICIES:
            raise ValueError(f"--policy must be one of {', '.join(POLICIES)}, got {self.policy!r}.")

    def rescheduled(self, **changes: float) -> Stream:
        """Return a copy with the given changes to its schedule."""
        return replace(self, schedule=replace(self.schedule, **changes))


class ReplacedJob(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The job that another job replaces.

    A backup can be imported into a cluster in which an unrelated job has the same name, so the
    time of its creation is part of its identity.
    """

    name: str
    created: int | float


@decodable
@dataclass(frozen=True)
class JobSpec:
    """A job's options. Invalid values raise SpecError.

    - ``split_bytes``: the split size in bytes.
    - ``batch``: the number of splits that a worker claims at once.
    - ``created``: the creation time, as a Unix timestamp.
    - ``speculate``: whether idle workers run speculative copies of stragglers.
    - ``write_quorum``: how many replicas must acknowledge a commit, or 0 for the host's default.
    - ``publish``: how many of the most frequent words to publish, or 0 for all.
    - ``workers``: the workers allowed to run the job, such as h1/worker-0. Empty means all.
    - ``commit``: one of COMMITS.
    - ``stream``: the stream options, if the job is a stream.
    - ``tasks``: the task options, if the job is one phase of a map-reduce job.
    - ``manual_repair``: whether splits are copied or adopted only at the user's request.
    - ``compressed``: whether workers compress their deltas.
    - ``encoding``, ``column``, ``by_field``, ``quoting``, ``odd_quotes``: see `Reading`.
    - ``extra_options``: the other options that the user changed. Read them with `options`.
    - ``replaces``: the job to delete once this one is complete (wc/driver/replacement.py).
    - ``other_rules``: whether the job was counted under other rules for words or map-reduce. Its
      counts can be read, copied and retracted, but no split may be counted or verified.
    """

    name: str
    input: str
    tokenizer: str
    errors: str
    split_bytes: int
    batch: int
    origins: tuple[str, ...]
    shared: bool
    created: int | float
    speculate: bool = True
    write_quorum: int = 0
    publish: int = 0
    workers: tuple[str, ...] = ()
    commit: str = COMMITS[0]
    stream: Stream | None = None
    tasks: Tasks | None = None
    manual_repair: bool = False
    compressed: bool = False
    encoding: str = ""
    column: str = "text"
    extra_options: dict[str, Any] = field(default_factory=dict, hash=False)
    by_field: bool = False
    quoting: str = "standard"
    odd_quotes: bool = False
    replaces: ReplacedJob | None = None
    other_rules: bool = False

    def __post_init__(self) -> None:
        if not NAME.fullmatch(self.name):
            raise SpecError(
                f"Invalid job name {self.name!r}. Use 1 to 64 letters, digits, '.', '_' or '-', "
                "starting with a letter or digit."
            )
        if self.errors not in ("strict", "replace"):
            raise SpecError(f"--encoding-errors must be strict or replace, got {self.errors!r}.")
        if self.split_bytes < 1:
            raise SpecError(f"The split size must be at least 1 byte, got {self.split_bytes}.")
        if self.publish < 0:
            raise SpecError(f"--publish must be 0 (all words) or greater, got {self.publish}.")
        if self.commit not in COMMITS:
            raise SpecError(f"--commit must be one of {', '.join(COMMITS)}, got {self.commit!r}.")
        if not self.origins:
            raise SpecError(f"job {self.name}: No host has any input files.")

    @property
    def has_deltas(self) -> bool:
        """True if workers commit per-split counts instead of updating the totals directly."""
        return self.commit == "delta"

    @property
    def reading(self) -> Reading:
        return Reading(
            self.tokenizer,
            self.errors,
            self.encoding,
            self.column,
            self.by_field,
            self.quoting,
            self.odd_quotes,
        )

    @property
    def options(self) -> dict[str, Any]:
        """The values of the options in wc/jobs/job_options.py that have no field of their own."""
        return JOB_OPTIONS.extra | self.extra_options

    def stored_form(self, word: str) -> str:
        """Return a word as the job stores it. A terminal may send accents as separate marks."""
        may_keep_accents_apart = self.tasks or self.other_rules
        return word if may_keep_accents_apart else tokenizers.compose(word)

    def is_replacement_of(self, other: JobSpec) -> bool:
        return self.replaces == ReplacedJob(other.name, other.created)

    def to_json(self) -> str:
        return json.dumps(msgspec.to_builtins(self), sort_keys=True)

    @classmethod
    @lru_cache(16384)  # drivers, workers and repair parse the same jobs repeatedly
    def from_json(cls, text: str | bytes) -> JobSpec:
        """Parse and validate a specification. Raises SpecError if it is invalid."""
        with _as_spec_error():
            values = json.loads(text)  # msgspec's parser rejects the lone surrogates in file names
            spec = msgspec.convert(values, cls)
            _require_same_keys(values, msgspec.to_builtins(spec))
            tokenizers.tokenizer(spec.tokenizer)
            if unknown := spec.extra_options.keys() - JOB_OPTIONS.extra.keys():
                raise ValueError(f"Unknown option {min(unknown)}. Run `fab provision`.")
        return spec


def other_rules_note(job: str) -> str:
    """Say why a job with `other_rules` counts nothing more."""
    return (
        f"Job {job} was counted under other rules, so it cannot continue. Run "
        f"`fab verify --job {job}` to see how to count it again."
    )


def _require_same_keys(stored: dict[str, Any], complete: dict[str, Any]) -> None:
    """Raise ValueError if decoding has dropped a field, or used a default meant for new jobs."""
    if different := stored.keys() ^ complete.keys():
        raise ValueError(f"missing or unknown fields ({', '.join(sorted(different))}).")

    for name, value in stored.items():
        if isinstance(value, dict):
            _require_same_keys(value, complete[name])


@contextmanager
def _as_spec_error() -> Iterator[None]:
    """Turn the errors that a malformed specification causes into SpecError."""
    try:
        yield
    except (ValueError, AttributeError, msgspec.ValidationError) as error:
        # msgspec wraps the errors from __post_init__, which are already worded for the user.
        if isinstance(error.__cause__, SpecError):
            raise error.__cause__ from None
        raise SpecError(f"Invalid job specification: {error}") from None
