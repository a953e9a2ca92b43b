"""Collect the state of all hosts once per second and share it among all viewers."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Container, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from faultline.cluster.jobs.progress.job_queries import facts_of
from faultline.cluster.jobs.progress.top_words import read_top_words
from faultline.cluster.observe.cluster_status import Status, compose, reader_of
from faultline.cluster.observe.snapshots import Snapshot, follow_snapshots
from faultline.cluster.wc_client.job_hosts import HostError
from faultline.cluster.wc_client.replica_reader import ReplicaReader
from faultline.cluster.wc_client.split_rows import SplitRows
from faultline.dashboard.dashboard_status import (
    ChartPoint,
    DashboardStatus,
    chart_point,
    fault_bands,
    worker_lanes,
)
from faultline.dashboard.elections import Elections
from faultline.dashboard.frequent_words import CountsVersion, FrequentWords, JobId, WordList
from faultline.dashboard.page_summary import summarize
from faultline_common.reporting.formats import printable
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
#: How many replies to keep for each host. They reach back as far as a host may be silent.
KEPT_REPLIES = round(SILENCE_SECONDS / INTERVAL_SECONDS) + 1
#: How many of the most frequent words to show.
TOP_WORDS = 8
#: How many boxes to draw for each replica, at most.
MAX_BOXES = 90


class _Reply(NamedTuple):
    """A host's snapshot or the reason why there is none, and the monotonic time of its arrival."""

    at: float
    answer: Snapshot | HostError


