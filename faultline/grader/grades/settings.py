"""Grading settings and output file names."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace

from faultline.grader.sandbox.task import LABS

#: The names of the grade table and the feedback directory within the output directory.
GRADES, FEEDBACK = "grades.csv", "feedback"


@dataclass(frozen=True)
class Settings:
    """The settings that affect a run's result. Stored runs are reused only if ``key`` matches.

    - ``data``: a glob for the input files, or "" to generate them.
    - ``digest``: a hash of the input files.
    - ``python``, ``requirements``: the options as the user gave them.
    - ``versions``: the versions of Python, its packages and Redis.
    - ``packages``: the interpreter's path, which identifies the set of installed packages.
    """

    faults: tuple[str, ...]
    runs: int
    seed: int
    seconds: float
    keep_client: bool
    all_runs: bool
    data: str = ""
    digest: str = ""
    python: str = ""
    requirements: str = ""
    versions: str = ""
    packages: str = ""

    @property
    def is_replicated(self) -> bool:
        """Whether the tests are those of lab 5."""
        return self.faults[0] in LABS[5]

    @property
    def key(self) -> str:
        """A hash of the settings. The timeout is excluded because it rarely affects the result."""
        text = repr(replace(self, seconds=0))
        if not self.versions:  # match the keys from older versions, which had no --python
            text = text.rpartition(", python=")[0] + ")"
        return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]
