"""Collect the state of all hosts once a second, for any number of viewers."""

from __future__ import annotations

import threading
import time
from collections import deque
from contextlib import suppress
from typing import Any

from faultline.jobs.progress.top_words import first_words
from faultline.jobs.progress.workers import Batch
from faultline.observe.status import snapshot
from faultline.observe.status.gathering import compose
from faultline.observe.timeline.chart import colour
from faultline.runs.seconds import merged, percentiles
from faultline.wc_client.hosts import HostError, JobHosts
from provision.connect.contract import ConnectorError
from provision.inventory.model import Host, Inventory
from wc.core.records import Snapshot

SECONDS = 1.0
#: Silence after which a host does not answer, and pause before its observer starts again, seconds.
SILENCE_SECONDS, AGAIN_SECONDS = 5.0, 2.0
#: Maximum number of points in charts, and of lines in the log.
POINTS, LINES = 300, 200
#: Number of most frequent words, and the largest share of the time for adding up a job's counts.
WORDS, WORDS_SHARE = 8, 0.05
#: Seconds of work in each worker's lane.
LANE_SECONDS = 15


class Collector:
    """Follows all hosts until `close`."""

    def __init__(self, inventory: Inventory) -> None:
        self.inventory = inventory
        self._latest: dict[str, tuple[float, Snapshot | HostError]] = {}
        self._log: deque[str] = deque(maxlen=LINES)
        self._points: deque[dict[str, Any]] = deque(maxlen=POINTS)
        self._over = threading.Event()
        self._cluster = JobHosts(inventory, may_only_run=True)
        self._counts = ("", "")  # the latest job, and its replicas' digests
        self._top: dict[str, Any] = {}
        #: The time at which a page last got an event, in monotonic seconds.
        self.viewed_at = -SILENCE_SECONDS
        threading.Thread(target=self._follow_words, daemon=True).start()
        for host in inventory.hosts:
            threading.Thread(target=self._follow, args=(host,), daemon=True).start()

    def close(self) -> None:
        self._over.set()
        self._cluster.close()

    def _follow(self, host: Host) -> None:
        while not self._over.is_set():
            try:
                for answer in snapshot.follow(
                    self._cluster.connector(host), self.inventory, SECONDS
                ):
                    self._log.extend(f"{host.name} {line}" for line in answer["log"])
                    self._latest[host.name] = time.monotonic(), answer
                reason = "The monitoring process exited."
            except ConnectorError as error:
                reason = str(error)
            self._latest[host.name] = time.monotonic(), HostError(host.name, reason)
            self._over.wait(AGAIN_SECONDS)

    def _follow_words(self) -> None:
        """Ask for the most frequent words while a page is open, and the job's counts change."""
        asked, pause = ("", ""), SECONDS
        while not self._over.wait(pause):
            (job, _), begun = (wanted := self._counts), time.monotonic()
            if job and wanted != asked and begun - self.viewed_at < SILENCE_SECONDS:
                with suppress(HostError):
                    self._top, asked = dict(first_words(self._cluster, job, WORDS)), wanted
            pause = max(SECONDS, (time.monotonic() - begun) / WORDS_SHARE)

    def snapshot(self) -> dict[str, Any]:
        """Return the status as `fab status --json` has it (observe/status/gathering.py), and more:

        "at", seconds since the epoch; "figures", the newest of `points`; "log", the latest lines;
        "top", the job's most frequent words on one replica, or None; "lanes" and "bands".
        """
        now = time.monotonic()
        answers: dict[str, Any] = {}
        for host in self.inventory.hosts:
            pending = HostError(host.name, "Waiting for the first response.")
            last, answer = self._latest.get(host.name, (now, pending))
            if now - last > SILENCE_SECONDS:
                answer = HostError(host.name, "The host is not responding.")
            answers[host.name] = answer
        status: dict[str, Any] = dict(compose(self.inventory, answers))
        rows = [host["row"] for host in answers.values() if isinstance(host, dict) and host["row"]]
        status["at"] = time.time()
        status["figures"] = self._figures(status, rows)
        status["log"] = list(self._log)
        job = status["figures"]["job"] or ""
        self._counts = job, "".join(replica["digest"] for replica in status["replicas"].values())
        status["top"] = self._top if self._top.get("job") == job else None
        hosts = {name: answer for name, answer in answers.items() if isinstance(answer, dict)}
        return status | {"lanes": _lanes(hosts), "bands": _bands(hosts)}

    def _figures(self, status: dict[str, Any], rows: list[dict[str, Any]]) -> dict[str, Any]:
        """Compute the figures of a status, and append them to `points`.

        {"at", "job", "applied": {replica that answers: splits}, "rate": splits a second, or None,
        "p50", "p99": latency of the latest second in ms, or None, "missing": {replica: splits}}
        """
        latency = merged(row.get("latency", {}).get("total", {}) for row in rows)
        p50, p99 = percentiles(latency, (50.0, 99.0))
        replicas = status["replicas"].items()
        applied = {name: state["applied"] for name, state in replicas if state["reachable"]}
        name = (status["job"] or {}).get("name")
        counted = (status["job"] or {}).get("applied", 0)  # on any replica: a repair adds nothing
        previous = self._points[-1] if self._points else None
        rate = None
        if previous and previous["job"] == name and applied:
            increase = counted - previous["counted"]
            rate = max(0.0, increase / max(0.1, status["at"] - previous["at"]))
        figures = {
            "at": status["at"],
            "job": name,
            "applied": applied,
            "rate": rate,
            "counted": counted,
        }
        figures |= {"p50": p50, "p99": p99, "missing": (status["job"] or {}).get("missing", {})}
        if not previous or status["at"] - previous["at"] >= SECONDS / 2:  # /metrics asks, too
            self._points.append(figures)
        return figures

    def points(self) -> list[dict[str, Any]]:
        """Return the figures of the last minutes."""
        return list(self._points)


def _lanes(hosts: dict[str, Any]) -> dict[str, list[tuple[float, float, int]]]:
    """Return each worker's latest batches, of any job: (begin, end, splits)."""
    return {
        f"{name} {worker}": [
            (batch.ended - batch.seconds, batch.ended, batch.splits)
            for batch in map(Batch._make, log)
            if batch.ended > host["at"] - LANE_SECONDS
        ]
        for name, host in hosts.items()
        for worker, log in (host["work"] or {}).items()
    }


def _bands(hosts: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the latest faults of all hosts, each once, with host and colour."""
    by_id = {
        fault["id"]: fault | {"host": name, "colour": colour(fault["fault"])}
        for name, host in hosts.items()
        for fault in host["past_faults"]
    }
    return list(by_id.values())
