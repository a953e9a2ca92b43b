"""Count the hosts' failed calls to each replica, as shown by `fab status`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from cgroups.common.wording import plural
from wc.core.records import HostState

#: Errors older than this only appear in the JSON output.
SHOWN_SECONDS = 60.0


def errors(states: Iterable[HostState]) -> dict[str, dict[str, dict[str, Any]]]:
    """Sum the hosts' error counts into {replica: {kind: {"count", "text", "seconds_ago"}}}.

    The kind is a Redis error code, `protocol` or `no answer`. "text" and "seconds_ago" describe the
    most recent error. Older hosts do not count errors.
    """
    total: dict[str, dict[str, dict[str, Any]]] = {}
    for state in states:
        for replica, kinds in state.get("errors", {}).items():
            for kind, error in kinds.items():
                sum_so_far = total.setdefault(replica, {}).get(kind, {**error, "count": 0})
                last = min(error, sum_so_far, key=lambda entry: float(entry["seconds_ago"]))
                total[replica][kind] = {**last, "count": sum_so_far["count"] + error["count"]}
    return total


def error_lines(status: Mapping[str, Any]) -> list[str]:
    """Format recent errors, with one line per replica and kind of error.

    A replica is marked as recovered if it accepts writes and every host can reach it.
    """
    works = {
        name: replica["reachable"]
        and not replica["refuses"]
        and all(row.get(name, True) for row in status["reachability"].values())
        for name, replica in status["replicas"].items()
    }
    return [
        f"replica {replica}{' (recovered)' if works.get(replica) else ''}:"
        f" {plural(error['count'], 'call')} failed with {kind}. Last error,"
        f" {error['seconds_ago']:.0f} s ago: {error['text']}"
        for replica, kinds in sorted(status["errors"].items())
        for kind, error in sorted(kinds.items())
        if error["seconds_ago"] < SHOWN_SECONDS
    ]
