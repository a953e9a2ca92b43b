"""Parse a job's status, as reported by the `wc_status` Redis function on a replica."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from wc.protocol.host_state import OriginFacts

NO_DIGEST = "0" * 40


class OriginSummary(NamedTuple):
    """The facts about an origin on which repaired replicas agree."""

    origin: str
    digest: str
    total: int | None
    revision: int
    retracted_total: int
    copied_revision: int
    dead: int
    lost: int
    attempt: int


@dataclass(frozen=True)
class ReplicaJobStatus:
    """The state of a job on one replica, which knows nothing about the other replicas.

    ``attempts`` records, for each host, how many times its failed splits have been retried.
    """

    origins: dict[str, OriginFacts]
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
    def comparable(self) -> list[OriginSummary]:
        """A summary of this status. Replicas with equal summaries do not need repair."""
        return [
            OriginSummary(
                origin=origin,
                digest=status.digest,
                total=status.total,
                revision=status.revision,
                retracted_total=status.retracted_total,
                copied_revision=status.copied_revision,
                dead=status.dead,
                lost=status.lost,
                attempt=self.attempts.get(origin, 0),
            )
            for origin, status in self.origins.items()
        ]

    @property
    def is_published(self) -> bool:
        """True if the published counts are those of exactly the splits that the replica has."""
        return self.published == self.digest

    @property
    def recounted(self) -> int:
        """The number of splits that the replica has discarded in order to count them again."""
        return self.stats.get("recounted", 0)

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
        parts = []
        for origin, status in sorted(self.origins.items()):
            loss = f" without {status.lost}" if status.lost else ""
            parts.append(f"{origin}:{status.digest}{loss}")
        return ",".join(parts)


class _OriginReply(msgspec.Struct, kw_only=True):
    """An origin's part of the reply. The fields are described in lua/metadata.lua."""

    total: int
    revision: int
    retracted_total: int = msgspec.field(name="due")
    high: int
    copied_revision: int = msgspec.field(name="files")
    applied: int
    retracted: int
    retracted_unapplied: int = msgspec.field(name="voids")
    dead: int
    through: int
    digest: str
    lost: int


class _Reply(msgspec.Struct):
    origins: dict[str, _OriginReply]
    stats: dict[str, float]
    published: str
    attempts: dict[str, int]


_DECODER = msgspec.json.Decoder(_Reply, strict=False)


def parse(text: str | bytes) -> ReplicaJobStatus:
    """Parse the reply from the wc_status Redis function."""
    reply = _DECODER.decode(text)
    return ReplicaJobStatus(
        origins={origin: _origin_status(reply.origins[origin]) for origin in sorted(reply.origins)},
        stats={name: int(value) for name, value in reply.stats.items()},
        published=reply.published,
        attempts=reply.attempts,
    )


def _origin_status(reply: _OriginReply) -> OriginFacts:
    origin = OriginFacts(**msgspec.structs.asdict(reply))
    if reply.total < 0:  # the manifest has not been sealed
        origin.total = None
    return origin
