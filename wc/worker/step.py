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
from wc import hold_points, plugins, steady_clock
from wc.backends.backend_types import Claim
from wc.backends.redis.work_queue import WorkQueue
from wc.backends.replica_set import ReplicaSet
from wc.counts.compressed import compress
from wc.errors import Rejected, Unavailable
from wc.host.config import Config
from wc.host.work_log import WorkLog
from wc.inputs.split_counts import csv_part, notes_of, open_pieces
from wc.jobs import repair_logs
from wc.jobs.input_findings import RecordNotes
from wc.jobs.spec import JobSpec, other_rules_note
from wc.protocol.host_state import Work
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
        self._worker = _short_name(self.name)
        self._work = WorkLog(jobs, self._worker)
        self._orders: dict[tuple[str, float], ClaimOrder] = {}  # by job name and creation time

        # The driver is told when Redis rejects our claims, and when a commit lacks its quorum.
        self._claim_note = WaitNote(jobs, self._worker)
        commit_note = WaitNote(jobs, self._worker)

        self._committer = Committer(self.replicas, commit_note, self.crash, self.stopping)
        self._variants = {name: variant(self.crash) for name, variant in VARIANTS.items()}
        self._background = BackgroundCall("commit")

    def step(self, spec: JobSpec) -> bool:
        """Claim and count a batch of splits, and start committing it in the background.

        Returns False if no splits were available or none could be counted. Re-raises any exception
        from the previous batch's commit.
        """
        claims = self._claim(spec)
        if not claims:
            return False
        self.crash.at("after-claim")
        leased = [claim for claim in claims if not claim.is_speculative]
        self._leases.hold(spec.name, leased)

        copies, skipped_seqs = self._look_up_on_replicas(spec, claims)
        skipped = [claim for claim in claims if claim.seq in skipped_seqs]
        needed = [claim for claim in claims if claim.seq not in skipped_seqs]
        self._dequeue(spec, skipped)

        batch = self._count(spec, needed, copies)
        self._background.run(partial(self._commit_and_release, spec, batch, leased))

        # If every split failed, report no progress. The worker then pauses, and others can try.
        return bool(batch or skipped)

    def wait(self) -> None:
        """Wait until the last batch has been committed."""
        self._background.wait()

    def close(self) -> None:
        self._background.close()
        self._leases.close()

    # Claim.

    def _claim(self, spec: JobSpec) -> list[Claim]:
        """Claim splits from the first queue that has any available."""
        order = self._order(spec)
        refusal = ""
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

        # Tell the driver if the local Redis is rejecting our claims, or has stopped doing so.
        self._claim_note.write(spec.name, refusal)
        return []

    def _order(self, spec: JobSpec) -> ClaimOrder:
        key = (spec.name, spec.created)
        if key not in self._orders:
            order_class = plugins.load("stream claims") if spec.stream else ClaimOrder
            self._orders[key] = order_class(spec, self.config, self.replicas, self.name)
        return self._orders[key]

    # Look up.

    def _look_up_on_replicas(
        self, spec: JobSpec, claims: list[Claim]
    ) -> tuple[dict[int, bytes], set[int]]:
        """Ask the replicas about the claimed splits, in order to avoid counting a split again.

        A queue can hand out finished splits after its Redis server has lost recent writes. All
        claims must come from the same queue.

        Returns the counts that were copied from replicas, keyed by split number, and the numbers
        of the splits to skip.
        """
        origin = claims[0].origin
        seqs = [claim.seq for claim in claims]
        answers = self.replicas.ask_all(
            lambda replica: replica.job(spec.name).settled(origin, seqs)
        )

        applied: dict[str, list[int]] = {}  # by replica
        skipped: set[int] = set()
        for replica_name, states in answers.items():
            applied[replica_name], retracted = _applied_and_retracted(seqs, states)
            skipped.update(retracted)

        copies = self._copy_counts(spec, origin, applied)

        # An applied split has no copy if it was compacted or repair is manual. Skip it too.
        for applied_seqs in applied.values():
            skipped.update(seq for seq in applied_seqs if seq not in copies)
        return copies, skipped

    def _copy_counts(
        self, spec: JobSpec, origin: str, seqs_by_replica: dict[str, list[int]]
    ) -> dict[int, bytes]:
        """Fetch each split's counts from the first replica that can provide them."""
        if spec.manual_repair:  # the user decides when counts are copied
            return {}

        copies: dict[int, bytes] = {}
        for replica_name, seqs in seqs_by_replica.items():
            if missing_seqs := [seq for seq in seqs if seq not in copies]:
                copies |= self._fetch_deltas(replica_name, spec.name, origin, missing_seqs)
        return copies

    def _fetch_deltas(
        self, replica_name: str, job: str, origin: str, seqs: list[int]
    ) -> dict[int, bytes]:
        """Return the counts that a replica has for these splits, or {} if it does not respond."""
        try:
            deltas = self.replicas.by_name[replica_name].job(job).deltas(origin, seqs)
        except Unavailable:
            return {}
        return {seq: delta for seq, delta in zip(seqs, deltas, strict=True) if delta is not None}

    def _dequeue(self, spec: JobSpec, claims: list[Claim]) -> None:
        if claims:
            try:
                self._queue(spec, claims[0]).drop(claims[0].origin, claims)
            except Unavailable as error:
                log.warning("%s", error)  # the next worker drops them after the lease expires

    # Count.

    def _count(self, spec: JobSpec, claims: list[Claim], copies: dict[int, bytes]) -> list[Counted]:
        """Return the counts of the claimed splits, without those that failed or were abandoned."""
        begun = time.monotonic()
        batch = []
        for claim in claims:
            if self.stopping():
                break
            counted = self._count_or_copy(spec, claim, copies.get(claim.seq))
            if counted is not None:
                batch.append(counted)

        self._log_work(spec, batch, time.monotonic() - begun)
        return batch

    def _count_or_copy(self, spec: JobSpec, claim: Claim, copy: bytes | None) -> Counted | None:
        """Count a split, unless we have a copy of its counts. Return None if that fails."""
        _log_second_attempt(spec.name, claim)

        cpu_before = time.thread_time()
        notes = RecordNotes()
        try:
            delta = copy if copy else self._count_one(spec, claim, notes)
        except SplitAbandoned as error:
            log.info("%s: %s: abandoned: %s", spec.name, claim.split.describe(), error)
            self._note_waste(spec, claim, time.thread_time() - cpu_before)
            return None
        if isinstance(delta, Failure):
            self._fail(spec, claim, delta)
            return None

        is_copy = copy is not None
        kept_notes = notes if _are_worth_storing(notes, spec, is_copy=is_copy) else None
        cpu_seconds = time.thread_time() - cpu_before
        return Counted(claim, delta, cpu_seconds, is_copy, kept_notes)

    def _log_work(self, spec: JobSpec, batch: list[Counted], seconds: float) -> None:
        """Add a batch that took ``seconds`` to the work log. Copied splits do not count as work."""
        sizes = [counted.claim.split.length for counted in batch if not counted.copied]
        if not sizes:
            return

        # A map-reduce task runs in another process, so we do not know its CPU time.
        cpu_seconds = 0.0 if spec.tasks else sum(counted.seconds for counted in batch)
        ended = steady_clock.now(self.config.jobs)
        work = Work(spec.name, ended, seconds, cpu_seconds, splits=len(sizes), bytes=sum(sizes))
        self._work.add(work)

    def _count_one(self, spec: JobSpec, claim: Claim, notes: RecordNotes) -> bytes | Failure:
        """Count a split, and add what was noticed about its records to ``notes``."""
        if spec.tasks:
            return self._run_task(spec, claim)
        if spec.other_rules:
            return _refusal(spec)

        pieces = open_pieces(claim.split, spec.reading)
        leased_pieces = self._under_lease(spec.name, claim, pieces)
        store = self.replicas.by_name[claim.home].job(spec.name)

        def count() -> bytes:
            delta = self._variants[spec.commit].count(store, spec, leased_pieces, csv_part(pieces))
            notes.add(notes_of(pieces))
            return delta

        return count_split(spec, claim, self.name, pieces, count)

    def _run_task(self, spec: JobSpec, claim: Claim) -> bytes | Failure:
        """Run a map or reduce task. Its counters take the place of a split's word counts."""
        task = plugins.load("map-reduce task")(spec, claim, self.replicas, self.config)
        if spec.other_rules and not task.is_obsolete():
            return _refusal(spec)

        leased_task = self._under_lease(spec.name, claim, task)
        return count_split(spec, claim, self.name, task, lambda: task.counters(leased_task))

    def _under_lease(self, job: str, claim: Claim, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield a split's chunks, raising SplitAbandoned if the lease is lost."""
        for piece in pieces:
            if self._leases.lost(job, claim):
                raise SplitAbandoned("lost the lease")
            yield piece
            self.crash.at("while-counting")

    def _fail(self, spec: JobSpec, claim: Claim, failure: Failure) -> None:
        """Give up the lease on a split that could not be counted, and record why in its queue."""
        may_succeed_elsewhere = failure.host_specific or not failure.final
        if claim.is_speculative and may_succeed_elsewhere:
            return  # the worker that has the lease may still succeed

        reachable = [replica.name for replica in self.replicas.available()]
        other_hosts = [name for name in reachable if name != self.config.host]
        self._leases.release(spec.name, [claim])
        try:
            is_dead = self._queue(spec, claim).fail(
                claim,
                failure.error | {"at": steady_clock.now(self.config.jobs)},
                final=failure.final,
                max_deliveries=self.config.max_deliveries,
                consumer=self.name,
                others=other_hosts if failure.host_specific else (),
            )
        except Unavailable as error:
            log.warning("%s: cannot record the failure: %s", claim.split.describe(), error)
            return

        next_step = "giving up" if is_dead else "will retry if still needed"
        log.error("%s: split failed, %s: %s", spec.name, next_step, failure.error["error"])

    # Commit and release.

    def _commit_and_release(self, spec: JobSpec, batch: list[Counted], leased: list[Claim]) -> None:
        try:
            if batch:
                are_new = self._commit(spec, batch)
                self._note_results(spec, batch, are_new)
        except ShutdownRequested:
            pass  # another worker takes over when the leases expire
        finally:
            self._leases.release(spec.name, leased)
        hold_points.at("after-commit")

    def _commit(self, spec: JobSpec, batch: list[Counted]) -> list[bool]:
        """Commit a batch. For each split, return True unless it had already been committed."""
        self.crash.at("before-commit")
        claims = [counted.claim for counted in batch]
        notes = {counted.claim.seq: counted.notes for counted in batch if counted.notes}
        deltas = [counted.delta for counted in batch]
        if spec.compressed:
            deltas = [compress(delta) for delta in deltas]

        quorum = spec.write_quorum or self.config.write_quorum
        variant = self._variants[spec.commit]
        return self._committer.commit(spec.name, claims, deltas, notes, quorum, variant)

    def _note_results(self, spec: JobSpec, batch: list[Counted], are_new: list[bool]) -> None:
        """Record the CPU time that duplicates wasted, and how many lost splits were copied back."""
        wasted_seconds = 0.0
        copied_count = 0
        for counted, is_new in zip(batch, are_new, strict=True):
            if not is_new:
                wasted_seconds += counted.seconds
            elif counted.copied:
                copied_count += 1

        claim = batch[0].claim  # the whole batch comes from one queue
        if wasted_seconds:
            self._note_waste(spec, claim, wasted_seconds)

        # The queue's replica had lost each copied split and now has it back. Log both events.
        folder = self.config.jobs / spec.name
        repair_logs.note_losses(folder, self._worker, copied=copied_count)
        repair_logs.note_copied(folder, self._worker, {claim.home: copied_count})

    def _note_waste(self, spec: JobSpec, claim: Claim, seconds: float) -> None:
        with suppress(Unavailable):
            self.replicas.by_name[claim.home].job(spec.name).note_waste(seconds)

    def _queue(self, spec: JobSpec, claim: Claim) -> WorkQueue:
        return self.replicas.by_name[claim.home].queue(spec.name)


def _refusal(spec: JobSpec) -> Failure:
    """Fail a split of a job with other rules for good, so that the job ends as incomplete."""
    return Failure({"error": other_rules_note(spec.name)}, final=True, host_specific=False)


def _log_second_attempt(job: str, claim: Claim) -> None:
    """Log a claim if another worker has had the split before."""
    is_first_attempt = claim.deliveries == 1
    if not is_first_attempt:
        reason = "counting a speculative copy" if claim.is_speculative else "taken over"
        log.info("%s: %s: %s", job, claim.split.describe(), reason)


def _are_worth_storing(notes: RecordNotes, spec: JobSpec, *, is_copy: bool) -> bool:
    """Return True if a split's notes hold record counts."""
    if is_copy:  # a copied split was never read here
        return False
    return spec.by_field or notes.records > 0


def _applied_and_retracted(
    seqs: list[int], states: Iterable[tuple[bool, bool]]
) -> tuple[list[int], list[int]]:
    """Sort splits by a replica's reply to `ResultStore.settled`. A split can be in both lists."""
    applied = []
    retracted = []
    for seq, (is_applied, is_retracted) in zip(seqs, states, strict=True):
        if is_applied:
            applied.append(seq)
        if is_retracted:
            retracted.append(seq)
    return applied, retracted


def _short_name(name: str) -> str:
    """Turn a worker's full name, such as "h1/worker-0:4711", into "worker-0"."""
    _host, _, name_and_pid = name.rpartition("/")
    short_name, _, _pid = name_and_pid.partition(":")
    return short_name
