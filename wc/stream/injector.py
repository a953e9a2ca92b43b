"""Enqueue a stream's splits on schedule, regardless of how fast they are counted.

The load is open-loop, so a slow system shows up as higher latency rather than a lower input rate.
When too much work is in flight, new splits either wait or are dropped. Time spent waiting is
included in a split's latency. Dropped splits are retracted on every replica.

Each enqueue call returns the queue length, n. Because the queue is FIFO, it is assumed to hold the
last n splits that were sent.
"""

from __future__ import annotations

import logging
import threading
import time
from contextlib import suppress
from math import inf
from typing import NamedTuple

from faultline_common import host_speed
from faultline_common.wording import plural
from wc.backends.backend_types import DueSplit
from wc.crdt import bitmap
from wc.driver.job_context import JobContext
from wc.errors import Unavailable
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import Stream
from wc.protocol.job_progress import Sample
from wc.stream.arrivals import POLL_SECONDS, Arrivals

log = logging.getLogger(__name__)

#: Maximum number of splits to enqueue per call.
CALL_SPLITS = 200
#: How long to wait at the in-flight limit before checking for room again.
ROOM_SECONDS = 0.005
#: How long to wait before retrying after a replica was unreachable.
RETRY_SECONDS = 0.1
#: How long to wait before retrying after any other error.
ERROR_SECONDS = 1.0
#: How often an idle injector checks whether Redis has lost splits.
LOSS_SECONDS = 1.0
#: The fraction of Redis's memory that may be in use once all in-flight splits are counted, assuming
#: that counts are no larger than their text. The rest is reserved for compaction.
USABLE_MEMORY = 0.8
#: How often to measure Redis's memory use.
MEMORY_SECONDS = 1.0
#: How often to measure it while sending is blocked.
FULL_SECONDS = 0.1


class Room(NamedTuple):
    """How much more input can be sent before a limit is reached."""

    inputs: float
    bytes: float

    @property
    def is_exhausted(self) -> bool:
        return self.inputs <= 0 or self.bytes <= 0


UNLIMITED = Room(inf, inf)


class InFlight(NamedTuple):
    """The input that has been sent but not yet processed."""

    inputs: int
    bytes: int


class SplitsLost(Exception):
    """Redis has rolled back to an earlier state and lost queued splits."""


