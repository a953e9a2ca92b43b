"""Extract from a run's timeline how the replicas drifted apart, and how they were repaired."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TypedDict

from faultline.cluster.observe.timeline import timeline_chart
from faultline.cluster.observe.timeline.timeline_chart import Timeline


class Partition(TypedDict):
    """A period in which a host was isolated. ``healed`` is false if it outlasted the job."""

    host: str
    at: float
    until: float
    healed: bool


class Divergence(TypedDict):
    """How far the replicas drifted apart in one run. Times are in seconds since the job started.

    - ``missing``: the number of splits that each replica was missing at each time in ``seconds``,
      or None if it was not measured.
    - ``repairs``: the times at which splits were copied to a replica after a partition healed.
    - ``adoptions``: the times at which a host adopted the splits of an unreachable host.
    """

    seconds: list[float]
    missing: dict[str, list[float | None]]
    partitions: list[Partition]
    repairs: list[float]
    adoptions: list[float]


def divergence_of(timeline: Timeline, isolated_hosts: Sequence[str]) -> Divergence:
    """Return the divergence in a run, given the hosts that were isolated one after another."""
    partitions = _partitions(timeline, isolated_hosts)

    missing = {}
    for host in timeline.hosts:
        if column := timeline.columns.get(f"lacks_{host}"):
            missing[host] = column

    # Only show the repairs that a partition made necessary. At other times, a repair merely copies
    # the occasional split whose commit is still in flight.
    repairs = [at for at in _times_of("repair", timeline) if _follows_healing(at, partitions)]

    return Divergence(
        seconds=[second or 0.0 for second in timeline.columns.get("second", ())],
        missing=missing,
        partitions=partitions,
        repairs=repairs,
        adoptions=_times_of("adoption", timeline),
    )


def _partitions(timeline: Timeline, isolated_hosts: Sequence[str]) -> list[Partition]:
    # Every host records each partition, and `bands` merges those records into one period.
    events = [event for event in timeline.events if event["kind"] == "partition"]
    periods = timeline_chart.bands(replace(timeline, events=events))
    return [
        Partition(host=host, at=start, until=end, healed=end < timeline.length)
        for host, (_, start, end) in zip(isolated_hosts, periods, strict=False)
    ]


def _times_of(kind: str, timeline: Timeline) -> list[float]:
    return [event["at"] for event in timeline.events if event["kind"] == kind]


def _follows_healing(at: float, partitions: Sequence[Partition]) -> bool:
    """Return whether the most recent partition had healed by the time ``at``."""
    started = [partition for partition in partitions if partition["at"] <= at]
    return bool(started) and started[-1]["until"] < at
