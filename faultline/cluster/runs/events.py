"""Derive a run's events from its faults and the hosts' measurements.

An event is a dict with the keys "at", "until", "kind", "host" and "text". Times are Unix
timestamps, and "until" is None for instantaneous events. Fault events also have "id" and "left",
the number of inputs remaining when the fault started.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby, pairwise
from typing import Any

from faultline.cluster.runs.per_second import Row
from faultline.cluster.wc_client.replica_drift import repair_texts
from faultline_common.reporting.formats import format_checkpoint
from faultline_common.wording import plural

Event = dict[str, Any]

#: Hosts record about one row per second. A gap longer than this means that the driver was down.
SILENCE_SECONDS = 3.0
#: Replicas differ briefly during every commit. Only differences that last longer than this are
#: reported.
DIVERGED_SECONDS = 3.0


def event(host: str, kind: str, text: str, at: float, until: float | None = None) -> Event:
    return {"at": at, "until": until, "kind": kind, "host": host, "text": text}


def of_fault(fault: dict[str, Any], end: float, left: int = 0) -> Event:
    """Convert a recorded fault to an event. A fault that is still active lasts until ``end``."""
    # A partition has no separate target, and its text already lists the hosts.
    target = "" if fault["target"] == fault["id"] else f"{fault['target']} "
    at, ended = fault["began"], fault["ended"]
    until = None if at == ended else ended or end
    early = f" (ended early: {fault['vanished']['reason']})" if "vanished" in fault else ""
    found = event(fault["host"], fault["fault"], f"{target}{fault['text']}{early}", at, until)
    return found | {"id": fault["id"], "left": left}


def of_checkpoint(host: str, checkpoint: dict[str, Any]) -> Event:
    if error := checkpoint["error"]:
        return event(host, "checkpoint", f"checkpoint failed: {error}", checkpoint["at"])
    text = f"checkpoint: {format_checkpoint(checkpoint)}"
    return event(host, "checkpoint", text, checkpoint["at"])


def of_repair(host: str, at: float, process: str, action: str, replica: str, splits: int) -> Event:
    """Convert a repair record (wc/jobs/repair_logs.py) to a timeline event.

    A repair is shown under the host that was repaired. An adoption is shown under the host that
    took over the splits.
    """
    row = {"host": host, "process": process, "action": action, "replica": replica, "splits": splits}
    (text,) = repair_texts([row])
    if action == "adopted":
        return event(host, "adoption", text, at)
    return event(replica, "read-repair" if process == "read-repair" else "repair", text, at)


def of_rows(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    """Yield the events, such as restarts, that show up in a host's measurements.

    ``rows`` is the result of `seconds.rows_since`.
    """
    recorded = rows[1:]
    for before, row in pairwise(recorded):
        if row["at"] - before["at"] > SILENCE_SECONDS:
            text = "driver down, no measurements"
            yield event(host, "driver-away", text, before["at"], row["at"])
        yield from _workers(host, before.get("workers", {}), row.get("workers", {}), row["at"])
    yield from _redis(host, recorded)
    for before, row in pairwise(rows):
        if (taken := _increase(before.get("stats", {}), row.get("stats", {}), "takeovers")) > 0:
            text = plural(int(taken), "split taken over", "splits taken over")
            yield event(host, "takeover", text, row["at"])
    for first, last in _spans(rows, lambda before, row: _increase(before, row, "waited") > 0):
        share = _increase(first, last, "waited") / max(last["at"] - first["at"], 0.001)
        text = f"files held back {min(max(share, 0.01), 1):.0%} of the time"
        yield event(host, "backpressure", text, first["at"], last["at"])


def of_digests(rows: Mapping[str, Sequence[Row]]) -> Iterator[Event]:
    """Yield an event whenever the replicas converge after differing for over DIVERGED_SECONDS.

    ``rows`` maps each host to its measurements. While workers are committing, the replicas' digests
    can match briefly by chance. A match therefore only counts if the digest appears in two
    consecutive measurements or in a host's final measurement.
    """
    digests, lasting = [], set()
    for host, recorded in rows.items():
        measured = [row for row in recorded if row.get("replica")]
        digests += [(row["at"], host, row["replica"]["digest"]) for row in measured]
        own = [row["replica"]["digest"] for row in measured]
        lasting |= {one for one, later in pairwise(own + own[-1:]) if one == later}
    latest: dict[str, str] = {}
    together, were_apart = None, False
    for at, host, digest in sorted(digests):
        latest[host] = digest
        if len(set(latest.values())) > 1:
            continue
        were_apart |= together is not None and at - together > DIVERGED_SECONDS
        if were_apart and digest in lasting:
            were_apart = False
            yield from (event(name, "alike", "identical digests", at) for name in latest)
        together = at


def _workers(host: str, before: dict[str, int], now: dict[str, int], at: float) -> Iterator[Event]:
    for name in sorted(before.keys() - now.keys()):
        yield event(host, "worker-gone", f"{name} went down", at)
    for name in sorted(name for name in now if now[name] != before.get(name)):
        yield event(host, "worker-back", f"{name} started", at)


def _redis(host: str, rows: Sequence[Row]) -> Iterator[Event]:
    for first, last in _spans(rows, lambda before, _: before.get("redis", 0) is None):
        yield event(host, "redis-away", "Redis not responding", first["at"], last["at"])
    for before, row in pairwise([row for row in rows if row.get("redis")]):
        if before["redis"]["id"] != row["redis"]["id"]:
            yield event(host, "redis-back", "Redis restarted", row["at"])


def _increase(before: Row, row: Row, counter: str) -> float:
    """Return how much a counter increased between two rows."""
    return float(row.get(counter, 0) - before.get(counter, 0))


def _spans(rows: Sequence[Row], holds: Callable[[Row, Row], bool]) -> Iterator[tuple[Row, Row]]:
    """Yield the first and last row of each span in which a condition holds.

    The condition is tested by calling ``holds`` on each pair of consecutive rows.
    """
    for is_span, group in groupby(pairwise(rows), lambda pair: holds(*pair)):
        if is_span:
            pairs = list(group)
            yield pairs[0][0], pairs[-1][1]
