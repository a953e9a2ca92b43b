"""Process one batch of splits, from claim to commit.

The worker's loop (worker_daemon.py) calls ``Stepper.step`` for each open job.

1. Claim: lease available or expired splits, or start a speculative copy of a straggler
   (claim_order.py).
2. Look up: copy deltas that a replica already has, and drop splits that do not need counting.
3. Count: count the remaining splits while renewing their leases, and record any failures
   (count_split.py).
4. Commit: send the deltas to all replicas in the background while counting the next batch
   (committer.py).
5. Release: stop renewing the leases.

If the worker dies at any point, its leases expire and another worker starts those splits over. A
split that is counted twice is still applied only once.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from faultline_common.background_call import BackgroundCall
from wc import hold_points, plugins
from wc.backends.backend_types import Claim
from wc.backends.redis.work_queue import WorkQueue
from wc.backends.replica_set import ReplicaSet
from wc.counts.compressed import compress
from wc.errors import Rejected, Unavailable
from wc.host.config import Config
from wc.host.work_log import Work, WorkLog
from wc.inputs.split_counts import csv_part, notes_of, open_pieces
from wc.jobs import repair_logs
from wc.jobs.findings import RecordNotes
from wc.jobs.spec import JobSpec
from wc.worker.claim_order import ClaimOrder
from wc.worker.commit_variants import VARIANTS
from wc.worker.committer import Committer, ShutdownRequested, WaitNote
from wc.worker.count_split import Failure, SplitAbandoned, count_split
from wc.worker.crash_points import CrashPoints
from wc.worker.lease_keeper import LeaseKeeper

log = logging.getLogger(__name__)


class Counted(NamedTuple):
    """A counted split that is waiting to be committed."""

    claim: Claim
    delta: bytes
    seconds: float  # CPU time
    copied: bool  # whether the delta came from a replica
    notes: RecordNotes | None  # None unless there is something to store about the split's records


@dataclass
class Stepper:
    """Claims, counts and commits batches of splits for the worker called ``name``."""

    config: Config
    name: str
    replicas: ReplicaSet
    crash: CrashPoints
    stopping: Callable[[], bool]

    def __post_init__(self) -> None:
        jobs = self.config.jobs
        self._leases = LeaseKeeper(self.replicas, self.name, self.config.lease_seconds)
        self._worker = self.name.rpartition("/")[2].partition(":")[0]
        note = WaitNote(jobs, self._worker)
        self._committer = Committer(self.replicas, note, self.crash, self.stopping)
        self._variants = {name: variant(self.crash) for name, variant in VARIANTS.items()}
        self._background = BackgroundCall("commit")
        self._orders: dict[tuple[str, float], ClaimOrder] = {}  # by job name and creation time
        self._refused = WaitNote(jobs, self._worker)
        self._work = WorkLog(jobs, self._worker)

    def step(self, spec: JobSpec) -> bool:
        """Claim and count a batch of splits, and start committing it in the background.

        Returns False if no splits were available or none could be counted. Re-raises any exception
        from the previous batch's commit.
        """
        claims = self._claim(spec)
        if not claims:
            return False
        self.crash.at("after-claim")
        leased = [claim for claim in claims if claim.deliveries]
        self._leases.hold(spec.name, leased)
        copies, done = self._look_up(spec, claims)
        self._drop(spec, [claim for claim in claims if claim.seq in done])
        batch = self._count(spec, [c for c in claims if c.seq not in done], copies)
        self._background.run(partial(self._commit, spec, batch, leased))
        # If this worker cannot read any files, False makes it pause so that other workers can try.
        return bool(batch or done)

    def wait(self) -> None:
        """Wait until the last batch has been committed."""
        self._background.wait()

    def close(self) -> None:
        self._background.close()
        self._leases.close()

    # Claim.

    def _claim(self, spec: JobSpec) -> list[Claim]:
        """Claim splits from the first queue that has any available."""
        refusal, order = "", self._order(spec)
        for replica, request in order.requests():
            if self.stopping():
                break
            if not replica.available():
                continue
            try:
                if claims := request(replica.queue(spec.name)):
                    order.note_claimed(len(claims))
                    return claims
            except Unavailable as error:
                log.warning("%s", error)
                if isinstance(error, Rejected) and replica.name == self.config.host:
                    refusal = str(error)  # other hosts' workers report their own replicas
        self._refused.write(spec.name, refusal)
        return []

    def _order(self, spec: JobSpec) -> ClaimOrder:
        if (key := (spec.name, spec.created)) not in self._orders:
            order_class = plugins.load("stream claims") if spec.stream else ClaimOrder
            self._orders[key] = order_class(spec, self.config, self.replicas, self.name)
        return self._orders[key]

    # Look up.

    def _look_up(self, spec: JobSpec, claims: list[Claim]) -> tuple[dict[int, bytes], set[int]]:
        """Find out which of the claimed splits do not have to be counted.

        When Redis loses recent writes, its queue hands out splits that were already counted, and
        that another replica may still have. All claims must come from the same queue.

        Returns the counts that were copied from replicas, and the splits to skip, both by sequence
        number. Retracted and compacted splits are always skipped. If the job is repaired manually,
        splits found on a replica are skipped instead of copied.
        """
        origin, seqs = claims[0].origin, [claim.seq for claim in claims]
        copies: dict[int, bytes] = {}
        applied: set[int] = set()
        retracted: set[int] = set()
        answers = self.replicas.ask_all(
            lambda replica: replica.job(spec.name).settled(origin, seqs)
        )
        for name, answer in answers.items():
            dots = list(zip(seqs, answer, strict=True))
            retracted.update(seq for seq, (_, is_retracted) in dots if is_retracted)
            new_seqs = [seq for seq, (is_applied, _) in dots if is_applied and seq not in copies]
            applied.update(new_seqs)
            if new_seqs and not spec.manual_repair:
                with suppress(Unavailable):
                    deltas = self.replicas.by_name[name].job(spec.name).deltas(origin, new_seqs)
                    copies |= {s: d for s, d in zip(new_seqs, deltas, strict=True) if d is not None}
        return copies, retracted | (applied - copies.keys())

    def _drop(self, spec: JobSpec, claims: list[Claim]) -> None:
        if claims:
            try:
                self._queue(spec, claims[0]).drop(claims[0].origin, claims)
            except Unavailable as error:
                log.warning("%s", error)  # the next worker drops them after the lease expires

    # Count.

    def _count(self, spec: JobSpec, claims: list[Claim], copies: dict[int, bytes]) -> list[Counted]:
        batch, begun = [], time.monotonic()
        for claim in claims:
            if self.stopping():
                break
            if claim.deliveries != 1:
                reason = "taken over" if claim.deliveries else "counting a speculative copy"
                log.info("%s: %s: %s", spec.name, claim.split.describe(), reason)
            started, notes, copied = time.thread_time(), RecordNotes(), claim.seq in copies
            try:
                delta = copies.get(claim.seq) or self._count_one(spec, claim, notes)
            except SplitAbandoned as error:
                log.info("%s: %s: abandoned: %s", spec.name, claim.split.describe(), error)
                self._note_waste(spec, claim, time.thread_time() - started)
                continue
            if isinstance(delta, Failure):
                self._fail(spec, claim, delta)
                continue
            kept = notes if notes.quotes or (spec.by_field and not copied) else None
            batch.append(Counted(claim, delta, time.thread_time() - started, copied, kept))
        if sizes := [counted.claim.split.length for counted in batch if not counted.copied]:
            seconds = time.monotonic() - begun
            # A task runs in another process.
            cpu = 0.0 if spec.tasks else sum(counted.seconds for counted in batch)
            self._work.add(Work(spec.name, time.time(), seconds, cpu, len(sizes), sum(sizes)))
        return batch

    def _count_one(self, spec: JobSpec, claim: Claim, notes: RecordNotes) -> bytes | Failure:
        """Count a split, and add what was noticed about its records to ``notes``."""
        if spec.tasks:
            task = plugins.load("map-reduce task")(spec, claim, self.replicas, self.config)
            leased = self._under_lease(spec.name, claim, task)
            return count_split(spec, claim, self.name, task, lambda: task.counters(leased))
        pieces = open_pieces(claim.split, spec.reading)
        leased = self._under_lease(spec.name, claim, pieces)
        store = self.replicas.by_name[claim.home].job(spec.name)

        def count() -> bytes:
            delta = self._variants[spec.commit].count(store, spec, leased, csv_part(pieces))
            notes.add(notes_of(pieces))
            return delta

        return count_split(spec, claim, self.name, pieces, count)

    def _under_lease(self, job: str, claim: Claim, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield a split's chunks, raising SplitAbandoned if the lease is lost."""
        for piece in pieces:
            if self._leases.lost(job, claim):
                raise SplitAbandoned("lost the lease")
            yield piece
            self.crash.at("while-counting")

    def _fail(self, spec: JobSpec, claim: Claim, failure: Failure) -> None:
        if not claim.deliveries and (failure.host_specific or not failure.final):
            return  # a speculative copy's local or temporary failure is not held against the split
        others = [r.name for r in self.replicas.available() if r.name != self.config.host]
        self._leases.release(spec.name, [claim])
        try:
            dead = self._queue(spec, claim).fail(
                claim,
                failure.error,
                final=failure.final,
                max_deliveries=self.config.max_deliveries,
                consumer=self.name,
                others=others if failure.host_specific else (),
            )
        except Unavailable as error:
            log.warning("%s: cannot record the failure: %s", claim.split.describe(), error)
            return
        outcome = "giving up" if dead else "will retry if still needed"
        log.error("%s: split failed, %s: %s", spec.name, outcome, failure.error["error"])

    # Commit and release.

    def _commit(self, spec: JobSpec, batch: list[Counted], leased: list[Claim]) -> None:
        try:
            if batch:
                self.crash.at("before-commit")
                quorum = spec.write_quorum or self.config.write_quorum
                variant = self._variants[spec.commit]
                notes = {c.claim.seq: c.notes for c in batch if c.notes}
                claims = [counted.claim for counted in batch]
                deltas = [compress(c.delta) if spec.compressed else c.delta for c in batch]
                new = self._committer.commit(spec.name, claims, deltas, notes, quorum, variant)
                results = list(zip(batch, new, strict=True))
                if wasted := sum(counted.seconds for counted, was_new in results if not was_new):
                    self._note_waste(spec, claims[0], wasted)
                copied = sum(counted.copied and was_new for counted, was_new in results)
                folder = self.config.jobs / spec.name
                repair_logs.note_losses(folder, self._worker, copied=copied)
                repair_logs.note_copied(folder, self._worker, {claims[0].home: copied})
        except ShutdownRequested:
            pass
        finally:
            self._leases.release(spec.name, leased)
        hold_points.at("after-commit")

    def _note_waste(self, spec: JobSpec, claim: Claim, seconds: float) -> None:
        with suppress(Unavailable):
            self.replicas.by_name[claim.home].job(spec.name).note_waste(seconds)

    def _queue(self, spec: JobSpec, claim: Claim) -> WorkQueue:
        return self.replicas.by_name[claim.home].queue(spec.name)
