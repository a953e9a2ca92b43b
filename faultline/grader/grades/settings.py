"""Settings of a grading, and the names of its results."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace

#: The table and the folder of feedback files, in the output folder.
GRADES, FEEDBACK = "grades.csv", "feedback"


@dataclass(frozen=True)
class Settings:
    """The settings that runs depend on. Stored runs count again only with the same ``key``.

    ``data`` is the pattern of the files, "" for generated ones; ``digest`` changes with
    the files. ``python`` and ``requirements`` are as typed; ``versions`` names what they gave,
    and ``packages`` changes with that.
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
    def key(self) -> str:
        """Return a hash of all but the time limit, which many runs do not reach."""
        text = repr(replace(self, seconds=0))
        if not self.versions:  # as stored by faultline when it had no surroundings to choose
            text = text.rpartition(", python=")[0] + ")"
        return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]
