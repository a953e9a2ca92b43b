"""A recorded run, and the names of the files in its directory."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

RUN, SHED, VERDICT, HISTORY = "run.json", "shed.csv", "verdict.json", "history.jsonl"


@dataclass(frozen=True)
class Run:
    """A run's directory and its parsed run.json.

    To read the run's other files, use the `RunFolders.as_owner` context manager.
    """

    path: Path
    facts: dict[str, Any]

    @classmethod
    def load(cls, path: Path) -> Run | None:
        """Return the run in a directory, or None if it does not contain a complete run."""
        facts = _json(path / RUN) or {}
        return cls(path, facts) if "faultline" in facts.get("versions", {}) else None

    @property
    def name(self) -> str:
        return self.path.name

    @property
    def verdict(self) -> str:
        """The verdict ("valid", "invalid" or "unknown"), or an empty string if not verified."""
        return str((_json(self.path / VERDICT) or {}).get("verdict", ""))

    @property
    def reason(self) -> str:
        """The reason for the verdict, or an empty string."""
        return str((_json(self.path / VERDICT) or {}).get("reason", ""))

    @property
    def unseen(self) -> list[str]:
        """Warnings that the run is incomplete or that part of it was not verified.

        This list does not include warnings about missing measurements.
        """
        texts = []
        if not self.facts.get("ended", True):
            texts.append("recorded while still running")
        elif not self.facts.get("figures", {}).get("complete", True):
            texts.append("not all splits were counted")
        verdict = _json(self.path / VERDICT) or {}
        if caveat := verdict.get("caveat"):
            texts.append(caveat)
        without = verdict.get("without")
        return texts + ([f"{', '.join(without)} not verified"] if without else [])

    def is_of(self, created: float) -> bool:
        """Return True if this is a run of the job that was created at the given time.

        The name is not enough, because a job can be replaced by another with the same name.
        """
        return bool(self.facts.get("options", {}).get("created") == created)

    def has_revision(self, revision: int) -> bool:
        """Return True if the given revision was the job's latest when the run was recorded."""
        figures = self.facts.get("figures", {})
        # Older versions only recorded whether the job had been revised.
        return bool(figures.get("revision", revision if figures.get("revised") else 0) == revision)

    @property
    def size(self) -> int:
        """The total size of the run's files, in bytes."""
        size = 0
        with suppress(FileNotFoundError):  # another process may be rewriting or pruning the run
            for file in self.path.iterdir():
                size += file.stat().st_size
        return size


def _json(path: Path) -> dict[str, Any] | None:
    """Read a JSON object from a file. Returns None if the file is missing or malformed."""
    try:
        content = json.loads(path.read_text())
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return None
    return content if isinstance(content, dict) else None
