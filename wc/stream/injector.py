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

from faultline_common import host_speed
from faultline_common.wording import plural
from wc.backends.backend_types import DueSplit
from wc.crdt import bitmap
from wc.driver.job_context import JobContext
from wc.errors import Unavailable
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import Stream
from wc.protocol.replies import Sample
from wc.stream.arrivals import POLL_SECONDS, Arrivals

log = logging.getLogger(__name__)

#: Maximum number of splits to enqueue per call.
CALL_SPLITS = 200
#: Retry intervals for when the in-flight limit is reached and when a replica is unreachable.
ROOM_SECONDS, RETRY_SECONDS = 0.005, 0.1
#: How often an idle injector checks whether Redis has lost splits.
LOSS_SECONDS = 1.0
#: The fraction of Redis's memory that may be in use once all in-flight splits are counted, assuming
#: that counts are no larger than their text. The rest is reserved for compaction.
FULL = 0.8
#: How often to measure Redis's memory use, normally and while blocked.
MEMORY_SECONDS, FULL_SECONDS = 1.0, 0.1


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
        self._job, self._origin, self._manifest = job, origin, manifest
        self._queue, self._arrivals = job.own.queue(job.name), arrivals
        # Never drop adopted splits, because that would drop them for every driver.
        self._sheds = stream.policy == "shed" and origin == job.host
        self._grows = bool(stream.watch) and not manifest.revision
        #: Maximum number of this origin's inputs in flight.
        self.max_inputs = max(1, stream.most_inputs // manifest.of)
        self._most_bytes = max(1, stream.most_bytes // manifest.of)
        self._stop_event = threading.Event()
        # How many bytes of the manifest fit in every Redis server, the monotonic time of that
        # measurement, and a message about the fullest server.
        self._memory_until, self._measured_at, self._fullest = 0.0, 0.0, ""
        # The last split enqueued, and the dots that were already settled when sending started.
        self._queued, self._settled_before = 0, b""
        #: Why sending is blocked, or "" if it is not.
        self.blocked_reason = ""
        #: Total time spent blocked, in seconds.
        self.waited = 0.0
        #: The last split sent, the queue length, and the last split either sent or dropped.
        self.high = self.backlog = self.done = 0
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
                self._wait(1.0, f"cannot record new files: {error}")
            except Exception:
                log.exception("%s: failed to send splits from %s", self._job.name, self._origin)
                self._wait(1.0, "unexpected error, see the driver log")

    def end(self) -> None:
        """Stop sending and wait for the thread to exit."""
        self._stop_event.set()
        if self.is_alive():
            self.join()

    def figures(self) -> Sample:
        """Return the injector's metrics for the recorder (wc/driver/recorder.py)."""
        until = self._manifest.inputs_until
        with suppress(Unavailable):
            self.backlog = self._queue.backlog(self._origin)
        return {
            "due": until(self._manifest.due_until(time.time())),
            "injected": until(self.done) - self.shed,
            "shed": self.shed,
            "in_flight": self.in_flight[0],
            "waited": round(self.waited, 3),
            "trouble": self.blocked_reason,
        }

    @property
    def in_flight(self) -> tuple[int, int]:
        """The number of inputs and bytes that have been sent but not yet processed."""
        first = max(0, self.high - self.backlog)
        inputs, size = self._manifest.inputs_until, self._manifest.bytes_until
        return inputs(self.high) - inputs(first), size(self.high) - size(first)

    def _inject(self) -> None:
        """Send splits on schedule, from the position in Redis, which may have rolled back."""
        status = self._job.store.status([self._origin]).origins[self._origin]
        settled = self._settled_before = self._job.settled_anywhere(self._origin, self._manifest)
        self.high = self._queued = status.high
        if self._sheds:  # under other policies, a retraction means that a file was replaced
            dropped = self._job.store.dot_sets(self._origin).retracted
            self.shed = sum(map(self._manifest.inputs_in, bitmap.members(dropped)))
        self.backlog = self._queue.backlog(self._origin)
        self.done = self.high
        while self.done < self._manifest.total or self._has_arrived():
            seq = self.done + 1
            late = time.time() - self._manifest.due_at(seq)
            if late < 0:
                self.blocked_reason = ""
                if self._stop_event.wait(min(-late, LOSS_SECONDS)):
                    return
                if -late > LOSS_SECONDS:
                    self._require_queued()
                continue
            if self._stop_event.is_set():
                return
            inputs, size = self._room()
            if inputs <= 0 or size <= 0:
                if self._sheds:
                    self._shed(self._ready(seq))
                else:
                    self._wait(ROOM_SECONDS, self._why_no_room())
                continue
            ready = self._ready(seq, inputs, size)
            self.blocked_reason = ""
            new = [due for due in ready if not bitmap.contains(settled, due.seq)]
            if new:
                self._require_queued()
                self.backlog = self._queue.inject(self._origin, new)
                self._job.own.registry.wake(self._job.name)
                self._queued = new[-1].seq
            self.high = self.done = ready[-1].seq
        self.finished = not self._stop_event.is_set()

    def _has_arrived(self) -> bool:
        """Wait for the next file in the watched directory. Return False if the stream has ended.

        Hosts that are not watching the directory just wait for the stream to end.
        """
        schedule, checked = self._manifest.schedule, time.monotonic()
        while self._grows and not self._stop_event.is_set():
            if time.monotonic() - checked >= LOSS_SECONDS:
                self._require_queued()
                checked = time.monotonic()
            if self._arrivals and self._arrivals.take(self._manifest):
                return True
            self.blocked_reason = self._arrivals.trouble if self._arrivals else ""
            if schedule.seconds and time.time() > schedule.begins + schedule.seconds:
                break
            self._stop_event.wait(POLL_SECONDS)
        return False

    def _require_queued(self) -> None:
        """Raise SplitsLost if Redis restarted with older data.

        This needs an explicit check because the client reconnects silently.
        """
        if self._queue.high(self._origin) < self._queued:
            raise SplitsLost

    def _ready(self, seq: int, inputs: float = inf, size: float = inf) -> list[DueSplit]:
        """Return a batch of splits that are due, starting at split number ``seq``.

        Splits are added until the batch reaches CALL_SPLITS splits, ``inputs`` inputs or ``size``
        bytes. The first split is always included.
        """
        now, manifest = time.time(), self._manifest
        ready: list[DueSplit] = []
        for number, split in manifest.splits(seq, seq + CALL_SPLITS - 1):
            if ready and (inputs <= 0 or size <= 0 or manifest.due_at(number) > now):
                break
            split_inputs = manifest.inputs_in(number)
            ready.append(DueSplit(number, split, now - manifest.due_at(number), split_inputs))
            inputs, size = inputs - split_inputs, size - split.length
        return ready

    def _room(self) -> tuple[int, float]:
        """Return how much more can be sent before a limit is reached, as (inputs, bytes)."""
        if time.monotonic() - self._measured_at >= MEMORY_SECONDS:
            self._measure_memory()
        inputs, size = self._left()
        if inputs <= 0 or size <= 0:  # the backlog may have shrunk since the last injection
            self.backlog = self._queue.backlog(self._origin)
            if time.monotonic() - self._measured_at >= FULL_SECONDS:
                self._measure_memory()
            inputs, size = self._left()
        return inputs, size

    def _left(self) -> tuple[int, float]:
        (inputs, size), until = self.in_flight, self._manifest.bytes_until(self.high)
        return self.max_inputs - inputs, min(self._most_bytes - size, self._memory_until - until)

    def _why_no_room(self) -> str:
        inputs, size = self.in_flight
        if inputs >= self.max_inputs:
            return f"{plural(inputs, 'input')} in flight"
        return f"{plural(size, 'byte')} in flight" if size >= self._most_bytes else self._fullest

    def _measure_memory(self) -> None:
        """Work out how much more data this host can send without exhausting Redis's memory.

        Each host gets an equal share of the free memory on the fullest server.
        """
        settled = self._manifest.bytes_until(max(0, self.high - self.backlog))
        self._memory_until, self._measured_at = inf, time.monotonic()
        for name, info in self._job.replicas.ask_all(lambda replica: replica.server()).items():
            used = info.used_memory
            maximum = info.maxmemory
            until = settled + (FULL * maximum - used) / self._manifest.of if maximum else inf
            if until < self._memory_until:
                self._memory_until = until
                self._fullest = f"Redis on {name} is using {used:,} of {maximum:,} bytes"

    def _shed(self, splits: list[DueSplit]) -> None:
        """Drop splits by retracting them, skipping any that were already dropped.

        The replica that holds the queue must acknowledge the retraction. Otherwise, the retraction
        might not be recorded anywhere, and workers would count the splits when the stream ends.
        """
        new = [due for due in splits if not bitmap.contains(self._settled_before, due.seq)]
        marks = [(due.seq, b"") for due in new]
        answers = self._job.counter.ask_all(lambda store: store.retract(self._origin, marks))
        if self._job.host not in answers:
            raise Unavailable(self._job.host, "no response while recording dropped files")
        self.shed += sum(due.inputs for due in new)
        self.done = splits[-1].seq

    def _wait(self, seconds: float, reason: str) -> None:
        begun, self.blocked_reason = time.monotonic(), reason
        self._stop_event.wait(host_speed.scaled(seconds))
        self.waited += time.monotonic() - begun
