"""Collect the state of all hosts once per second and share it among all viewers."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Container, Mapping
from contextlib import closing, suppress
from typing import NamedTuple

from faultline.cluster.jobs.progress.job_queries import facts_of
from faultline.cluster.jobs.progress.top_words import read_top_words
from faultline.cluster.observe.cluster_status import Status, compose, follow_snapshots
from faultline.cluster.wc_client.job_hosts import HostError
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline.cluster.wc_client.split_rows import SplitRows
from faultline.dashboard.dashboard_status import (
    ChartPoint,
    DashboardStatus,
    ReplicaTopWords,
    SolutionTopWords,
    chart_point,
    fault_bands,
    reader_of,
    worker_lanes,
)
from faultline.dashboard.elections import Elections
from faultline_common.reporting.output import with_program_name
from provision.agent.snapshot import Snapshot
from provision.connect.contract import ConnectorError
from provision.connect.hosts import split_results
from provision.connect.rosters import InventoryMismatch
from provision.inventory.schema import Host, Inventory
from wc.protocol.host_state import JobFacts

#: How often each host sends a snapshot.
INTERVAL_SECONDS = 1.0
#: How long a host can be silent before it is considered unreachable.
SILENCE_SECONDS = 5.0
#: The limit on silence with Raft or Sentinel, where a host may first have to look for the leader.
SHARED_SILENCE_SECONDS = 30.0
#: How long a host can take to send its first snapshot before it is considered unreachable.
FIRST_SECONDS = 30.0
#: How long to wait before reconnecting to a host.
RETRY_SECONDS = 2.0
KEPT_POINTS = 300
KEPT_LOG_LINES = 200
#: How many job states to keep for each host. They reach back as far as a host may be silent.
KEPT_JOB_STATES = round(SILENCE_SECONDS / INTERVAL_SECONDS) + 1
#: How many of the most frequent words to show.
TOP_WORDS = 8
#: The maximum fraction of time to spend computing those words.
TOP_WORDS_TIME_SHARE = 0.05
#: How many boxes to draw for each replica, at most.
MAX_BOXES = 90


class _Reply(NamedTuple):
    """A host's snapshot or the reason why there is none, and the monotonic time of its arrival."""

    at: float
    answer: Snapshot | HostError


class _JobReport(NamedTuple):
    """The state of a job on one host, and the monotonic time of its arrival."""

    at: float
    job: JobFacts


class _CountsVersion(NamedTuple):
    """A job's name and its replicas' digests. The counts cannot change unless these do.

    Both are empty while the cluster has no job.
    """

    job: str = ""
    digests: str = ""


