"""Find disputes, which are dots whose deltas differ between replicas.

A split should always produce the same delta, so a dispute means a bug or corruption. There is no
way to tell which delta is right, so the caller must unapply the dot and count it again. That is
impossible once the dot is compacted, and the whole job must then be rerun.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from wc.crdt import bitmap
from wc.crdt.dot_sets import DotSets
from wc.crdt.replicated_counter import AnyCounter


@dataclass(frozen=True)
class Disputes:
    """The disputes among one origin's dots."""

    #: The sequence numbers of the disputed dots that have not been compacted.
    seqs: Sequence[int] = ()
    #: True if the digests differ although these dots all agree. Either a digest is wrong, or the
    #: disputed dot has already been compacted.
    is_unexplained: bool = False


def find_disputes(counter: AnyCounter, origin: str, replicas: dict[str, DotSets]) -> Disputes:
    """Compare the counts on replicas that hold the same dots. ``replicas`` has their dots by name.

    Mismatched digests reveal a dispute, and the deltas' checksums identify the dots involved.
    """
    statuses = counter.read_all(lambda source: source.status([origin]), replicas).values()
    digests = {status.digest for status in statuses}
    has_lost_counts = any(status.lost for status in statuses)
    if len(digests) < 2 or has_lost_counts:
        return Disputes()

    if seqs := _dots_with_different_checksums(counter, origin, replicas):
        return Disputes(seqs)

    # A commit or a retraction during the comparison would also explain the different digests.
    dots_before = replicas.values()
    dots_now = counter.dot_sets(origin, replicas).values()
    if _have_same_dots([*dots_before, *dots_now]):
        return Disputes(is_unexplained=True)
    return Disputes()


def _dots_with_different_checksums(
    counter: AnyCounter, origin: str, replicas: dict[str, DotSets]
) -> list[int]:
    """Compare the deltas that every replica has applied, and that none has compacted."""
    last_compacted = max(dots.through for dots in replicas.values())
    applied_everywhere = bitmap.intersection([dots.applied for dots in replicas.values()])
    seqs = [seq for seq in bitmap.members(applied_everywhere) if seq > last_compacted]
    answers = counter.read_all(lambda source: source.checksums(origin, seqs), replicas)

    disputed = []
    for index, seq in enumerate(seqs):
        versions = {checksums[index] for checksums in answers.values()}
        versions.discard(b"")  # from a replica that does not have the delta
        if len(versions) > 1:
            disputed.append(seq)
    return disputed


def _have_same_dots(replicas: list[DotSets]) -> bool:
    applied = {bitmap.trimmed(dots.applied) for dots in replicas}
    retracted = {bitmap.trimmed(dots.retracted) for dots in replicas}
    return len(applied) == 1 and len(retracted) == 1
