"""Parse a job's status, as reported by the `wc_status` Redis function on a replica."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any

NO_DIGEST = "0" * 40
#: The fields of `OriginStatus` on which repaired replicas agree.
_compared = attrgetter(
    "digest", "total", "revision", "retracted_total", "copied_revision", "dead", "lost"
)


@dataclass(frozen=True)
class OriginStatus:
    """The state of one host's splits on one replica.

    Most fields give the number of splits in a particular state. The other fields are:

    - ``total``: the number of splits in the manifest, or None until the manifest is sealed (marked
      as fully enqueued).
    - ``revision``: the sealed manifest's revision.
    - ``retracted_total``: the number of splits that the sealed manifest retracts.
    - ``high``: the highest sequence number enqueued on this replica.
    - ``copied_revision``: the revision of the stored manifest, or -1 if there is none.
    - ``through``: the sequence number of the last compacted split.
    - ``lost``: the number of applied or retracted splits whose counts are missing.
    """

    total: int | None
    revision: int
    retracted_total: int
    high: int
    copied_revision: int
    applied: int
    retracted: int
    retracted_unapplied: int
    dead: int
    through: int
    digest: str
    lost: int = 0

    @property
    def sealed_revision(self) -> int:
        """The sealed manifest's revision, or -1 if none has been sealed."""
        return -1 if self.total is None else self.revision

    @property
    def live_total(self) -> int | None:
        """The number of splits that are not retracted, or None if the total is not yet known."""
        return None if self.total is None else self.total - self.retracted_total

    @property
    def live_applied(self) -> int:
        """The number of splits that this replica has applied and not retracted."""
        return self.applied - (self.retracted - self.retracted_unapplied)

    @property
    def unsettled(self) -> int:
        """The number of outstanding splits, or 0 if the total is not yet known.

        Splits that have been applied, retracted or marked as failed are no longer outstanding.
        """
        done = self.applied - self.lost + self.dead + self.retracted_unapplied
        return max(0, (self.total or 0) - done)

    @property
    def settled(self) -> bool:
        """True if no splits or retractions are pending and no counts have been lost."""
        if self.total is None or self.unsettled or self.lost:
            return False
        return self.retracted >= self.retracted_total


@dataclass(frozen=True)
class JobStatus:
    """The state of a job on one replica.

    ``attempts`` records, for each host, how many times its failed splits have been retried.
    """

    origins: dict[str, OriginStatus]
    stats: dict[str, int]
    published: str
    attempts: dict[str, int] = field(default_factory=dict)

    @property
    def settled(self) -> bool:
        return all(origin.settled for origin in self.origins.values())

    @property
    def is_final(self) -> bool:
        """True if every origin is settled at the same revision."""
        return self.settled and len({origin.revision for origin in self.origins.values()}) == 1

    @property
    def has_bases(self) -> bool:
        """True if any splits have been compacted."""
        return any(origin.through for origin in self.origins.values())

    @property
    def unsettled(self) -> int:
        return sum(origin.unsettled for origin in self.origins.values())

    @property
    def comparable(self) -> list[tuple[Any, ...]]:
        """A summary of this status. Replicas with equal summaries do not need repair."""
        return [
            (name, *_compared(origin), self.attempts.get(name, 0))
            for name, origin in self.origins.items()
        ]

    @property
    def lost(self) -> int:
        return sum(origin.lost for origin in self.origins.values())

    @property
    def applied(self) -> int:
        return sum(origin.applied for origin in self.origins.values())

    @property
    def digest(self) -> str:
        """The combined digest of the splits from all hosts.

        Two replicas have the same digest if they have applied and retracted the same splits and
        neither has lost any counts.
        """
        return ",".join(
            f"{name}:{o.digest}" + (f" without {o.lost}" if o.lost else "")
            for name, o in sorted(self.origins.items())
        )


def parse(text: str | bytes) -> JobStatus:
    """Parse the reply from the wc_status Redis function."""
    raw = json.loads(text)
    return JobStatus(
        origins={name: _origin(o) for name, o in sorted(raw["origins"].items())},
        stats={name: int(value) for name, value in raw["stats"].items()},
        published=raw["published"],
        # Older versions of the function library omit this field.
        attempts={name: int(number) for name, number in raw.get("attempts", {}).items()},
    )


def _origin(raw: dict[str, Any]) -> OriginStatus:
    digest = raw.pop("digest")
    numbers = {name: int(value) for name, value in raw.items()}
    total = numbers.pop("total")
    return OriginStatus(
        total=None if total < 0 else total,
        retracted_total=numbers.pop("due"),
        copied_revision=numbers.pop("files"),
        retracted_unapplied=numbers.pop("voids"),
        digest=digest,
        **numbers,
    )