class Collector:
    """Monitors every host in background threads, from `start` until `close`.

    It keeps one agent on each host, and starts a new one if a host has lost its agent.
    """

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

        self._replies = {host.name: deque[_Reply](maxlen=KEPT_REPLIES) for host in inventory.hosts}
        self._log: deque[str] = deque(maxlen=KEPT_LOG_LINES)
        self._is_raft = bool(inventory.replicas) and inventory.redis.replication == "raft"
        self._elections = Elections()

        self._counts_version: CountsVersion | None = None
        self._frequent_words = FrequentWords(self._read_top_words)
        #: The word that the hosts count. Until a job's words are known, any word will do.
        self._requested_word = "the"

    def start(self) -> None:
        if self.inventory.replicas:  # a solution's top words come with its snapshots
            threading.Thread(target=self._follow_top_words, daemon=True).start()
        for host in self.inventory.hosts:
            threading.Thread(target=self._follow, args=(host,), daemon=True).start()

    def close(self) -> None:
        self._closed.set()
        self._cluster.close()

    # The background threads.

    def _follow(self, host: Host) -> None:
        """Receive a host's snapshots until the collector is closed, reconnecting as needed."""
        while not self._closed.is_set():
            snapshots = follow_snapshots(
                self._cluster, host, INTERVAL_SECONDS, word=lambda: self._requested_word
            )
            try:
                while not self._closed.is_set():
                    self.receive(host.name, next(snapshots))
            except (ConnectorError, InventoryMismatch) as error:
                answer = HostError(host.name, error)
                self._replies[host.name].append(_Reply(time.monotonic(), answer))
                self._closed.wait(RETRY_SECONDS)

    def receive(self, host: str, snapshot: Snapshot) -> None:
        """Record a host's newest snapshot."""
        now = time.monotonic()
        self._log.extend(f"{host} {line}" for line in snapshot.log)

        server = snapshot.state.redis
        if server and (raft := server.get("raft")):
            self._elections.observe(host, raft["leader"], raft["term"])

        self._replies[host].append(_Reply(now, snapshot))

    def _follow_top_words(self) -> None:
        """While the dashboard is open in a browser, keep the most frequent words up to date."""
        while not self._closed.wait(INTERVAL_SECONDS):
            version = self._counts_version
            is_viewed = time.monotonic() - self.viewed_at < SILENCE_SECONDS
            if version and is_viewed:
                self._frequent_words.refresh(version)

    def _read_top_words(self, version: CountsVersion) -> WordList:
        """Fetch a job's most frequent words, without waiting for a replica that is down."""
        top = read_top_words(self._cluster, version.job.name, TOP_WORDS, best=version.digests)
        return WordList(
            host=top["host"],
            applied=top["applied"],
            digest=top["digest"],
            at=time.time(),
            words=top["words"],
        )

    # Combining what the threads have received.

    def snapshot(self) -> DashboardStatus:
        """Combine the hosts' latest snapshots into a status, and add a point to the charts."""
        now = time.monotonic()
        received = {host: replies[-1] for host, replies in self._replies.items() if replies}
        replies = self._current_replies(received, now)
        ages = {host: now - reply.at for host, reply in replies.items()}
        late_hosts = {host for host, age in ages.items() if age > SILENCE_SECONDS}

        answers = self._comparable_answers(replies, now)
        with self._compose_lock:  # requests to /metrics arrive in other threads
            status = compose(self.inventory, answers, self._split_rows, late_hosts)

        snapshots, _ = split_results(answers)
        states = {host: snapshot.state for host, snapshot in snapshots.items()}
        job_by_host = facts_of(status["job"]["name"], states) if status["job"] else {}
        job_id = max((JobId.of(job) for job in job_by_host.values()), default=None)
        point = self._add_point(status, job_id, snapshots, late_hosts)
        self._update_top_words(status, job_id, job_by_host)

        word = self.chosen_word or self._frequent_words.word_of(job_id)
        if word is not None:
            self._requested_word = word

        pending = self._pending_hosts(received, now)
        raft = self._elections.summary() if self._is_raft else None
        return DashboardStatus(
            **status,
            summary=summarize(status, ages, pending, raft),
            ages=ages,
            word=None if word is None else printable(word),
            pending=pending,
            at=point["at"],
            figures=point,
            log=list(self._log),
            raft=raft,
            top=self._frequent_words.list_of(job_id),
            counts=_counts_of(word, status, job_by_host),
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
        hosts_with_job = [host for host, snapshot in snapshots.items() if snapshot.state.job]
        arrivals = [replies[host].at for host in hosts_with_job]
        oldest_arrival = min([now, *arrivals])

        for host, snapshot in snapshots.items():
            answers[host] = self._with_earlier_splits(host, snapshot, oldest_arrival)
        return answers

    def _with_earlier_splits(self, host: str, snapshot: Snapshot, moment: float) -> Snapshot:
        """Return a copy of a snapshot whose `earlier_dots` are the host's splits at ``moment``."""
        job = snapshot.state.job
        if job is None or job.dots is None:
            return snapshot

        if earlier_job := self._job_as_of(host, job, moment):
            # A solution's host reports `earlier_dots` itself, and those take precedence.
            earlier_dots = earlier_job.earlier_dots or earlier_job.dots or {}
        else:
            earlier_dots = dict.fromkeys(job.dots, "")  # every bitmap was still empty

        state = replace(snapshot.state, job=replace(job, earlier_dots=earlier_dots))
        return replace(snapshot, state=state)

    def _job_as_of(self, host: str, job: JobFacts, moment: float) -> JobFacts | None:
        """Return the last state of a job that a host had reported by about ``moment``."""
        cutoff = moment + INTERVAL_SECONDS / 2
        replies = list(self._replies[host])  # the host's thread keeps appending
        for at, answer in reversed(replies):
            earlier = answer.state.job if isinstance(answer, Snapshot) else None
            if earlier and at <= cutoff and JobId.of(earlier) == JobId.of(job):
                return earlier
        return None

    def _add_point(
        self,
        status: Status,
        job_id: JobId | None,
        snapshots: Mapping[str, Snapshot],
        late_hosts: Container[str],
    ) -> ChartPoint:
        """Return the current chart point, and keep it unless the previous one is very recent."""
        previous = self.points[-1] if self.points else None
        point = chart_point(status, job_id, snapshots.values(), late_hosts, previous)

        # Requests to /metrics also get here, and should not add extra points.
        if not previous or point["at"] - previous["at"] >= INTERVAL_SECONDS / 2:
            self.points.append(point)
        return point

    def _update_top_words(
        self, status: Status, job_id: JobId | None, job_by_host: Mapping[str, JobFacts]
    ) -> None:
        """Take a solution's top words from its snapshots, or say which counts to read them from."""
        job = status["job"]
        if job is None or job_id is None:
            self._counts_version = None
            return

        if top_words := _solution_top_words(status, job_by_host):
            self._frequent_words.store(job_id, top_words)
        if self.inventory.has_shared_replica:
            reader = reader_of(status, self.inventory.replicas[0].name)
            self._cluster.reader = self.inventory.host(reader)

        replicas = status["replicas"].items()
        digests = {name: replica["digest"] for name, replica in replicas if replica["digest"]}
        self._counts_version = CountsVersion(job_id, job["ended"], digests)


def _counts_of(
    word: str | None, status: Status, job_by_host: Mapping[str, JobFacts]
) -> dict[str, int | None]:
    """Return the count of a word on each replica whose job has word counts."""
    counts = {}
    for replica in status["replicas"]:
        job = job_by_host.get(reader_of(status, replica))
        if job and job.counts:
            counts[replica] = None if word is None else job.counts.get(word)
    return counts


def _solution_top_words(status: Status, job_by_host: Mapping[str, JobFacts]) -> WordList | None:
    """Return a solution's most frequent words, according to the first host that has sent them."""
    for host, job in job_by_host.items():
        if job.solution and job.dots is not None:
            replica = status["replicas"][host]
            return WordList(
                host=host,
                applied=replica["applied"],
                digest=replica["digest"],
                at=time.time(),
                words=job.solution.top,
            )
    return None
