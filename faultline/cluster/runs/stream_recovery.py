"""Measure how long a stream takes to recover from each fault.

A file's latency is not known until the file is committed, which may be long after the fault. To
detect a stall as it happens, we define each second's latency as the p99 latency or the age of the
oldest file in flight, whichever is greater.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise, zip_longest
from statistics import median
from typing import Any, NamedTuple

from faultline.cluster.runs.events import Event, end_of, is_fault
from faultline_common.reporting.formats import format_duration

#: The baseline is the median latency over this many seconds before a fault.
BASELINE_SECONDS = 10
#: Latency is normal if it is at most this many times the baseline.
NORMAL_FACTOR = 3.0
#: The stream has recovered once its latency stays normal for this many seconds.
QUIET_SECONDS = 3
#: Faults of the same kind that start within this many seconds of each other count as one.
MERGE_SECONDS = 1


class _Second(NamedTuple):
    """One second of a run. ``end`` is in seconds since the start of the run."""

    end: float
    latency_ms: float


class _Fault(NamedTuple):
    """A fault on one or more hosts. The times are in seconds since the start of the run."""

    at: float
    until: float
    text: str


class _Recovery(NamedTuple):
    """How a fault affected latency. See `recoveries` for the fields."""

    before_ms: float
    peak_ms: float
    seconds: float | None


def recoveries(
    table: Sequence[Mapping[str, float | None]], events: Sequence[Event], start: float
) -> list[dict[str, Any]]:
    """Measure the recovery from each fault, given a table from `per_second_table`.

    Each result contains:

    - "at" and "until": when the fault started and healed, in seconds since ``start``.
    - "text": a description of the fault.
    - "before_ms" and "peak_ms": the baseline and peak latencies.
    - "seconds": the time from healing to recovery, or None if the stream did not recover before the
      next fault or the end of the run.

    Faults before the first commit are ignored.
    """
    seconds = [_second_of(row) for row in table]
    faults = _merged_faults(events, start)

    results = []
    for fault, next_fault in zip_longest(faults, faults[1:]):
        next_fault_at = next_fault.at if next_fault else math.inf
        if recovery := _measure_recovery(fault, seconds, next_fault_at):
            results.append(fault._asdict() | recovery._asdict())
    return results


def _second_of(row: Mapping[str, float | None]) -> _Second:
    p99_ms = row["p99_ms"] or 0.0
    oldest_file_ms = 1000 * (row["oldest"] or 0.0)
    return _Second(end=float(row["second"] or 0), latency_ms=max(p99_ms, oldest_file_ms))


def _merged_faults(events: Sequence[Event], start: float) -> list[_Fault]:
    """Return a run's faults, merging those of the same kind that start at about the same time."""
    fault_events = filter(is_fault, events)

    merged = []
    for _, events_of_one_kind in groupby(fault_events, key=lambda event: event["kind"]):
        faults = [_fault_of(event, start) for event in events_of_one_kind]
        merged += [_merge(burst) for burst in _bursts(faults)]
    return merged


def _fault_of(event: Event, start: float) -> _Fault:
    text = f"{event['host']} {event['text']}"
    return _Fault(at=event["at"] - start, until=end_of(event) - start, text=text)


def _bursts(faults: Sequence[_Fault]) -> list[list[_Fault]]:
    """Divide faults into groups in which each starts within MERGE_SECONDS of the one before."""
    bursts = [[faults[0]]]
    for previous, fault in pairwise(faults):
        if fault.at <= previous.at + MERGE_SECONDS:
            bursts[-1].append(fault)
        else:
            bursts.append([fault])
    return bursts


def _merge(faults: Sequence[_Fault]) -> _Fault:
    return _Fault(
        at=faults[0].at,
        until=max(fault.until for fault in faults),
        text=", ".join(fault.text for fault in faults),
    )


def _measure_recovery(
    fault: _Fault, seconds: Sequence[_Second], next_fault_at: float
) -> _Recovery | None:
    """Measure a fault's effect on latency.

    Return None unless there are measurements from both before and after the fault started.
    """
    baseline_ms = _baseline_ms(seconds, fault.at)
    later_seconds = [second for second in seconds if second.end > fault.at]
    if baseline_ms is None or not later_seconds:
        return None

    until_next_fault = [second for second in later_seconds if second.end <= next_fault_at]
    if not until_next_fault:  # the next fault started within the same second
        return _Recovery(baseline_ms, peak_ms=later_seconds[0].latency_ms, seconds=None)
    return _recovery_within(until_next_fault, fault.until, baseline_ms)


def _baseline_ms(seconds: Sequence[_Second], fault_at: float) -> float | None:
    """Return the median latency shortly before a fault, or None if no file was in flight."""
    earlier_latencies = [second.latency_ms for second in seconds if second.end <= fault_at]
    recent_latencies = earlier_latencies[-BASELINE_SECONDS:]
    if all(latency == 0 for latency in recent_latencies):
        return None
    return median(recent_latencies)


def _recovery_within(seconds: Sequence[_Second], healed_at: float, baseline_ms: float) -> _Recovery:
    """Find the peak latency and the time to recover, given the seconds that follow a fault."""
    quiet_index = _start_of_quiet_period(seconds, healed_at, NORMAL_FACTOR * baseline_ms)
    if quiet_index is None:  # the stream did not recover
        return _Recovery(baseline_ms, _peak_ms(seconds), seconds=None)

    # The quiet period starts when the second before it ends.
    recovered_at = seconds[quiet_index - 1].end if quiet_index > 0 else healed_at
    seconds_to_recover = max(0.0, recovered_at - healed_at)

    # Do not blame this fault for peaks that occur after the quiet period.
    peak_ms = _peak_ms(seconds[: quiet_index + QUIET_SECONDS])
    return _Recovery(baseline_ms, peak_ms, seconds_to_recover)


def _peak_ms(seconds: Sequence[_Second]) -> float:
    return max(second.latency_ms for second in seconds)


def _start_of_quiet_period(
    seconds: Sequence[_Second], healed_at: float, limit_ms: float
) -> int | None:
    """Return the index of the first second after healing from which latency stays normal."""
    is_slow = [second.latency_ms > limit_ms for second in seconds]
    for index, second in enumerate(seconds):
        if second.end > healed_at and not any(is_slow[index : index + QUIET_SECONDS]):
            return index
    return None


def format_recovery(recovery: Mapping[str, Any]) -> str:
    """Return a one-line summary of one of the results of `recoveries`."""
    fault = recovery["text"]
    baseline_ms = recovery["before_ms"]
    peak_ms = recovery["peak_ms"]
    if peak_ms <= NORMAL_FACTOR * baseline_ms:
        return f"{fault}: latency stayed normal (peak {peak_ms:,.0f} ms)"

    if recovery["seconds"] is None:
        outcome = "no recovery observed"
    elif recovery["seconds"] < 1:  # measurements are one second apart
        outcome = "recovered within a second"
    else:
        outcome = f"recovered after {format_duration(recovery['seconds'])}"
    return f"{fault}: latency rose from {baseline_ms:,.0f} ms to {peak_ms:,.0f} ms, {outcome}"
