"""Collect the state of all hosts once per second and share it among all viewers."""

from __future__ import annotations

import threading
import time
from collections import deque
from contextlib import closing, suppress
from typing import Any

from faultline.cluster.jobs.progress.job_state import facts_of
from faultline.cluster.jobs.progress.top_words import read_top_words
from faultline.cluster.jobs.progress.worker_statistics import Batch
from faultline.cluster.observe.cluster_status import compose, follow_snapshots
from faultline.cluster.observe.drift_explanation import explain
from faultline.cluster.observe.timeline.timeline_chart import colour
from faultline.cluster.runs.per_second import merged, percentiles
from faultline.cluster.wc_client.job_hosts import HostError
from faultline.cluster.wc_client.replica_drift import latest_repair_text
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline.cluster.wc_client.split_rows import SplitRows
from faultline.dashboard.elections import Elections
from faultline_common.reporting.output import with_program_name
from provision.connect.contract import ConnectorError
from provision.connect.rosters import InventoryMismatch
from provision.inventory.schema import Host, Inventory
from wc.protocol.replies import JobFacts, Snapshot

SECONDS = 1.0
#: How long a host can be silent before it is considered unreachable, and how long to wait before
#: reconnecting to it.
SILENCE_SECONDS, RETRY_SECONDS = 5.0, 2.0
#: The limit on silence with Raft or Sentinel, where a host may first have to look for the leader.
SHARED_SILENCE_SECONDS = 30.0
#: How long a host can take to send its first snapshot before it is considered unreachable.
FIRST_SECONDS = 30.0
#: How many chart points and log lines to keep.
POINTS, LINES = 300, 200
#: How many top words to show, and the maximum fraction of time to spend computing them.
WORDS, WORDS_SHARE = 8, 0.05
#: How many seconds of activity to show for each worker.
LANE_SECONDS = 15
#: How many boxes to draw for each replica, at most.
BOXES = 90


