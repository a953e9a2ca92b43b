"""Extract the replicas' divergence and repair from a recorded run, to store it with a result."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TypedDict

from faultline.observe import timeline_chart
from faultline.observe.timeline_chart import Timeline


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


def of_timeline(timeline: Timeline, isolated: Sequence[str]) -> Divergence:
    """Return the divergence in a run, given the hosts that were isolated one after another."""
    columns, events = timeline.columns, timeline.events
    cuts = replace(timeline, events=[event for event in events if event["kind"] == "partition"])
    partitions = [
        Partition(host=host, at=at, until=until, healed=until < timeline.length)
        for host, (_, at, until) in zip(isolated, timeline_chart.bands(cuts), strict=False)
    ]
    # Repair also copies the odd split whose commit is still in flight, even without a partition.
    repairs = [event["at"] for event in events if event["kind"] == "repair"]
    return Divergence(
        seconds=[second or 0.0 for second in columns.get("second", ())],
        missing={
            host: values for host in timeline.hosts if (values := columns.get(f"lacks_{host}"))
        },
        partitions=partitions,
        repairs=[at for at in repairs if _follows_healing(at, partitions)],
        adoptions=[event["at"] for event in events if event["kind"] == "adoption"],
    )


def _follows_healing(at: float, partitions: Sequence[Partition]) -> bool:
    begun = [partition for partition in partitions if partition["at"] <= at]
    return bool(begun) and begun[-1]["until"] < at
