"""Derive a read repair's figures from the readings that the hosts took before and after it.

A host does this for its own readings. During a partition several hosts take part, and the
controller does it again for all of their readings together.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Literal

from wc.crdt import bitmap
from wc.crdt.comparison import Comparison, Holding, Reading, merged
from wc.protocol.replies import RepairCounts, RepairReadings, Side

#: The names of some of the replicas. An empty collection stands for all of them.
Selection = Collection[str]
Moment = Literal["dots_before", "dots_after"]


def compare(replies: Sequence[RepairReadings], moment: Moment, job: str) -> Comparison:
    """Compare a job's replicas before or after a repair, using the last reading of each."""
    dots_by_replica = {}
    for reply in replies:
        dots_by_replica.update(reply[moment].get(job, {}))
    return Comparison(
        {name: Reading(Holding.decode(dots)) for name, dots in dots_by_replica.items()}
    )


def are_identical(sides: Collection[Side]) -> bool:
    """Return True if these replicas have the same counts, and have not lost any."""
    digests = {side["digest"] for side in sides}
    # Digests do not cover the published totals, which a non-atomic commit can get wrong.
    samples = {(side["word"], side["count"]) for side in sides if side["count"] is not None}
    sample_words = {word for word, _ in samples}
    has_lost_counts = any(side["lost"] for side in sides)
    return len(digests) <= 1 and len(samples) == len(sample_words) and not has_lost_counts


def count(
    replies: Sequence[RepairReadings], sources: Selection = (), targets: Selection = ()
) -> RepairCounts:
    """Return the figures for all jobs, given the replies in the order in which the hosts ran."""
    totals = RepairCounts(compared=0, missing=0, left=0, lost=0, uncounted=0)
    for job in {job for reply in replies for job in reply["before"]}:
        befores = [compare([reply], "dots_before", job) for reply in replies]
        after = compare(replies, "dots_after", job)
        everything = merged(comparison.union for comparison in [*befores, after])

        # Splits that were counted during the repair may be on their way, except across a partition.
        wanted = _union_of(after, sources)
        if replies[-1]["after"].get(job, {}).keys() == after.readings.keys():
            wanted &= merged(_union_of(before, sources) for before in befores)
        left = _missing(after, wanted, targets)

        # Each host saw some replicas at one moment. Between them, they saw every gap that was
        # filled, but they could not see the gaps that are left across a partition.
        gaps = [_missing(before, _union_of(before, sources), targets) for before in befores]
        lost = _lost_counts(replies, job)
        for replica in {name for gap in [*gaps, left] for name in gap}:
            missing = merged(gap[replica] for gap in [*gaps, left] if replica in gap)
            totals["missing"] += len(missing) + lost.get(replica, 0)

        totals["compared"] += len(everything.applied)
        totals["left"] += sum(map(len, left.values()))
        totals["lost"] += sum(lost.values())
        totals["uncounted"] += _uncounted(replies, job, after)
    return totals


def _selected(comparison: Comparison, names: Selection) -> Mapping[str, Reading]:
    readings = comparison.readings
    return {name: readings[name] for name in readings if not names or name in names}


def _union_of(comparison: Comparison, sources: Selection) -> Holding:
    return merged(reading.holding for reading in _selected(comparison, sources).values())


def _missing(comparison: Comparison, wanted: Holding, targets: Selection) -> dict[str, Holding]:
    readings = _selected(comparison, targets)
    return {name: wanted - reading.holding for name, reading in readings.items()}


def _lost_counts(replies: Sequence[RepairReadings], job: str) -> dict[str, int]:
    """Return how many splits each replica listed before the repair without having their counts."""
    lost: dict[str, int] = {}
    for reply in replies:
        for replica, side in reply["before"].get(job, {}).items():
            lost[replica] = max(side["lost"], lost.get(replica, 0))
    return lost


def _uncounted(replies: Sequence[RepairReadings], job: str, after: Comparison) -> int:
    """Return how many of a job's splits are on none of the replicas that were read."""
    expected: dict[str, int] = {}
    sides: dict[str, Side] = {}
    for reply in replies:
        expected |= reply["expected"].get(job, {})
        sides |= reply["after"].get(job, {})

    settled = after.union.settled
    uncounted = [total - bitmap.count(settled.of(origin)) for origin, total in expected.items()]
    lost_everywhere = min((side["lost"] for side in sides.values()), default=0)
    return lost_everywhere + sum(splits for splits in uncounted if splits > 0)