class Injector(threading.Thread):
    """A thread that adds a stream's splits to the queue on schedule.

    After a restart, it resumes where it left off.
    """

    def __init__(
        self,
        job: JobContext,
        origin: str,
        manifest: StreamManifest,
        stream: Stream,
        arrivals: Arrivals | None = None,
    ) -> None:
        super().__init__(name=f"inject-{job.name}-{origin}", daemon=True)
        self._job = job
        self._origin = origin
        self._manifest = manifest
        self._queue = job.own.queue(job.name)
        self._arrivals = arrivals
        self._stop_event = threading.Event()

        # Never drop adopted splits, because that would drop them for every driver.
        self._sheds = stream.policy == "shed" and origin == job.host
        self._grows = bool(stream.watch) and not manifest.is_truncated
        #: Maximum number of this origin's inputs in flight.
        self.max_inputs = max(1, stream.most_inputs // manifest.host_count)
        self._max_bytes = max(1, stream.most_bytes // manifest.host_count)

        self._bytes_that_fit = 0.0  # how much of the manifest every Redis server has room for
        self._measured_at = 0.0  # the monotonic time of that measurement
        self._memory_reason = ""  # a message about the fullest server

        self._settled_before = b""  # the splits that were already settled when sending started
        #: Why sending is blocked, or "" if it is not.
        self.blocked_reason = ""
        #: Total time spent blocked, in seconds.
        self.waited = 0.0

        # Three positions in the manifest. They differ only if splits are skipped or dropped.
        self._last_queued = 0  # the last split that was added to the queue
        self.high = 0  # the last one that was queued, or skipped because it was already settled
        self.done = 0  # the last one that was queued, skipped or dropped

        #: The length of the queue.
        self.backlog = 0
        #: Number of dropped inputs.
        self.shed = 0
        #: True once every split has been sent or dropped.
        self.finished = False

    def run(self) -> None:
        while not self._stop_event.is_set():
            try:
                self._inject()
                return
            except SplitsLost:
                log.warning(
                    "%s: Redis lost splits from %s, resending them", self._job.name, self._origin
                )
            except Unavailable as error:
                self._wait(RETRY_SECONDS, str(error))
            except OSError as error:
                self._wait(ERROR_SECONDS, f"cannot record new files: {error}")
            except Exception:
                log.exception("%s: failed to send splits from %s", self._job.name, self._origin)
                self._wait(ERROR_SECONDS, "unexpected error, see the driver log")

    def end(self) -> None:
        """Stop sending and wait for the thread to exit."""
        self._stop_event.set()
        if self.is_alive():
            self.join()

    def figures(self) -> Sample:
        """Return the injector's metrics for the recorder (wc/driver/recorder.py)."""
        with suppress(Unavailable):
            self.backlog = self._queue.backlog(self._origin)

        last_due = self._manifest.due_until(self._job.now())
        return {
            "due": self._manifest.inputs_until(last_due),
            "injected": self._manifest.inputs_until(self.done) - self.shed,
            "shed": self.shed,
            "in_flight": self.in_flight.inputs,
            "waited": round(self.waited, 3),
            "trouble": self.blocked_reason,
        }

    @property
    def in_flight(self) -> InFlight:
        manifest = self._manifest
        processed = self._last_processed()
        return InFlight(
            inputs=manifest.inputs_until(self.high) - manifest.inputs_until(processed),
            bytes=manifest.bytes_until(self.high) - manifest.bytes_until(processed),
        )

    def _last_processed(self) -> int:
        """Return the last split that has left the queue, assuming that they leave in order."""
        return max(0, self.high - self.backlog)

    def _inject(self) -> None:
        """Send splits on schedule, until there are no more or the injector is stopped."""
        self._load_position()
        while self._await_unsent_split():
            if self._stop_event.is_set():
                return

            seq = self.done + 1
            seconds_until_due = self._manifest.due_at(seq) - self._job.now()
            if seconds_until_due > 0:
                self._idle(seconds_until_due)
            else:
                self._handle_due_splits(seq)

        self.finished = not self._stop_event.is_set()

    def _await_unsent_split(self) -> bool:
        """Return True once there is a split to send, or False if the stream has no more."""
        if self.done < self._manifest.total:
            return True
        return self._wait_for_arrival()

    def _load_position(self) -> None:
        """Find out how far the stream has got according to Redis, which may have rolled back."""
        job = self._job
        status = job.store.status([self._origin]).origins[self._origin]
        self._settled_before = job.settled_anywhere(self._origin, self._manifest)
        self.high = status.high
        self._last_queued = status.high

        if self._sheds:
            # Dropped splits are stored as retractions. Other policies only retract replaced files.
            dropped = bitmap.members(job.store.dot_sets(self._origin).retracted)
            self.shed = sum(self._manifest.inputs_in(seq) for seq in dropped)
        self.backlog = self._queue.backlog(self._origin)
        self.done = self.high

    def _idle(self, seconds_until_due: float) -> None:
        """Wait for the next split, but interrupt a long wait to check that none have been lost."""
        self.blocked_reason = ""
        is_stopped = self._stop_event.wait(min(seconds_until_due, LOSS_SECONDS))
        if not is_stopped and seconds_until_due > LOSS_SECONDS:
            self._require_queued()

    def _handle_due_splits(self, first: int) -> None:
        """Send the splits that are due. If there is no room, drop them or wait for a moment."""
        room = self._room()
        if not room.is_exhausted:
            self._send(self._due_splits(first, room))
        elif self._sheds:
            self._shed(self._due_splits(first, UNLIMITED))
        else:
            self._wait(ROOM_SECONDS, self._why_no_room())

    def _send(self, splits: list[DueSplit]) -> None:
        """Enqueue the splits that still need counting, and move on to the end of the batch."""
        self.blocked_reason = ""
        if unsettled := self._unsettled(splits):
            self._require_queued()
            self.backlog = self._queue.inject(self._origin, unsettled)
            self._job.own.registry.wake(self._job.name)
            self._last_queued = unsettled[-1].seq

        self.high = splits[-1].seq
        self.done = self.high

    def _unsettled(self, splits: list[DueSplit]) -> list[DueSplit]:
        """Leave out the splits that were counted or dropped before sending started."""
        return [split for split in splits if not bitmap.contains(self._settled_before, split.seq)]

    def _wait_for_arrival(self) -> bool:
        """Wait for the next file in the watched directory. Return False if the stream has ended.

        Hosts that are not watching the directory just wait for the stream to end.
        """
        checked_at = time.monotonic()
        while self._grows and not self._stop_event.is_set():
            if time.monotonic() - checked_at >= LOSS_SECONDS:
                self._require_queued()
                checked_at = time.monotonic()

            if self._arrivals and self._arrivals.take(self._manifest):
                return True
            self.blocked_reason = self._arrivals.trouble if self._arrivals else ""

            if self._is_out_of_time():
                break
            self._stop_event.wait(POLL_SECONDS)
        return False

    def _is_out_of_time(self) -> bool:
        schedule = self._manifest.schedule
        return bool(schedule.seconds) and self._job.now() > schedule.begins + schedule.seconds

    def _require_queued(self) -> None:
        """Raise SplitsLost if Redis restarted with older data.

        This needs an explicit check because the client reconnects silently.
        """
        if self._queue.high(self._origin) < self._last_queued:
            raise SplitsLost

    def _due_splits(self, first: int, room: Room) -> list[DueSplit]:
        """Return a batch of splits that are due, starting at split number ``first``.

        The batch ends after CALL_SPLITS splits, or when it has used up the ``room``. The first
        split is always included.
        """
        now = self._job.now()
        inputs_left, bytes_left = room
        batch: list[DueSplit] = []
        for seq, split in self._manifest.splits(first, first + CALL_SPLITS - 1):
            seconds_late = now - self._manifest.due_at(seq)
            is_due = seconds_late >= 0
            if batch and not is_due:
                break

            inputs = self._manifest.inputs_in(seq)
            batch.append(DueSplit(seq, split, seconds_late, inputs))
            inputs_left -= inputs
            bytes_left -= split.length
            if inputs_left <= 0 or bytes_left <= 0:
                break
        return batch

    def _room(self) -> Room:
        """Return how much more can be sent, asking Redis only if our figures are too old."""
        if time.monotonic() - self._measured_at >= MEMORY_SECONDS:
            self._measure_memory()
        room = self._estimate_room()
        if not room.is_exhausted:
            return room

        # The workers may have made room since we last looked.
        self.backlog = self._queue.backlog(self._origin)
        if time.monotonic() - self._measured_at >= FULL_SECONDS:
            self._measure_memory()
        return self._estimate_room()

    def _estimate_room(self) -> Room:
        in_flight = self.in_flight
        room_in_queue = self._max_bytes - in_flight.bytes
        room_in_memory = self._bytes_that_fit - self._manifest.bytes_until(self.high)
        return Room(self.max_inputs - in_flight.inputs, min(room_in_queue, room_in_memory))

    def _why_no_room(self) -> str:
        in_flight = self.in_flight
        if in_flight.inputs >= self.max_inputs:
            return f"{plural(in_flight.inputs, 'input')} in flight"
        if in_flight.bytes >= self._max_bytes:
            return f"{plural(in_flight.bytes, 'byte')} in flight"
        return self._memory_reason

    def _measure_memory(self) -> None:
        """Update ``_bytes_that_fit``, the total input that this host can send before Redis is full.

        The total is the input that has already been processed, plus this host's share of the free
        memory on the fullest server. All hosts get equal shares.
        """
        processed_bytes = self._manifest.bytes_until(self._last_processed())
        self._bytes_that_fit = inf
        self._measured_at = time.monotonic()

        servers = self._job.replicas.ask_all(lambda replica: replica.server())
        for name, server in servers.items():
            if not server.maxmemory:  # unlimited
                continue
            free_bytes = USABLE_MEMORY * server.maxmemory - server.used_memory
            bytes_that_fit = processed_bytes + free_bytes / self._manifest.host_count
            if bytes_that_fit < self._bytes_that_fit:
                self._bytes_that_fit = bytes_that_fit
                self._memory_reason = (
                    f"Redis on {name} is using {server.used_memory:,} of {server.maxmemory:,} bytes"
                )

    def _shed(self, splits: list[DueSplit]) -> None:
        """Drop splits by retracting them, skipping any that were already dropped.

        The replica that holds the queue must acknowledge the retraction. Otherwise, the retraction
        might not be recorded anywhere, and workers would count the splits when the stream ends.
        """
        dropped = self._unsettled(splits)
        retractions = [(split.seq, b"") for split in dropped]  # there are no counts to subtract
        answers = self._job.counter.ask_all(lambda store: store.retract(self._origin, retractions))
        if self._job.host not in answers:
            raise Unavailable(self._job.host, "no response while recording dropped files")

        self.shed += sum(split.inputs for split in dropped)
        self.done = splits[-1].seq

    def _wait(self, seconds: float, reason: str) -> None:
        self.blocked_reason = reason
        begun = time.monotonic()
        self._stop_event.wait(host_speed.scaled(seconds))
        self.waited += time.monotonic() - begun
