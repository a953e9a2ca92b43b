"""The anti-entropy daemon, which keeps this host's replica up to date.

Drivers repair jobs while they are running. This daemon covers the remaining cases, such as Redis
losing data after a job has finished, or a partitioned host whose driver has died.

Each round compares a few bytes per job and replica, and only repairs the jobs that differ. The
daemon pulls data into its own replica and never pushes, so hosts do not duplicate each other's work
(Demers et al., Epidemic Algorithms for Replicated Database Maintenance, 1987). Copying is rate
limited, and anything left over waits for the next round.

All writes are merges, so the daemon can run alongside workers, drivers and other repairs, and can
be killed at any time.
"""

from __future__ import annotations

import json
import logging
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from faultline_common.token_bucket import TokenBucket
from faultline_common.wording import plural
from wc import steady_clock
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.crdt.read_repair import Repairer, Report
from wc.crdt.status import ReplicaJobStatus
from wc.host import host_program
from wc.host.config import Config, ConfigError
from wc.jobs import repair_logs
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec
from wc.protocol.host_state import RepairFigures, RepairStats
from wc.replication.job_deletion import distinct_jobs, known_jobs

log = logging.getLogger(__name__)

#: The token bucket's capacity, in seconds at the configured rate. After hitting the rate limit, the
#: daemon waits this long for the bucket to refill.
BURST_SECONDS = 1.0
#: The maximum fraction of CPU time to spend on rounds that find no differences. These rounds get
#: slower as the number of jobs grows.
SHARE = 0.02