class Collector:
    """Monitors every host in background threads until `close` is called."""

    def __init__(self, inventory: Inventory) -> None:
        self.inventory = inventory
        self._latest: dict[str, tuple[float, Snapshot | HostError]] = {}
        #: Each host's recent job states, with the time.monotonic() at which they arrived.
        self._jobs = {
            host.name: deque[tuple[float, JobFacts]](maxlen=round(SILENCE_SECONDS / SECONDS) + 1)
            for host in inventory.hosts
        }
        self._log: deque[str] = deque(maxlen=LINES)
        #: The chart points for the last few minutes.
        self.points: deque[dict[str, Any]] = deque(maxlen=POINTS)
        self._is_raft = bool(inventory.replicas) and inventory.redis.replication == "raft"
        self._elections = Elections()
        self._started, self._closed = time.monotonic(), threading.Event()
        self._cluster = ReplicaReader(inventory, may_only_run=True)
        self._counts = ("", "")  # the latest job's name and replica digests
        self._top: dict[str, Any] = {}
        self._split_rows, self._composing = SplitRows(BOXES), threading.Lock()
        #: The word that the user wants to see counted on each replica, if any.
        self.chosen_word: str | None = None
        self._frequent_word = "the"
        #: When an event was last sent to a browser, according to time.monotonic().
        self.viewed_at = -SILENCE_SECONDS
        threading.Thread(target=self._follow_words, daemon=True).start()
        for host in inventory.hosts:
            threading.Thread(target=self._follow, args=(host,), daemon=True).start()

    def close(self) -> None:
        self._closed.set()
        self._cluster.close()

    @property
    def word(self) -> str:
        """The word that is counted on each replica."""
        return self._frequent_word if self.chosen_word is None else self.chosen_word

    def _follow(self, host: Host) -> None:
        while not self._closed.is_set():
            try:
                if self._follow_word(host, self.word):
                    continue
                reason = "The monitoring process exited."
            except (ConnectorError, InventoryMismatch) as error:
                reason = str(error)
            self._latest[host.name] = time.monotonic(), HostError(host.name, reason)
            self._closed.wait(RETRY_SECONDS)

    def _follow_word(self, host: Host, word: str) -> bool:
        """Receive a host's snapshots until they stop. Returns True if the word changed first."""
        connector = self._cluster.connector(host)
        with closing(follow_snapshots(connector, self.inventory, SECONDS, word)) as answers:
            for answer in answers:
                self.receive(host.name, answer)
                if word != self.word:
                    return True
        return False

    def receive(self, host: str, answer: Snapshot) -> None:
        """Take note of a host's newest snapshot."""
        now = time.monotonic()
        self._log.extend(f"{host} {line}" for line in answer["log"])
        if job := answer["state"]["job"]:
            self._jobs[host].append((now, job))
        server = answer["state"]["redis"]
        if server and (raft := server.get("raft")):
            self._elections.observe(host, raft["leader"], raft["term"])
        self._latest[host] = now, answer

    def _follow_words(self) -> None:
        """While the dashboard is open in a browser, keep the most frequent words up to date."""
        asked, pause = ("", ""), SECONDS
        while not self._closed.wait(pause):
            (job, _), begun = (wanted := self._counts), time.monotonic()
            is_viewed = begun - self.viewed_at < SILENCE_SECONDS
            if job and wanted != asked and is_viewed and self.inventory.replicas:
                with suppress(HostError, InventoryMismatch):
                    top, asked = read_top_words(self._cluster, job, WORDS), wanted
                    self._top = {**top, "at": time.time()}
                    if (words := dict(top["words"])) and self._frequent_word not in words:
                        self._frequent_word = next(iter(words))
            pause = max(SECONDS, (time.monotonic() - begun) / WORDS_SHARE)

    def snapshot(self) -> dict[str, Any]:
        """Return the same data as `fab status --json`, plus extra keys for the dashboard.

        - "at": the current time, in seconds since the epoch.
        - "figures": the newest chart point.
        - "log": the most recent log lines.
        - "top": the job's most frequent words according to one replica, or None. Its "at" is when
          they were read.
        - "word", "counts": a word, and its count in each replica's row of splits, or None if that
          is not known yet. Map-reduce jobs and hosts that run an older version have no counts.
        - "ages": how many seconds ago each host sent its snapshot.
        - "pending": the hosts whose state is unknown, because the dashboard has only just started.
        - "explanation", "latest_repair": sentences about the replicas.
        - "lanes": each worker's recent activity.
        - "bands": recent faults.
        - "raft": the leader and the elections (see `Elections.summary`), or None without Raft.
        """
        now = time.monotonic()
        is_shared = self.inventory.has_shared_replica
        max_silence = SHARED_SILENCE_SECONDS if is_shared else SILENCE_SECONDS
        answers: dict[str, Any] = {}
        oldest, ages, latest = now, {}, dict(self._latest)
        for host in self.inventory.hosts:
            pending = HostError(host.name, "Waiting for the first response.")
            last, answer = latest.get(host.name, (now, pending))
            if now - last > max_silence:
                answer = HostError(host.name, "The host is not responding.")
            elif isinstance(answer, dict) and answer["state"]["job"]:
                oldest = min(oldest, last)
            answers[host.name], ages[host.name] = answer, now - last
        answers = {name: self._as_of(oldest, name, answer) for name, answer in answers.items()}
        late = {name for name, seconds in ages.items() if seconds > SILENCE_SECONDS}
        with self._composing:  # requests to /metrics arrive in other threads
            composed = compose(self.inventory, answers, self._split_rows, late)
        status: dict[str, Any] = {**composed, "ages": ages, "word": self.word}
        is_starting = now - self._started < FIRST_SECONDS
        status["pending"] = [name for name in answers if is_starting and name not in latest]
        status["explanation"] = with_program_name(explain(composed))
        status["latest_repair"] = latest_repair_text((status["job"] or {}).get("copies", ()))
        rows = [host["row"] for host in answers.values() if isinstance(host, dict) and host["row"]]
        status["at"] = time.time()
        status["figures"] = self._figures(status, rows)
        status["log"] = list(self._log)
        status["raft"] = self._elections.summary() if self._is_raft else None
        job = status["figures"]["job"] or ""
        self._counts = job, "".join(replica["digest"] for replica in status["replicas"].values())
        hosts = {name: answer for name, answer in answers.items() if isinstance(answer, dict)}
        jobs = facts_of(job, {name: host["state"] for name, host in hosts.items()})
        for name, facts in reversed(jobs.items()):  # a solution's snapshots include its top words
            if "solution" in facts and "dots" in facts:
                basis = {key: status["replicas"][name][key] for key in ("applied", "digest")}
                self._top = {**basis, "job": job, "host": name, "at": status["at"]}
                self._top["words"] = facts["solution"]["top"]
        status["top"] = self._top if self._top.get("job") == job else None
        status["counts"] = {
            name: facts["counts"].get(status["word"])
            for name, facts in jobs.items()
            if "counts" in facts
        }
        if is_shared:
            self._use_same_reader(status)
        return status | {"lanes": _lanes(hosts), "bands": _bands(hosts)}

    def _use_same_reader(self, status: dict[str, Any]) -> None:
        """Take a shared replica's word counts from the host that has reported its splits."""
        replica = self.inventory.replicas[0].name
        reader = _reader(status, replica)
        self._cluster.reader = self.inventory.host(reader)
        if reader in status["counts"]:
            status["counts"][replica] = status["counts"][reader]

    def _as_of(self, moment: float, host: str, answer: Any) -> Any:
        """Return a host's snapshot, with the splits that it had at ``moment`` as the earlier ones.

        The other replicas are compared with those splits. If they were compared with the newest
        ones, a replica would seem to be missing splits whenever its snapshot is late.
        """
        if not (isinstance(answer, dict) and (job := answer["state"]["job"]) and "dots" in job):
            return answer
        past = [
            one.get("earlier_dots") or one.get("dots")
            for at, one in list(self._jobs[host])
            if at <= moment + SECONDS / 2 and one["name"] == job["name"]
        ]
        dots = past[-1] if past else dict.fromkeys(job["dots"], "")
        return answer | {"state": answer["state"] | {"job": job | {"earlier_dots": dots}}}

    def _figures(self, status: dict[str, Any], rows: list[dict[str, Any]]) -> dict[str, Any]:
        """Compute, store and return the next data point for the dashboard's charts.

        - "at", "job": the time and the job name.
        - "applied", "missing": how many splits each reachable replica has applied, and how many it
          is missing.
        - "rate": splits per second, or None.
        - "p50", "p99": latency over the last second in milliseconds, or None.
        """
        latency = merged(row.get("latency", {}).get("total", {}) for row in rows)
        p50, p99 = percentiles(latency, (50.0, 99.0))
        replicas = status["replicas"].items()
        applied = {name: state["applied"] for name, state in replicas if state["reachable"]}
        job = status["job"] or {}
        # Use the union of all replicas, so that repairs don't inflate the rate.
        counted = job.get("applied", 0)
        previous = self.points[-1] if self.points else None
        rate = None
        ages = [status["ages"][_reader(status, name)] for name in applied]
        is_current = any(age <= SILENCE_SECONDS for age in ages)
        if previous and previous["job"] == job.get("name") and is_current:
            increase = counted - previous["counted"]
            rate = max(0.0, increase / max(0.1, status["at"] - previous["at"]))
        figures = {
            "at": status["at"],
            "job": job.get("name"),
            "applied": applied,
            "rate": rate,
            "counted": counted,
        }
        figures |= {"p50": p50, "p99": p99, "missing": job.get("missing", {})}
        # Requests to /metrics also get here, and should not add extra points.
        if not previous or status["at"] - previous["at"] >= SECONDS / 2:
            self.points.append(figures)
        return figures


def _reader(status: dict[str, Any], replica: str) -> str:
    """Return the host whose snapshot describes a replica."""
    return str(status["replicas"][replica].get("read_by", replica))


def _lanes(hosts: dict[str, Any]) -> dict[str, list[tuple[float, float, int]]]:
    """Return each worker's recent batches across all jobs, as (start, end, splits) tuples."""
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
    """Return the recent faults on all hosts, deduplicated and tagged with a host and a color."""
    by_id = {
        fault["id"]: fault | {"host": name, "colour": colour(fault["fault"])}
        for name, host in hosts.items()
        for fault in host["past_faults"]
    }
    return list(by_id.values())
