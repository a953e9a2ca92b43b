"""One step of a worker: a batch of splits, from claim to commit.

    claim      lease free splits, or splits whose lease has expired; or take a speculative copy
    look up    copy deltas that a replica already has, and drop splits that need no counting
    count      count the rest while a heartbeat renews the leases; record failures at the queue
    commit     send the deltas to all replicas, in the background, while the next batch is counted
    release    stop renewing the leases

A worker may die at any point: the lease expires, and another worker begins again with the same
split. A dot that two workers have counted is applied once.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from importlib import import_module
from operator import methodcaller
from typing import NamedTuple

from wc.backends.api import Claim, Rejected, Unavailable
from wc.backends.redis.replica import Replica
from wc.backends.redis.work_queue import WorkQueue
from wc.backends.replica_set import ReplicaSet
from wc.core import repairs
from wc.core.config import Config
from wc.core.flow.background_call import BackgroundCall
from wc.core.work_log import Work, WorkLog
from wc.counts.compressed import compress
from wc.jobs import losses
from wc.jobs.spec import JobSpec
from wc.worker.commit_variants import variants
from wc.worker.committer import Committer, ShutdownRequested
from wc.worker.count_split import Failure, SplitAbandoned, count_split, reader
from wc.worker.crash_points import CrashPoints
from wc.worker.known_deltas import known_deltas
from wc.worker.lease_keeper import LeaseKeeper
from wc.worker.wait_note import WaitNote

log = logging.getLogger(__name__)

#: Seconds between two searches for a stream's splits beyond the own host's queue.
SEARCH_SECONDS = 0.1

Request = Callable[[WorkQueue], list[Claim]]


class Batch(NamedTuple):
    """Splits that are counted and not yet committed: their deltas, the CPU seconds of each, and
    whether its delta was copied from a replica."""

    claims: list[Claim]
    deltas: list[bytes]
    seconds: list[float]
    copied: list[bool]


class Stepper:
    """Runs one worker's steps; ``name`` is the worker's name in its leases."""

    def __init__(
        self,
        config: Config,
        name: str,
        replicas: ReplicaSet,
        crash: CrashPoints,
        stopping: Callable[[], bool],
    ) -> None:
        self._config = config
        self._name = name
        self._replicas = replicas
        self._crash = crash
        self._stopping = stopping
        self._leases = LeaseKeeper(replicas, name, config.lease_seconds)
        self._worker = name.rpartition("/")[2].partition(":")[0]
        self._committer = Committer(replicas, config.jobs, self._worker, crash, stopping)
        self._variants = variants(crash)
        self._background = BackgroundCall("commit")
        self._search_at = 0.0  # monotonic seconds
        self._refused = WaitNote(config.jobs, self._worker)
        self._work = WorkLog(config.jobs, self._worker)

    def step(self, spec: JobSpec) -> bool:
        """Claim and count a batch of the job's splits, and begin to commit it.

        Returns False if no split was free, or if none could be counted. Raises what the last
        batch's commit raised.
        """
        claims = self._claim(spec)
        if not claims:
            return False
        self._crash.at("after-claim")
        leased = [claim for claim in claims if claim.deliveries]
        self._leases.hold(spec.name, leased)
        copies, done = known_deltas(self._replicas, spec.name, claims, fetch=not spec.manual_repair)
        self._drop(spec, [claim for claim in claims if claim.seq in done])
        batch = self._count(spec, [c for c in claims if c.seq not in done], copies)
        self._background.run(partial(self._commit, spec, batch, leased))
        # False makes a worker that can read no file pause, so that others can claim the splits.
        return bool(batch.claims or done)

    def wait(self) -> None:
        """Return once the last batch is committed."""
        self._background.wait()

    def close(self) -> None:
        self._background.close()
        self._leases.close()

    # Claim.

    def _claim(self, spec: JobSpec) -> list[Claim]:
        """Claim splits of one queue; [] if none is free anywhere."""
        refusal = ""
        for replica, request in self._requests(spec):
            if self._stopping():
                break
            if not replica.available():
                continue
            try:
                if claims := request(replica.queue(spec.name)):
                    if len(claims) == max(2, spec.batch):  # probably more are free
                        self._search_at = 0.0
                    return claims
            except Unavailable as error:
                log.warning("%s", error)
                if isinstance(error, Rejected) and replica.name == self._config.host:
                    refusal = str(error)  # other hosts' workers report their own replicas
        self._refused.write(spec.name, refusal)
        return []

    def _requests(self, spec: JobSpec) -> Iterator[tuple[Replica, Request]]:
        """Yield the requests for work, in the order in which they are tried.

        First the own host's queue, and expired leases there. With shared files, then the same at
        the other origins. Last, copies of stragglers. A stream wakes workers for every few files,
        so beyond the own host's queue it is searched only every SEARCH_SECONDS, or while full
        batches come.
        """
        host, limit = self._config.host, self._config.max_deliveries
        lease_ms = int(self._config.lease_seconds * 1000)
        # A host's Redis has its own origin's queue; with shared files, also the queues of origins
        # that its driver has adopted.
        origins = spec.origins if spec.shared else (host,)
        by_name = self._replicas.by_name
        # Each host begins with its successor, so that not all workers ask the same one.
        ring = sorted(
            by_name.keys() & set(spec.origins) & set(origins), key=lambda o: (o < host, o)
        )
        away = [name for name in ring if not by_name[name].available()]
        # Other hosts' adopted queues are asked for if their origins do not answer here either.
        homes = [(by_name[o], origins if o == host else (o, *away)) for o in ring]
        if spec.stream and homes and time.monotonic() < self._search_at:
            yield homes[0][0], lambda q: q.claim(self._name, spec.batch, homes[0][1])
            return
        self._search_at = time.monotonic() + SEARCH_SECONDS
        for number, (replica, queues) in enumerate(homes):
            if number == 1 and spec.stream:  # own files would wait while a claim meets a cut link
                self._replicas.ping()
            yield replica, methodcaller("claim", self._name, spec.batch, queues)
            yield replica, methodcaller("takeover", self._name, lease_ms, spec.batch, limit, queues)
        for replica, queues in homes if spec.speculate else []:
            yield replica, methodcaller("speculate", self._name, 1, queues)

    # Look up.

    def _drop(self, spec: JobSpec, claims: list[Claim]) -> None:
        if claims:
            try:
                self._queue(spec, claims[0]).drop(claims[0].origin, claims)
            except Unavailable as error:
                log.warning("%s", error)  # the next worker drops them, when the lease has expired

    # Count.

    def _count(self, spec: JobSpec, claims: list[Claim], copies: dict[int, bytes]) -> Batch:
        batch, begun = Batch([], [], [], []), time.monotonic()
        for claim in claims:
            if self._stopping():
                break
            if claim.deliveries != 1:
                reason = "taken over" if claim.deliveries else "counting a speculative copy"
                log.info("%s: %s: %s", spec.name, claim.split.describe(), reason)
            started = time.thread_time()
            try:
                delta = copies.get(claim.seq) or self._count_one(spec, claim)
            except SplitAbandoned as error:
                log.info("%s: %s: abandoned: %s", spec.name, claim.split.describe(), error)
                self._note_waste(spec, claim, time.thread_time() - started)
                continue
            if isinstance(delta, Failure):
                self._fail(spec, claim, delta)
                continue
            batch.claims.append(claim)
            batch.deltas.append(delta)
            batch.seconds.append(time.thread_time() - started)
            batch.copied.append(claim.seq in copies)
        if sizes := [claim.split.length for claim in batch.claims if claim.seq not in copies]:
            seconds = time.monotonic() - begun
            cpu = 0.0 if spec.tasks else sum(batch.seconds)  # a task runs in another process
            self._work.add(Work(spec.name, time.time(), seconds, cpu, len(sizes), sum(sizes)))
        return batch

    def _count_one(self, spec: JobSpec, claim: Claim) -> bytes | Failure:
        if spec.tasks:
            tasks = import_module("wc.worker.task")  # only map and reduce tasks need it
            task = tasks.Task(spec, claim, self._replicas, self._config)
            leased = self._under_lease(spec.name, claim, task)
            return count_split(spec, claim, self._name, task, lambda: task.counters(leased))
        pieces = reader(spec, claim.split)
        leased = self._under_lease(spec.name, claim, pieces)
        store = self._replicas.by_name[claim.home].job(spec.name)
        count = partial(self._variants[spec.commit].count, store, spec, leased)
        return count_split(spec, claim, self._name, pieces, count)

    def _under_lease(self, job: str, claim: Claim, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the pieces of a split. Raises SplitAbandoned once the lease is lost."""
        for piece in self._crash.with_crash_point(pieces):
            if self._leases.lost(job, claim):
                raise SplitAbandoned("lost the lease")
            yield piece

    def _fail(self, spec: JobSpec, claim: Claim, failure: Failure) -> None:
        if not claim.deliveries and (failure.host_specific or not failure.final):
            return  # this failure of a speculative copy does not count against the split
        limit = self._config.max_deliveries
        host = self._config.host
        others = [r.name for r in self._replicas.available() if r.name != host]
        self._leases.release(spec.name, [claim])
        try:
            dead = self._queue(spec, claim).fail(
                claim,
                failure.error,
                final=failure.final,
                max_deliveries=limit,
                consumer=self._name,
                others=others if failure.host_specific else (),
            )
        except Unavailable as error:
            log.warning("%s: cannot record the failure: %s", claim.split.describe(), error)
            return
        outcome = "giving up" if dead else "will retry if still needed"
        log.error("%s: split failed, %s: %s", spec.name, outcome, failure.error["error"])

    # Commit and release.

    def _commit(self, spec: JobSpec, batch: Batch, leased: list[Claim]) -> None:
        try:
            if batch.claims:
                self._crash.at("before-commit")
                quorum = spec.write_quorum or self._config.write_quorum
                variant = self._variants[spec.commit]
                deltas = list(map(compress, batch.deltas)) if spec.compressed else batch.deltas
                new = self._committer.commit(spec.name, batch.claims, deltas, quorum, variant)
                seconds = zip(batch.seconds, new, strict=True)
                if wasted := sum(s for s, was_new in seconds if not was_new):
                    self._note_waste(spec, batch.claims[0], wasted)
                copied = sum(c and was_new for c, was_new in zip(batch.copied, new, strict=True))
                losses.add(self._config.jobs / spec.name, self._worker, copied=copied)
                home = batch.claims[0].home
                repairs.note_copied(self._config.jobs / spec.name, self._worker, {home: copied})
        except ShutdownRequested:
            pass
        finally:
            self._leases.release(spec.name, leased)

    def _note_waste(self, spec: JobSpec, claim: Claim, seconds: float) -> None:
        with suppress(Unavailable):
            self._replicas.by_name[claim.home].job(spec.name).note_waste(seconds)

    def _queue(self, spec: JobSpec, claim: Claim) -> WorkQueue:
        return self._replicas.by_name[claim.home].queue(spec.name)