class AntiEntropy:
    """The background repair loop for one host.

    Raises ConfigError if background repair is disabled or the host has no replica.
    """

    def __init__(self, config: Config) -> None:
        if config.repair_interval_seconds <= 0:
            raise ConfigError("Background repair is disabled because repair_interval_seconds is 0.")
        if config.host not in [address.name for address in config.replicas]:
            raise ConfigError(f"Host {config.host} has no replica to repair.")

        rate = config.repair_bytes_per_second
        self.config = config
        self.replicas = ReplicaSet(config, "driver")
        self.bucket = TokenBucket(rate, max(1.0, rate * BURST_SECONDS), time.monotonic)
        self._local = self.replicas.by_name[config.host]
        self._peers = [name for name in self.replicas.by_name if name != config.host]
        self._stats = _RepairTotals(config.jobs)
        self._stop = threading.Event()
        self._failing: set[str] = set()
        self._copied: dict[str, int] = {}  # dots copied so far for each job that is catching up

    def end(self) -> None:
        """Stop the repair loop once any requests in progress have finished."""
        self._stop.set()
        self.bucket.close()

    def serve(self) -> None:
        """Run repair rounds until ``end`` is called, retrying failures in the next round.

        Once the replicas are in sync, rounds are skipped until one of them changes.
        """
        self.replicas.watch("repair")
        versions_in_sync = None  # the replicas' versions when a round last found nothing to do

        while not self._stop.is_set():
            versions = self.replicas.ask_all(lambda replica: replica.version())
            all_responded = len(versions) == len(self.replicas.all)
            if all_responded and versions == versions_in_sync:
                self._stop.wait(self.config.repair_interval_seconds)
                continue

            cpu_before = time.process_time()
            figures = self.round()
            cpu_seconds = time.process_time() - cpu_before

            is_in_sync = not figures["missing"] and not self._failing
            versions_in_sync = versions if is_in_sync else None
            self._stop.wait(self._pause_after(figures, cpu_seconds))

        self.replicas.close()

    def _pause_after(self, figures: RepairFigures, cpu_seconds: float) -> float:
        """Return how many seconds to wait after a round that took ``cpu_seconds``."""
        pause = self.config.repair_interval_seconds
        if not figures["missing"]:
            pause = max(pause, cpu_seconds / SHARE)
        if figures["dropped"]:  # go on as soon as the rate limit allows
            pause = min(pause, BURST_SECONDS)
        return pause

    def round(self) -> RepairFigures:
        """Compare and repair every job once, and return the statistics for this round."""
        started = time.monotonic()
        specs: list[JobSpec] = []
        with self._attempt("listing jobs"):
            specs = self._jobs()

        reports = []
        for batch in slices(specs, BATCH_JOBS):
            reports += self._repair_batch(batch)

        figures = self._stats.add(reports, time.monotonic() - started)
        if self._local.available():
            with self._attempt("writing statistics"):
                # This writes only if the stored copy is out of date, for example after a rollback.
                self._local.registry.store_repair_stats(self.config.host, self._stats.text)
        return figures

    def _repair_batch(self, specs: Sequence[JobSpec]) -> list[Report]:
        """Compare some jobs in one round trip per replica, and repair those that differ."""
        origins_to_repair = self._origins_to_repair(specs)
        reports = []
        for spec in specs:
            if self._stop.is_set():
                break
            with self._attempt(spec.name):
                if origins := origins_to_repair[spec.name]:
                    reports.append(self._repair(spec, origins))
        return reports

    def _jobs(self) -> list[JobSpec]:
        """Collect jobs from all reachable replicas and register them locally.

        Returns the jobs, oldest first. The list is empty if the local replica is down.
        """
        jobs_by_replica = known_jobs(self.replicas)
        for name, replica in self.replicas.by_name.items():
            if name in jobs_by_replica:
                self._succeeded(f"replica {name}")
            else:
                self._failed(f"replica {name}", replica.failure_reason() or "not responding")
        if self._local.name not in jobs_by_replica:
            return []

        jobs = distinct_jobs(jobs_by_replica)
        registered = {spec.name for spec in jobs_by_replica[self._local.name]}
        if new_jobs := [spec for spec in jobs if spec.name not in registered]:
            self._local.registry.register(new_jobs)
        return jobs

    def _origins_to_repair(self, specs: Sequence[JobSpec]) -> dict[str, Sequence[str]]:
        """Compare the reachable replicas to find out which parts of each job need repair.

        Returns {job: origins whose splits need repair}. If the replicas cannot be compared, every
        origin in the job is listed. Jobs that are back in sync are logged.
        """
        statuses_by_peer = self.replicas.ask_all(lambda replica: replica.statuses(specs))
        local_statuses = statuses_by_peer.pop(self._local.name, None)
        if not local_statuses or not statuses_by_peer:
            return {spec.name: spec.origins for spec in specs}

        origins: dict[str, Sequence[str]] = {}
        for job, local_status in local_statuses.items():
            peer_statuses = [statuses[job] for statuses in statuses_by_peer.values()]
            origins[job] = _differing_origins(local_status, peer_statuses)
            is_in_sync = not origins[job]
            if is_in_sync:
                nothing_to_repair = Report()
                self._log_and_settle_disputes(job, nothing_to_repair)
        return origins

    def _repair(self, spec: JobSpec, origins: Sequence[str]) -> Report:
        """Copy the missing splits of these origins into the local replica."""
        repair = Repairer(
            self.replicas.counter(spec.name),
            origins,
            sources=self._peers,
            targets=[self._local.name],
            bucket=self.bucket,
            copies=not spec.manual_repair,
        )
        report = repair.run()

        folder = self.config.jobs / spec.name
        repair_logs.note_losses(folder, "repair", copied=report.copied)
        repair_logs.note_repair(folder, "repair", report.copies)

        has_reached_a_peer = not report.reached.isdisjoint(self._peers)
        if has_reached_a_peer:
            self._log_and_settle_disputes(spec.name, report)
        return report

    def _log_and_settle_disputes(self, job: str, report: Report) -> None:
        self._log_progress(job, report)
        self._settle_disputes(job, report)

    def _settle_disputes(self, job: str, report: Report) -> None:
        """Log splits with conflicting counts and arrange for them to be recounted.

        If any of these splits belong to this host and the job has already finished, the job is
        reopened so that the driver can queue them again.
        """
        task = f"checking {job}"
        if not report.disputed and not report.disputed_bases:
            self._succeeded(task)
            return
        self._failed(task, _describe_disputes(report))

        disputed_origins = {dot.rpartition("/")[0] for dot in report.disputed}
        if self.config.host in disputed_origins:
            folder = JobFolder(self.config.jobs / job)
            has_finished = folder.path.exists() and folder.outcome() is not None
            if has_finished:
                folder.reopen()

    def _log_progress(self, job: str, report: Report) -> None:
        """Log once when the local replica falls behind on a job, and again when it catches up."""
        if report.missing and job not in self._copied:
            self._copied[job] = 0
            log.info("%s: this replica is missing %s", job, plural(report.missing, "split"))
        if job in self._copied:
            self._copied[job] += report.copied
            if not report.missing:
                copied = plural(self._copied.pop(job), "split")
                log.info("%s: up to date after copying %s", job, copied)

    @contextmanager
    def _attempt(self, task: str) -> Iterator[None]:
        """Log and suppress any exception raised in the block."""
        try:
            yield
        except Exception as error:
            self._failed(task, error)
        else:
            self._succeeded(task)

    def _failed(self, task: str, reason: object) -> None:
        """Log a failure unless the task was already failing, to avoid flooding the log."""
        if task not in self._failing:
            self._failing.add(task)
            log.warning("%s: %s", task, reason)

    def _succeeded(self, task: str) -> None:
        if task in self._failing:
            self._failing.remove(task)
            log.info("%s: recovered", task)


