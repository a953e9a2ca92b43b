"""Failed calls to each replica, summed over all hosts, for `status`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from provision.reporting.formats import plural
from wc.core.records import HostState

#: Seconds; an error that last happened longer ago is only in the JSON.
SHOWN_SECONDS = 60.0


def errors(states: Iterable[HostState]) -> dict[str, dict[str, dict[str, Any]]]:
    """Return {replica: {kind: {"count", "text": of the last error, "seconds_ago"}}}.

    A kind is the code of the server's error, `protocol` or `no answer`. A host of an earlier
    version counts none.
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
    """Describe recent errors, in a line for each replica and kind.

    A line says if the replica works again: it answers, takes writes, and is cut off from no host.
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
