"""The host on which a request runs."""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from faultline_common.waiting import attempts
from wc import hold_points
from wc.errors import WordCountError
from wc.host import config as configuration
from wc.host.config import Config
from wc.jobs import job_folder, tombstones
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec, SpecError
from wc.queries.job_selection import select_job

if TYPE_CHECKING:
    from wc.backends.redis.replica import Replica
    from wc.backends.redis.result_store import ResultStore
    from wc.backends.replica_set import ReplicaSet

#: How many seconds to wait for the driver to restore a job that Redis has lost.
RESTORE_SECONDS = 10.0
#: How often to check whether it has, in seconds.
POLL_SECONDS = 0.1
#: How many recent jobs to suggest if a job does not exist.
SUGGESTED_JOBS = 5
#: The errors with which a request is rejected. Any other exception is a bug.
EXPECTED_ERRORS = (WordCountError, ValueError, OSError)


def describe(error: Exception) -> str:
    """Return the message for an expected error."""
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return f"{error.strerror}. Free up disk space on this host and try again."
    return str(error)


class NoSuchJob(ValueError):
    """The job does not exist on this host."""


class LocalHost:
    """This host's configuration, job directories and Redis connections, which open on first use.

    A long request calls ``report(done)`` or ``report(done, total)`` with its progress.
    """

    def __init__(self, config: Config, report: Callable[..., None] = lambda *_: None) -> None:
        self.config = config
        self.name = config.host
        self.report = report

    @classmethod
    def load(cls, path: Path, report: Callable[..., None]) -> LocalHost:
        """Read the host's configuration, and make this process honor the host's hold points."""
        config = configuration.load(path)
        hold_points.enable(config.jobs)
        return cls(config, report)

    def close(self) -> None:
        """Close the connections that have been opened."""
        for name in ("replica", "replicas"):
            if name in vars(self):
                getattr(self, name).close()

    def folder(self, job: str) -> JobFolder:
        return JobFolder(self.config.jobs / job)

    @cached_property
    def replica(self) -> Replica:
        """This host's replica, which may be down."""
        from wc.backends.modes import own_replica

        return own_replica(self.config)

    @cached_property
    def ready_replica(self) -> Replica:
        """This host's replica, after waiting up to WRITE_TIMEOUT for it to accept writes."""
        from wc.backends.modes import WRITE_TIMEOUT

        self.replica.await_writes(WRITE_TIMEOUT[self.config.replication])
        return self.replica

    @cached_property
    def replicas(self) -> ReplicaSet:
        """All of the cluster's replicas."""
        from wc.backends.replica_set import ReplicaSet

        return ReplicaSet.for_command(self.config)

    def job(self, name: str, *, wait: bool = True) -> tuple[ResultStore, JobSpec]:
        """Return a job's data on this host's replica, and its specification.

        An empty name selects the latest job. If Redis has lost the job, this waits for the driver
        to restore it. Unless ``wait`` is false, it also waits for the replica to accept writes.
        """
        replica = self.ready_replica if wait else self.replica
        jobs = self._jobs_once_restored(replica, name)
        if spec := select_job(jobs, name):
            return replica.job(spec.name), spec

        if reason := replica.registry.unreadable().get(name):
            raise SpecError(reason)

        # NO_SUCH_JOB in faultline/testing/chaos/word_count_check.py matches how these
        # messages begin.
        if not name:
            raise NoSuchJob("This host has no jobs yet.")
        recent = ", ".join(spec.name for spec in jobs[-SUGGESTED_JOBS:]) or "none"
        raise NoSuchJob(f"No job named {name!r} exists on this host. Recent jobs: {recent}.")

    def _jobs_once_restored(self, replica: Replica, name: str) -> list[JobSpec]:
        """Return the replica's jobs, oldest first.

        If Redis has lost the job that ``name`` selects, first wait for the driver to restore it.
        """
        for _ in attempts(RESTORE_SECONDS, POLL_SECONDS):
            jobs = replica.registry.jobs()
            lost_jobs = job_folder.lost_jobs(self.config.jobs, jobs)
            is_lost = select_job(lost_jobs, name) is not None
            if not is_lost:
                break

        # After a rollback, Redis may list jobs that have since been deleted.
        deleted = tombstones.read(self.config.jobs)
        return [spec for spec in jobs if spec.name not in deleted]

    def replacement_of(self, job: str) -> JobSpec | None:
        """Return the latest job that is meant to replace this one. It works without Redis."""
        # The names of a job and its replacement only differ in their numeric suffixes.
        stem = job.partition(".")[0]
        specs = []
        for path in self.config.jobs.glob(f"{stem}.*"):
            with suppress(SpecError):  # the driver also rejects such jobs
                specs.append(JobFolder(path).spec())

        replacements = [
            spec for spec in specs if spec and spec.replaces and spec.replaces.name == job
        ]
        return max(replacements, key=lambda spec: spec.created, default=None)

    def deleted_jobs(self) -> list[str]:
        """Return the names of the jobs that this host or its replica knows to be deleted."""
        on_disk = tombstones.read(self.config.jobs)
        return sorted(self.ready_replica.registry.deleted().keys() | on_disk.keys())