def _differing_origins(local: ReplicaJobStatus, peers: list[ReplicaJobStatus]) -> list[str]:
    """Return the origins for which the local replica differs from a peer, or has lost counts."""
    peer_summaries = [set(peer.comparable) for peer in peers]
    origins = []
    for summary in local.comparable:
        all_peers_agree = all(summary in summaries for summaries in peer_summaries)
        if summary.lost or not all_peers_agree:
            origins.append(summary.origin)
    return origins


def _describe_disputes(report: Report) -> str:
    bases = [f"the compacted splits from {origin}" for origin in report.disputed_bases]
    subjects = ", ".join(report.disputed + bases)
    advice = " (run `fab read-repair` for instructions)" if bases else ""
    return f"replicas disagree on the counts for {subjects}{advice}"


class _RepairTotals:
    """Running totals for a host's background repair rounds, which `fab status` shows.

    ``text`` has them as JSON (see RepairStats), ready to be saved on the host's replica.

    Any write causes Redis to save its entire dataset at the next checkpoint. A round that finds
    nothing missing therefore does not trigger a write. Its figures are included the next time the
    statistics are saved.
    """

    def __init__(self, jobs: Path) -> None:
        self._jobs = jobs
        self._rounds = 0
        self._seconds = 0.0
        self._total = Report()
        self.text = ""

    def add(self, reports: list[Report], seconds: float) -> RepairFigures:
        """Add a repair round to the running totals, and return the statistics for that round."""
        this_round = _add_up(reports)
        self._total = _add_up([self._total, this_round])
        self._rounds += 1
        self._seconds += seconds

        figures = _figures(this_round, seconds)
        is_first_round = not self.text
        if is_first_round or this_round.missing:  # other rounds are not worth a write to Redis
            self.text = self._to_json(last_round=figures)
        return figures

    def _to_json(self, last_round: RepairFigures) -> str:
        totals = _figures(self._total, self._seconds)
        now = round(steady_clock.now(self._jobs), 3)
        return json.dumps(RepairStats(at=now, rounds=self._rounds, **totals, last=last_round))


def _add_up(reports: list[Report]) -> Report:
    """Return a report with the sums of the figures that the statistics show."""
    return Report(
        compared=sum(report.compared for report in reports),
        missing=sum(report.missing for report in reports),
        copied=sum(report.copied for report in reports),
        postponed=sum(report.postponed for report in reports),
        bytes=sum(report.bytes for report in reports),
    )


def _figures(report: Report, seconds: float) -> RepairFigures:
    return RepairFigures(
        compared=report.compared,
        missing=report.missing,
        copied=report.copied,
        dropped=report.postponed,
        bytes=report.bytes,
        seconds=round(seconds, 3),
    )


def main(argv: list[str] | None = None) -> int:
    return host_program.run_daemon("wc.replication.anti_entropy", __doc__, AntiEntropy, argv)


if __name__ == "__main__":
    sys.exit(main())