class Collector:
    """Monitors every host in background threads until `close` is called."""

    def __init__(self, inventory: Inventory) -> None:
        self.inventory = inventory
        #: The chart points for the last few minutes.
        self.points: deque[ChartPoint] = deque(maxlen=KEPT_POINTS)
        #: The word that the user wants to see counted on each replica, if any.
        self.chosen_word: str | None = None
        #: When a viewer last asked for the status, according to time.monotonic().
        self.viewed_at = -SILENCE_SECONDS

        self._started_at = time.monotonic()
        self._closed = threading.Event()
        self._cluster = ReplicaReader(inventory, may_only_run=True)
        self._split_rows = SplitRows(MAX_BOXES)
        self._compose_lock = threading.Lock()

        self._latest_replies: dict[str, _Reply] = {}
        self._job_reports = {
            host.name: deque[_JobReport](maxlen=KEPT_JOB_STATES) for host in inventory.hosts
        }
        self._log: deque[str] = deque(maxlen=KEPT_LOG_LINES)
        self._is_raft = bool(inventory.replicas) and inventory.redis.replication == "raft"
        self._elections = Elections()

        self._counts_version = _CountsVersion()
        self._top_words: ReplicaTopWords | SolutionTopWords | None = None
        self._frequent_word = "the"

        threading.Thread(target=self._follow_top_words, daemon=True).start()
        for host in inventory.hosts:
            threading.Thread(target=self._follow, args=(host,), daemon=True).start()

    def close(self) -> None:
        self._closed.set()
        self._cluster.close()

    @property
    def word(self) -> str:
        """The word that is counted on each replica."""
        return self._frequent_word if self.chosen_word is None else self.chosen_word

    # The background threads.

    def _follow(self, host: Host) -> None:
        """Receive a host's snapshots until the collector is closed, reconnecting as needed."""
        while not self._closed.is_set():
            try:
                word_has_changed = self._receive_snapshots(host, self.word)
                if word_has_changed:
                    continue  # reconnect at once, and ask for the new word
                reason = "The monitoring process exited."
            except (ConnectorError, InventoryMismatch) as error:
                reason = str(error)

            self._latest_replies[host.name] = _Reply(time.monotonic(), HostError(host.name, reason))
            self._closed.wait(RETRY_SECONDS)

    def _receive_snapshots(self, host: Host, word: str) -> bool:
        """Receive a host's snapshots until they stop. Return True if the word changed first."""
        connector = self._cluster.connector(host)
        snapshots = follow_snapshots(connector, self.inventory, INTERVAL_SECONDS, word)
        with closing(snapshots):
            for snapshot in snapshots:
                self.receive(host.name, snapshot)
                if word != self.word:
                    return True
        return False

    def receive(self, host: str, snapshot: Snapshot) -> None:
        """Record a host's newest snapshot."""
        now = time.monotonic()
        self._log.extend(f"{host} {line}" for line in snapshot["log"])

        if job := snapshot["state"]["job"]:
            self._job_reports[host].append(_JobReport(now, job))

        server = snapshot["state"]["redis"]
        if server and (raft := server.get("raft")):
            self._elections.observe(host, raft["leader"], raft["term"])

        self._latest_replies[host] = _Reply(now, snapshot)

    def _follow_top_words(self) -> None:
        """While the dashboard is open in a browser, keep the most frequent words up to date."""
        version_shown = _CountsVersion()
        pause = INTERVAL_SECONDS
        while not self._closed.wait(pause):
            version = self._counts_version
            began = time.monotonic()
            is_viewed = began - self.viewed_at < SILENCE_SECONDS
            has_counts = bool(version.job and self.inventory.replicas)
            if is_viewed and has_counts and version != version_shown:
                with suppress(HostError, InventoryMismatch):
                    self._read_top_words(version.job)
                    version_shown = version

            # The longer a read takes, the less often it is repeated.
            seconds_spent = time.monotonic() - began
            pause = max(INTERVAL_SECONDS, seconds_spent / TOP_WORDS_TIME_SHARE)

    def _read_top_words(self, job: str) -> None:
        """Fetch a job's most frequent words, and make sure that the default word is among them."""
        top = read_top_words(self._cluster, job, TOP_WORDS)
        self._top_words = ReplicaTopWords(**top, at=time.time())

        words = [word for word, _ in top["words"]]
        if words and self._frequent_word not in words:
            self._frequent_word = words[0]

    # Combining what the threads have received.

    def snapshot(self) -> DashboardStatus:
        """Combine the hosts' latest snapshots into a status, and add a point to the charts."""
        now = time.monotonic()
        received = dict(self._latest_replies)  # the threads keep updating the original
        replies = self._current_replies(received, now)
        ages = {host: now - reply.at for host, reply in replies.items()}
        late_hosts = {host for host, age in ages.items() if age > SILENCE_SECONDS}

        answers = self._comparable_answers(replies, now)
        with self._compose_lock:  # requests to /metrics arrive in other threads
            status = compose(self.inventory, answers, self._split_rows, late_hosts)

        status["explanation"] = with_program_name(status["explanation"])
        if job := status["job"]:
            job["cause"] = with_program_name(job["cause"])

        word = self.word
        snapshots, _ = split_results(answers)
        job_by_host = _job_by_host(status, snapshots)
        point = self._add_point(status, snapshots, late_hosts)
        self._request_top_words(status)
        # A solution's top words come with its snapshots.
        if top_words := _solution_top_words(status, job_by_host, point["at"]):
            self._top_words = top_words

        return DashboardStatus(
            **status,
            ages=ages,
            word=word,
            pending=self._pending_hosts(received, now),
            at=point["at"],
            figures=point,
            log=list(self._log),
            raft=self._elections.summary() if self._is_raft else None,
            top=self._top_words_of(_job_name(status)),
            counts=self._counts_of(word, status, job_by_host),
            lanes=worker_lanes(snapshots),
            bands=fault_bands(snapshots),
        )

    def _current_replies(self, received: Mapping[str, _Reply], now: float) -> dict[str, _Reply]:
        """Return a reply for every host, with an error in place of a missing or outdated one."""
        is_shared = self.inventory.has_shared_replica
        max_silence = SHARED_SILENCE_SECONDS if is_shared else SILENCE_SECONDS

        replies = {}
        for host in self.inventory.hosts:
            latest = received.get(host.name)
            if latest is None:
                error = HostError(host.name, "Waiting for the first response.")
                replies[host.name] = _Reply(now, error)
            elif now - latest.at > max_silence:
                error = HostError(host.name, "The host is not responding.")
                replies[host.name] = _Reply(latest.at, error)
            else:
                replies[host.name] = latest
        return replies

    def _pending_hosts(self, heard_from: Container[str], now: float) -> list[str]:
        """Return the hosts that still have time to send their first snapshot."""
        if now - self._started_at >= FIRST_SECONDS:
            return []
        return [host.name for host in self.inventory.hosts if host.name not in heard_from]

    def _comparable_answers(
        self, replies: Mapping[str, _Reply], now: float
    ) -> dict[str, Snapshot | HostError]:
        """Return the hosts' answers, adding to each snapshot the host's splits at a common moment.

        Snapshots arrive at different times, so a replica whose snapshot is late would seem to be
        missing splits. To be fair to it, use the moment at which the oldest snapshot arrived.
        """
        answers = {host: reply.answer for host, reply in replies.items()}
        snapshots, _ = split_results(answers)
        hosts_with_job = [host for host, snapshot in snapshots.items() if snapshot["state"]["job"]]
        arrivals = [replies[host].at for host in hosts_with_job]
        oldest_arrival = min([now, *arrivals])

        for host, snapshot in snapshots.items():
            answers[host] = self._with_earlier_splits(host, snapshot, oldest_arrival)
        return answers

    def _with_earlier_splits(self, host: str, snapshot: Snapshot, moment: float) -> Snapshot:
        """Return a copy of a snapshot whose `earlier_dots` are the host's splits at ``moment``."""
        state = snapshot["state"]
        job = state["job"]
        if not job or "dots" not in job:
            return snapshot

        earlier_dots = self._dots_as_of(host, job, moment)
        new_job = job | {"earlier_dots": earlier_dots}
        new_state = state | {"job": new_job}
        return snapshot | {"state": new_state}

    def _dots_as_of(self, host: str, job: JobFacts, moment: float) -> dict[str, str]:
        """Return the bitmaps of the splits that a host had applied for a job by ``moment``."""
        earlier_job = self._job_as_of(host, job["name"], moment)
        if earlier_job is None:
            return dict.fromkeys(job["dots"], "")  # every bitmap was still empty

        # A solution's host reports `earlier_dots` itself, and those take precedence.
        return earlier_job.get("earlier_dots") or earlier_job.get("dots", {})

    def _job_as_of(self, host: str, name: str, moment: float) -> JobFacts | None:
        """Return the last state of a job that a host had reported by about ``moment``."""
        cutoff = moment + INTERVAL_SECONDS / 2
        reports = list(self._job_reports[host])  # the host's thread keeps appending
        for report in reversed(reports):
            if report.at <= cutoff and report.job["name"] == name:
                return report.job
        return None

    def _add_point(
        self, status: Status, snapshots: Mapping[str, Snapshot], late_hosts: Container[str]
    ) -> ChartPoint:
        """Return the current chart point, and keep it unless the previous one is very recent."""
        previous = self.points[-1] if self.points else None
        point = chart_point(status, snapshots.values(), late_hosts, previous)

        # Requests to /metrics also get here, and should not add extra points.
        if not previous or point["at"] - previous["at"] >= INTERVAL_SECONDS / 2:
            self.points.append(point)
        return point

    def _request_top_words(self, status: Status) -> None:
        """Tell the thread that reads the top words which counts to read, and from which host."""
        digests = "".join(replica["digest"] for replica in status["replicas"].values())
        self._counts_version = _CountsVersion(_job_name(status), digests)

        if self.inventory.has_shared_replica:
            reader = reader_of(status, self.inventory.replicas[0].name)
            self._cluster.reader = self.inventory.host(reader)

    def _top_words_of(self, job: str) -> ReplicaTopWords | SolutionTopWords | None:
        """Return the most recent top words, unless they belong to another job."""
        top_words = self._top_words  # another thread may replace them
        return top_words if top_words and top_words["job"] == job else None

    def _counts_of(
        self, word: str, status: Status, job_by_host: Mapping[str, JobFacts]
    ) -> dict[str, int | None]:
        """Return the count of a word on each host's replica, by the name of the host."""
        counts = {
            host: job["counts"].get(word) for host, job in job_by_host.items() if "counts" in job
        }
        if not self.inventory.has_shared_replica:
            return counts

        # A shared replica is listed under its first host, but another host may have read it.
        first_host = self.inventory.replicas[0].name
        reading_host = reader_of(status, first_host)
        if reading_host in counts:
            counts[first_host] = counts[reading_host]
        return counts


def _job_name(status: Status) -> str:
    """Return the name of the latest job, or "" if there is none."""
    return status["job"]["name"] if status["job"] else ""


def _job_by_host(status: Status, snapshots: Mapping[str, Snapshot]) -> dict[str, JobFacts]:
    """Return the state of the latest job on each host that has it."""
    states = {host: snapshot["state"] for host, snapshot in snapshots.items()}
    return facts_of(_job_name(status), states)


def _solution_top_words(
    status: Status, job_by_host: Mapping[str, JobFacts], at: float
) -> SolutionTopWords | None:
    """Return a solution's most frequent words, according to the first host that has sent them."""
    for host, job in job_by_host.items():
        if "solution" in job and "dots" in job:
            replica = status["replicas"][host]
            return SolutionTopWords(
                applied=replica["applied"],
                digest=replica["digest"],
                job=job["name"],
                host=host,
                at=at,
                words=job["solution"]["top"],
            )
    return None
