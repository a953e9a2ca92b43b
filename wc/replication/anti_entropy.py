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
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from faultline_common.token_bucket import TokenBucket
from faultline_common.wording import plural
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.crdt.read_repair import Repairer, Report
from wc.host import host_program
from wc.host.config import Config, ConfigError
from wc.jobs import repair_logs
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec
from wc.replication.job_deletion import distinct_jobs, known_jobs

log = logging.getLogger(__name__)

#: The token bucket's capacity, in seconds at the configured rate. After hitting the rate limit, the
#: daemon waits this long for the bucket to refill.
BURST_SECONDS = 1.0
#: The maximum fraction of CPU time to spend on rounds that find no differences. These rounds get
#: slower as the number of jobs grows.
SHARE = 0.02
#: The Report fields that the statistics accumulate.
COUNTS = ("compared", "missing", "copied", "dropped", "bytes")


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
        self._own = self.replicas.by_name[config.host]
        self._peers = [name for name in self.replicas.by_name if name != config.host]
        self._stats = _RepairStats()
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
        alike: dict[str, Any] = {}  # replica versions when they were last in sync
        while not self._stop.is_set():
            wait = self.config.repair_interval_seconds
            versions = self.replicas.ask_all(lambda replica: replica.version())
            if versions != alike or len(versions) < len(self.replicas.all):
                begun = time.process_time()
                counts = self.round()
                if not counts["missing"]:
                    wait = max(wait, (time.process_time() - begun) / SHARE)
                alike = {} if counts["missing"] or self._failing else versions
                wait = min(wait, BURST_SECONDS) if counts["dropped"] else wait
            self._stop.wait(wait)
        self.replicas.close()

    def round(self) -> dict[str, Any]:
        """Compare and repair every job once, and return the statistics for this round."""
        started = time.monotonic()
        reports: list[Report] = []
        specs: list[JobSpec] = []
        with self._attempt("listing jobs"):
            specs = self._jobs()
        for batch in slices(specs, BATCH_JOBS):
            different = self._different(batch)
            for spec in batch:
                if self._stop.is_set():
                    break
                with self._attempt(spec.name):
                    if origins := different[spec.name]:
                        reports.append(self._repair(spec, origins))
        counts = self._stats.add(reports, time.monotonic() - started)
        if self._own.available():
            with self._attempt("writing statistics"):
                # This writes only if the stored copy is out of date, for example after a rollback.
                self._own.registry.store_repair_stats(self.config.host, self._stats.text)
        return counts

    def _jobs(self) -> list[JobSpec]:
        """Collect jobs from all reachable replicas and register them locally.

        Returns the jobs, oldest first. The list is empty if the local replica is down.
        """
        answers = known_jobs(self.replicas)
        for name in self.replicas.by_name:
            if name in answers:
                self._succeeded(f"replica {name}")
            else:
                reason = self.replicas.by_name[name].failure_reason() or "not responding"
                self._failed(f"replica {name}", reason)
        if self._own.name not in answers:
            return []
        jobs = distinct_jobs(answers)
        registered = {spec.name for spec in answers[self._own.name]}
        if new := [spec for spec in jobs if spec.name not in registered]:
            self._own.registry.register(new)
        return jobs

    def _different(self, specs: Sequence[JobSpec]) -> dict[str, Sequence[str]]:
        """Compare the reachable replicas to find out which parts of each job need repair.

        Returns {job: hosts whose splits need repair}. If the replicas cannot be compared, every
        host in the job is listed. Jobs that are back in sync are logged.
        """
        peers = self.replicas.ask_all(lambda replica: replica.statuses(specs))
        own = peers.pop(self._own.name, {})
        different: dict[str, Sequence[str]] = {spec.name: spec.origins for spec in specs}
        for job, status in own.items() if peers else ():
            rows = set(status.comparable)
            alike = rows.intersection(*(peer[job].comparable for peer in peers.values()))
            names = {row[0] for row in rows - alike}
            different[job] = [n for n, o in status.origins.items() if n in names or o.lost]
            if not different[job]:
                self._log(job, Report())
                self._settle_disputes(job, Report())
        return different

    def _repair(self, spec: JobSpec, origins: Sequence[str]) -> Report:
        """Copy the missing splits of these origins into the local replica."""
        repair = Repairer(
            self.replicas.counter(spec.name),
            origins,
            sources=self._peers,
            targets=[self._own.name],
            bucket=self.bucket,
            copies=not spec.manual_repair,
        )
        report = repair.run()
        repair_logs.note_losses(self.config.jobs / spec.name, "repair", copied=report.copied)
        repair_logs.note_repair(self.config.jobs / spec.name, "repair", report.copies)
        if report.reached.intersection(self._peers):
            self._log(spec.name, report)
            self._settle_disputes(spec.name, report)
        return report

    def _settle_disputes(self, job: str, report: Report) -> None:
        """Log splits with conflicting counts and arrange for them to be recounted.

        If any of these splits belong to this host and the job has already finished, the job is
        reopened so that the driver can queue them again.
        """
        task, disputed = f"checking {job}", report.disputed
        bases = [f"the compacted splits from {origin}" for origin in report.disputed_bases]
        if not disputed and not bases:
            self._succeeded(task)
            return
        advice = " (run `fab read-repair` for instructions)" if bases else ""
        named = ", ".join([*disputed, *bases])
        self._failed(task, f"replicas disagree on the counts for {named}{advice}")
        folder = JobFolder(self.config.jobs / job)
        is_responsible = any(dot.rpartition("/")[0] == self.config.host for dot in disputed)
        if is_responsible and folder.path.exists() and folder.outcome() is not None:
            folder.reopen()

    def _log(self, job: str, report: Report) -> None:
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


class _RepairStats:
    """Running totals for a host's background repair rounds, which `fab status` shows.

    They are saved on the host's replica as a JSON object. The keys "rounds", "compared", "missing",
    "copied", "dropped", "bytes" and "seconds" hold totals since the daemon started. "at" is the
    Unix timestamp of the last saved round, and "last" holds the figures for that round.

    Any write causes Redis to save its entire dataset at the next checkpoint. A round that finds
    nothing missing therefore does not trigger a write. Its figures are included the next time the
    statistics are saved.
    """

    def __init__(self) -> None:
        self._seconds = 0.0
        self._totals = Counter[str]()
        self.text = ""

    def add(self, reports: list[Report], seconds: float) -> dict[str, Any]:
        """Add a repair round to the running totals, and return the statistics for that round."""
        counts = {name: sum(getattr(report, name) for report in reports) for name in COUNTS}
        self._seconds += seconds
        self._totals.update({"rounds": 1, **counts})
        if counts["missing"] or not self.text:
            stats = {
                "at": round(time.time(), 3),
                **self._totals,
                "seconds": round(self._seconds, 3),
                "last": counts | {"seconds": round(seconds, 3)},
            }
            self.text = json.dumps(stats)
        return counts


def main(argv: list[str] | None = None) -> int:
    return host_program.run_daemon("wc.replication.anti_entropy", __doc__, AntiEntropy, argv)


if __name__ == "__main__":
    sys.exit(main())
