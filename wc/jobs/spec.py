"""The job specification, which holds a job's options and participating hosts.

It is written once, when the job is submitted, and is identical on every host and replica. The input
files are listed separately, in each origin's manifest.
"""

from __future__ import annotations

import json
import re
from dataclasses import MISSING, asdict, dataclass, fields
from functools import lru_cache

import msgspec

from wc.jobs.reading import Reading
from wc.jobs.stream import Stream
from wc.jobs.tasks import Tasks
from wc.text import tokenizers

#: A job's name becomes part of Redis keys and file names.
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")

#: Ways to commit a split's counts (docs/labs.md). All but "delta" add them to the published
#: sorted set directly.
COMMITS = ("delta", "fcall", "pipeline", "per-word")

#: Fields that older versions reject. They are omitted from the JSON if they have these defaults.
NEWER_FIELDS = {
    "encodings": (),
    "workers": (),
    "commit": COMMITS[0],
    "stream": None,
    "tasks": None,
    "rules": 1,
    "manual_repair": False,
    "compressed": False,
    "encoding": "",
    "column": "text",
    "utf16": False,
}

#: The JSON types accepted for each field annotation.
_KINDS: dict[str, type | tuple[type, ...]] = {
    "str": str,
    "int": int,
    "bool": bool,
    "float": (int, float),
    "tuple[str, ...]": (list, tuple),
    "Stream | None": (dict, type(None)),
    "Tasks | None": (dict, type(None)),
}


class SpecError(ValueError):
    """A job specification is invalid or conflicts with an existing job."""


@dataclass(frozen=True)
class JobSpec:
    """A job's options. Invalid values raise SpecError.

    - ``split_bytes``: the split size in bytes.
    - ``batch``: the number of splits that a worker claims at once.
    - ``created``: the creation time, as a Unix timestamp.
    - ``speculate``: whether idle workers run speculative copies of stragglers.
    - ``write_quorum``: how many replicas must acknowledge a commit, or 0 for the host's default.
    - ``publish``: how many of the most frequent words to publish, or 0 for all.
    - ``encodings``: input formats that older versions cannot read. Listing them here makes those
      versions reject the job.
    - ``workers``: the workers allowed to run the job, such as h1/worker-0. Empty means all.
    - ``commit``: one of COMMITS.
    - ``stream``: the stream options, if the job is a stream.
    - ``tasks``: the task options, if the job is one phase of a map-reduce job.
    - ``rules``: the version of the tokenizer rules (wc/text/tokenizers.py).
    - ``manual_repair``: whether splits are copied or adopted only at the user's request.
    - ``compressed``: whether workers compress their deltas.
    - ``encoding``, ``column``: see wc/jobs/reading.py.
    - ``utf16``: whether the job started with UTF-16 or UTF-32 files. Its only purpose is to make
      older versions, which would read them as UTF-8, reject the job.
    """

    name: str
    input: str
    tokenizer: str
    errors: str
    split_bytes: int
    batch: int
    origins: tuple[str, ...]
    shared: bool
    created: float
    speculate: bool = True
    write_quorum: int = 0
    publish: int = 0
    encodings: tuple[str, ...] = ()
    workers: tuple[str, ...] = ()
    commit: str = COMMITS[0]
    stream: Stream | None = None
    tasks: Tasks | None = None
    rules: int = 1
    manual_repair: bool = False
    compressed: bool = False
    encoding: str = ""
    column: str = "text"
    utf16: bool = False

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
    def rule(self) -> str:
        """The tokenizer's name with its version number, such as "letters-2"."""
        return self.tokenizer if self.rules == 1 else f"{self.tokenizer}-{self.rules}"

    @property
    def reading(self) -> Reading:
        return Reading(self.rule, self.errors, self.encoding, self.column)

    def to_json(self) -> str:
        values = asdict(self)
        values["stream"] = msgspec.to_builtins(self.stream)
        values["tasks"] = self.tasks and self.tasks.to_builtins()
        for name, default in NEWER_FIELDS.items():
            if values[name] == default:
                del values[name]
        return json.dumps(values, sort_keys=True)

    @classmethod
    @lru_cache(16384)  # drivers, workers and repair parse the same jobs repeatedly
    def from_json(cls, text: str | bytes) -> JobSpec:
        """Parse and validate a specification.

        Raises SpecError if it is invalid or uses options from a newer version.
        """
        try:
            raw = json.loads(text)
            if unknown := sorted(raw.keys() - {field.name for field in fields(cls)}):
                raise SpecError(
                    f"job {raw.get('name')}: The job uses options from a newer version of "
                    f"faultline ({', '.join(unknown)}). Run `fab provision` with that version."
                )
            for field in fields(cls):
                value = raw.get(field.name, field.default)
                if value is MISSING or not isinstance(value, _KINDS[str(field.type)]):
                    raise SpecError(
                        f"Invalid job specification: {field.name} must be of type {field.type}."
                    )
            if not all(isinstance(origin, str) for origin in raw["origins"]):
                raise SpecError("Invalid job specification: 'origins' must be a list of hosts.")
            sequences = {
                "origins": tuple(raw["origins"]),
                "encodings": tuple(raw.get("encodings", ())),
                "workers": tuple(raw.get("workers", ())),
            }
            parts = {
                "stream": msgspec.convert(raw.get("stream"), Stream | None),
                "tasks": msgspec.convert(raw.get("tasks"), Tasks | None),
            }
            spec = cls(**{**raw, **sequences, **parts})
            if spec.rule not in tokenizers.TOKENIZERS:
                raise SpecError(
                    f"job {spec.name}: Unknown tokenizer {spec.rule!r}. This version of faultline "
                    f"supports {', '.join(tokenizers.TOKENIZERS)}. "
                    "Run `fab provision` with the version that started the job."
                )
            return spec
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            if isinstance(error, SpecError):
                raise
            raise SpecError(f"Invalid job specification: {error}") from None
