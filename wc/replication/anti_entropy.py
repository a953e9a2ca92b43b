"""Anti-entropy: one daemon per host, which keeps its own host's replica up to date.

Drivers repair the jobs that they run. This daemon repairs the rest: a Redis that lost data after
the job had ended, or a host that was cut off and whose driver is dead. Each round compares a few
bytes per job and replica, and repairs only jobs in which the replicas differ. The daemon pulls: it
copies missing dots to its own replica only, so that several hosts do not do the same work (Demers
et al., Epidemic Algorithms for Replicated Database Maintenance, 1987). Its rate is limited, and the
next round copies the rest.

It writes only by merges, so it may run beside workers, drivers and other repairs, and may be killed
at any time.
"""

from __future__ import annotations

import logging
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from wc.backends.redis.job_registry import BATCH_JOBS, batches
from wc.backends.replica_set import ReplicaSet
from wc.core import config as configuration
from wc.core import host_program, logs, repairs
from wc.core.config import Config, ConfigError
from wc.core.flow.token_bucket import TokenBucket
from wc.core.messages import plural
from wc.jobs import losses
from wc.jobs.folder import JobFolder
from wc.jobs.spec import JobSpec
from wc.replication.bases.delta_archive import Archive
from wc.replication.job_deletion import known_jobs
from wc.replication.read_repair import Repair, Report
from wc.replication.repair_stats import RepairStats

log = logging.getLogger(__name__)

#: Size of the token bucket, in seconds at the permitted rate. After a round that exceeded the rate,
#: the next one begins when the bucket is full again, after this time.
BURST_SECONDS = 1.0
#: Maximum share of the processor's time for rounds that find no difference. They take longer with
#: more jobs.
SHARE = 0.02


class AntiEntropy:
    """The background repair of one host. Raises ConfigError if it is turned off, or the host has no
    replica."""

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
        self._stats = RepairStats(config.host)
        self._stop = threading.Event()
        self._failing: set[str] = set()
        self._copied: dict[str, int] = {}  # job that lacks dots -> dots copied so far

    def stop(self) -> None:
        """Stop after the calls that are under way, without copying more."""
        self._stop.set()
        self.bucket.close()

    def serve(self) -> None:
        """Run rounds until ``stop``. A round repeats what failed in the one before.

        After a round that found no difference, skip rounds until a replica changes.
        """
        self.replicas.watch("repair")
        alike: dict[str, Any] = {}  # change markers of replicas without differences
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
        """Compare and repair every job once. Return the round's counts (``RepairStats.add``)."""
        started = time.monotonic()
        reports: list[Report] = []
        specs: list[JobSpec] = []
        with self._attempt("listing jobs"):
            specs = self._jobs()
        for batch in batches(specs, BATCH_JOBS):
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
                self._stats.write(self._own.registry)
        return counts

    def _jobs(self) -> list[JobSpec]:
        """Return all reachable replicas' jobs, oldest first, and register them on the own replica.

        Return [] while the own replica is away, because it cannot be repaired.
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
        jobs = {spec.name: spec for specs in answers.values() for spec in specs}
        registered = {spec.name for spec in answers[self._own.name]}
        new = [spec for name, spec in jobs.items() if name not in registered]
        if new:
            self._own.registry.register(new)
        return sorted(jobs.values(), key=lambda spec: (spec.created, spec.name))

    def _different(self, specs: Sequence[JobSpec]) -> dict[str, Sequence[str]]:
        """Return the origins of each job in which the replicas that answer differ; all origins if
        that is unknown. Log the jobs without any."""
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
        """Copy to the own replica what it lacks of these origins of a job."""
        repair = Repair(
            self.replicas,
            spec.name,
            origins,
            sources=self._peers,
            targets=[self._own.name],
            archive=Archive(self.config.jobs / spec.name),
            bucket=self.bucket,
            copies=not spec.manual_repair,
        )
        report = repair.run()
        losses.add(self.config.jobs / spec.name, "repair", copied=report.copied)
        repairs.note_copied(self.config.jobs / spec.name, "repair", report.received)
        if report.reached.intersection(self._peers):
            self._log(spec.name, report)
            self._settle_disputes(spec.name, report)
        return report

    def _settle_disputes(self, job: str, report: Report) -> None:
        """Log disputed dots. If some belong to this host's origin, reopen an ended job, so that the
        driver has their splits counted again."""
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
        """Log one line when a job begins to lack dots, and one when it is up to date again."""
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
        """Log any exception of the block, and suppress it."""
        try:
            yield
        except Exception as error:
            self._failed(task, error)
        else:
            self._succeeded(task)

    def _failed(self, task: str, reason: object) -> None:
        """Log a failure, but only the first until the task succeeds again: rounds are frequent."""
        if task not in self._failing:
            self._failing.add(task)
            log.warning("%s: %s", task, reason)

    def _succeeded(self, task: str) -> None:
        if task in self._failing:
            self._failing.remove(task)
            log.info("%s: recovered", task)


def main(argv: list[str] | None = None) -> int:
    parser = host_program.parser("wc.replication.anti_entropy", __doc__, "0 clean shutdown")
    options = parser.parse_args(argv)
    logs.start()
    try:
        loop = AntiEntropy(configuration.load(options.config))
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    signal.signal(signal.SIGTERM, lambda *_: loop.stop())
    signal.signal(signal.SIGINT, lambda *_: loop.stop())
    log.info("%s: ready", loop.config.host)
    loop.serve()
    return 0


if __name__ == "__main__":
    sys.exit(main())
