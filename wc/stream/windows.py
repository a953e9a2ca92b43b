"""Compute the most frequent words in each time window of a stream.

A split belongs to the window in which it was due, no matter when it is counted. Once all of a
window's splits are finished, their counts are added up and the window is closed. An input that is
still unfinished LATE_SECONDS after the window ends is reported as late, but still counts toward
that window. One driver, the sum leader (wc/driver/publisher.py), closes the windows. It stores
them on every replica so that another driver can take over.

When a stream watches a directory, only the watching driver knows which files have arrived. That
driver closes windows while the stream is running, and the sum leader closes the final windows.
"""

from __future__ import annotations

import json
import math
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set

from wc.counts.tally import new_tally
from wc.crdt.batching import slices
from wc.crdt.status import JobStatus
from wc.driver.job_context import JobContext
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.schedule import TICK
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import Stream

#: How many top words to keep per window.
WORDS = 20
#: Inputs are late if they are still unsettled this long after their window ends.
LATE_SECONDS = 1.0
#: The batch size for summing deltas and for copying windows.
BATCH = 500
#: Look up at most this many windows individually. Beyond that, list all stored window numbers.
MAX_LOOKUPS = 100


class Windows:
    """Computes and stores the results for each of a stream's time windows.

    ``manifests`` contains the manifests available on this host. The other manifests are loaded from
    the replica as they appear. Each call examines only the windows that are still open, so the cost
    does not grow over time. Methods raise Unavailable if the local replica does not respond.
    """

    def __init__(
        self,
        job: JobContext,
        stream: Stream,
        origins: Iterable[str],
        manifests: Mapping[str, StreamManifest],
    ) -> None:
        self._counter, self._store = job.counter, job.store
        self._seconds, self._begins = stream.window, stream.schedule.begins
        self._watches, self._sheds = bool(stream.watch), stream.policy == "shed"
        self._origins, self._manifests = set(origins), dict(manifests)
        self._length = _length(self._manifests, {})
        # The first open window, and any later windows that are already closed.
        self._first_open, self._closed = 0, set[int]()
        self._is_checked = False  # True once the final recheck of all windows has started
        self._late: dict[int, int] = {}
        self._totals: dict[str, int] = {}  # split counts for origins that have finished sending

    def close(self, status: JobStatus, away: Set[str]) -> bool:
        """Close every time window that has ended and has no outstanding splits.

        Returns True once all windows are closed and their results are stored on every reachable
        replica. ``away`` lists the unreachable replicas.
        """
        if not self._has_all_manifests() or not self._close(status, time.time() - self._begins):
            return False
        if not self._share(away):
            return False
        if not self._is_checked:  # Redis may have lost closed windows
            self._is_checked, self._first_open, self._closed = True, 0, set()
            return False
        return True

    def close_until(self, status: JobStatus, until: float) -> None:
        """Close the time windows that ended before the Unix time ``until``.

        This is used while a stream is watching a directory. Every file that arrived before
        ``until`` must already be in the manifest.
        """
        now = until - self._begins
        self._length = now + self._seconds  # keep the current window open
        self._close(status, now)

    def _has_all_manifests(self) -> bool:
        """Load other hosts' manifests from the replica. Return False if any is still missing."""
        for origin in self._origins - self._manifests.keys():
            copy = self._store.manifest_copy(origin)
            # For a watched directory, revision 0 is just the initial empty manifest.
            if copy is None or (self._watches and not copy[0]):
                return False
            manifest = manifest_file.unpack(copy[1])
            assert isinstance(manifest, StreamManifest)  # noqa: S101
            self._manifests[origin] = manifest
            self._length = _length(self._manifests, {})
        return True

    def _close(self, status: JobStatus, now: float) -> bool:
        for name, origin in status.origins.items():
            if origin.total is not None:  # the stream may have been ended early
                self._totals[name] = origin.total
        if self._totals.keys() == status.origins.keys():
            now = self._length = _length(self._manifests, self._totals)
        end = math.ceil(self._length / self._seconds)
        until = end if now >= self._length else min(end, max(0, math.floor(now / self._seconds)))
        over = [n for n in range(self._first_open, until) if n not in self._closed]
        self._closed |= self._closed_by_others(over)
        for number in over:
            if number not in self._closed and self._close_one(number, now):
                self._closed.add(number)
        while self._first_open in self._closed:
            self._closed.remove(self._first_open)
            self._first_open += 1
        return self._first_open >= end

    def _closed_by_others(self, numbers: list[int]) -> set[int]:
        """Return the windows in ``numbers`` that are already closed, possibly by another driver."""
        if len(numbers) > MAX_LOOKUPS:
            return self._store.window_numbers().intersection(numbers)
        found = zip(numbers, self._store.packed_windows(numbers), strict=True)
        return {number for number, window in found if window is not None}

    def _close_one(self, number: int, now: float) -> bool:
        """Close a time window if it has no outstanding splits. Return True if it was closed."""
        counted, missing, unsettled = defaultdict[str, dict[int, int]](dict), 0, {}
        for origin, inputs in self._splits(number):
            dots = self._store.settled(origin, list(inputs)) if inputs else []
            for (seq, size), (applied, retracted) in zip(inputs.items(), dots, strict=True):
                if retracted:
                    missing += size if self._sheds else 0  # replaced files are not missing
                elif applied:
                    counted[origin][seq] = size
                else:
                    unsettled[f"{origin}/{seq}"] = size
        dead = self._store.dead() if unsettled else {}
        if late := sum(size for dot, size in unsettled.items() if dot not in dead):
            if now >= self._end(number) + LATE_SECONDS:
                self._late.setdefault(number, late)
            return False
        missing += sum(unsettled.values())
        if counted or missing:
            self._write(number, counted, missing)
        return True

    def _share(self, away: Set[str]) -> bool:
        """Copy the results for each time window to the replicas that are missing them.

        Returns True if every replica is now up to date, apart from those listed in ``away``.
        """
        stored = self._counter.ask_all(lambda store: store.window_numbers())
        for name, numbers in stored.items():
            store = self._counter.stores[name]
            for source, others in stored.items():
                lacks = sorted(others - numbers)
                numbers.update(others)
                for batch in slices(lacks, BATCH):
                    found = self._counter.stores[source].packed_windows(batch)
                    for number, window in zip(batch, found, strict=True):
                        if window is not None:
                            store.keep_window(number, window.decode())
        return self._counter.stores.keys() - stored.keys() <= away

    def _end(self, number: int) -> float:
        return min(self._length, (number + 1) * self._seconds)

    def _splits(self, number: int) -> Iterator[tuple[str, dict[int, int]]]:
        """Yield (origin, {seq: number of inputs}) for the splits that were due in a window."""
        for origin, manifest in self._manifests.items():
            # Watched files may arrive just before the schedule starts.
            first = manifest.due_before(number * self._seconds) if number else 0
            last = manifest.due_before((number + 1) * self._seconds)
            seqs = range(first + 1, min(last, self._totals.get(origin, last)) + 1)
            yield origin, {seq: manifest.inputs_in(seq) for seq in seqs}

    def _write(self, number: int, counted: Mapping[str, Mapping[int, int]], missing: int) -> None:
        """Add up the counts for a time window and store the result.

        ``missing`` is the number of inputs that were not counted.
        """
        tally, total = new_tally(), 0
        for origin, inputs in counted.items():
            for batch in slices(list(inputs), BATCH):
                deltas = self._counter.find_deltas(origin, batch)
                tally.add(*deltas.values())
                total += sum(inputs[seq] for seq in deltas)
                # Compacted deltas may be unavailable, for example on a replacement host.
                missing += sum(inputs[seq] for seq in batch if seq not in deltas)
        words = sorted(tally.first(WORDS).items(), key=lambda row: (-row[1], row[0]))
        window = {
            "from": number * self._seconds,
            "to": self._end(number),
            "inputs": total,
            "late": self._late.pop(number, 0),
            "missing": missing,
            "words": words,
        }
        self._counter.ask_all(lambda store: store.keep_window(number, json.dumps(window)))


def _length(manifests: Mapping[str, StreamManifest], totals: Mapping[str, int]) -> float:
    """Return the stream's duration in seconds, based on the scheduled time of its last split.

    ``totals`` holds the final number of splits for each host that has finished sending.
    """
    last = {m: min(m.total, totals.get(origin, m.total)) for origin, m in manifests.items()}
    return max((m.due[total - 1] + TICK for m, total in last.items() if total), default=0.0)


def open_windows(job: JobContext) -> Windows | None:
    """Create the object that tracks a stream's time windows.

    Returns None if the job does not use windows, or if its files were updated or retracted after
    the stream finished (wc/stream/ended.py).
    """
    spec, folder = job.spec, job.folder
    if spec.stream is None or not spec.stream.window:
        return None
    manifests = {origin: folder.planned_manifest(origin) for origin in spec.origins}
    manifests[job.host] = folder.manifest()
    if not isinstance(manifests[job.host], StreamManifest):
        return None
    if spec.stream.watch:  # the file list is not known until the stream ends
        del manifests[spec.origins[0]]
    known = {o: m for o, m in manifests.items() if isinstance(m, StreamManifest)}
    return Windows(job, spec.stream, spec.origins, known)
