"""Measure how long a stream takes to recover from each fault.

A file's latency is not known until the file is committed, which may be long after the fault. To
detect a stall as it happens, we define each second's latency as the p99 latency or the age of the
oldest file in flight, whichever is greater.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from faultline.cluster.runs.events import Event
from faultline_common.reporting.formats import format_duration

#: The baseline is the median latency over the BEFORE seconds preceding a fault. The stream has
#: recovered once latency stays within LIMIT times the baseline for QUIET seconds.
BEFORE, QUIET, LIMIT = 10, 3, 3.0


def recoveries(
    table: Sequence[Mapping[str, float | None]], events: Sequence[Event], start: float
) -> list[dict[str, Any]]:
    """Measure the recovery from each fault, given a table from `seconds.seconds`.

    Each result contains:

    - "at" and "until": when the fault started and healed, in seconds since ``start``.
    - "text": a description of the fault.
    - "before_ms" and "peak_ms": the baseline and peak latencies.
    - "seconds": the time from healing to recovery, or None if the stream did not recover before the
      next fault or the end of the run.

    Faults of the same kind that start within a second of each other are merged. Faults before the
    first commit are ignored.
    """
    latencies = [(float(row["second"] or 0), _latency(row)) for row in table]
    faults = _faults(events, start)
    result = []
    for fault, following in zip(faults, [*faults[1:], None], strict=False):
        at, until = fault["at"], fault["until"]
        before = [latency for end, latency in latencies if end <= at][-BEFORE:]
        later = [(end, latency) for end, latency in latencies if end > at]
        after = [row for row in later if following is None or row[0] <= following["at"]]
        if not any(before) or not later:
            continue
        usual = median(before)
        slow = [latency > LIMIT * usual for _, latency in after]
        seconds, judged = None, len(after)
        for index, (end, _) in enumerate(after):
            if end > until and not any(slow[index : index + QUIET]):
                seconds = max(0.0, after[index - 1][0] - until) if index else 0.0
                judged = index + QUIET
                break
        # Do not blame this fault for peaks that occur after the recovery.
        rows = after[:judged] or later[:1]  # the next fault may start within the same second
        peak = max(latency for _, latency in rows)
        result.append({**fault, "before_ms": usual, "peak_ms": peak, "seconds": seconds})
    return result


def _latency(row: Mapping[str, float | None]) -> float:
    """Return the latency in milliseconds for one second of the run."""
    return max(row["p99_ms"] or 0.0, 1000 * (row["oldest"] or 0.0))


def _faults(events: Sequence[Event], start: float) -> list[dict[str, Any]]:
    faults: list[dict[str, Any]] = []
    kind, latest = "", 0.0
    for event in events:
        if "id" not in event:  # a consequence, such as a restart, rather than a fault
            continue
        at, until = event["at"] - start, (event["until"] or event["at"]) - start
        text = f"{event['host']} {event['text']}"
        if faults and event["kind"] == kind and at <= latest + 1:
            faults[-1]["until"] = max(faults[-1]["until"], until)
            faults[-1]["text"] += f", {text}"
        else:
            faults.append({"at": at, "until": until, "text": text})
        kind, latest = event["kind"], at
    return faults


def line(recovery: Mapping[str, Any]) -> str:
    """Return a one-line summary of how the stream recovered from a fault."""
    if recovery["peak_ms"] <= LIMIT * recovery["before_ms"]:
        return f"{recovery['text']}: latency stayed normal (peak {recovery['peak_ms']:,.0f} ms)"
    before, peak = (f"{recovery[key]:,.0f} ms" for key in ("before_ms", "peak_ms"))
    text = f"{recovery['text']}: latency rose from {before} to {peak}"
    if recovery["seconds"] is None:
        return f"{text}, no recovery observed"
    if recovery["seconds"] < 1:  # measurements are one second apart
        return f"{text}, recovered within a second"
    return f"{text}, recovered after {format_duration(recovery['seconds'])}"
