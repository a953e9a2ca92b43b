"""A stream's manifest, which combines a host's inputs with a schedule.

The inputs and the schedule determine the contents and due time of every split. The manifest
therefore does not grow as splits are sent. A driver that restarts, or takes over from another host,
computes exactly the same splits. Small files that are due in the same tick share a split.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterable, Sequence
from copy import copy

from wc.crdt import bitmap
from wc.jobs.manifests.manifest import SHARED_BYTES, Manifest
from wc.jobs.manifests.schedule import TICK, Schedule
from wc.jobs.manifests.splits import FileSplit, SharedFile, SharedSplit, Split

#: Maximum number of files in a shared split. This is usually enough for a whole tick.
SHARED_FILES = 256


class StreamManifest(Manifest):
    """One host's manifest for a stream.

    ``index`` is the host's position in the list of hosts, and ``of`` is the length of that list.
    ``total`` limits the number of splits if the stream was stopped early. In a looping stream, an
    input's words are counted every time it is sent.
    """

    def __init__(
        self,
        schedule: Schedule,
        inputs: Sequence[FileSplit],
        index: int,
        of: int,
        revision: int = 0,
        total: int | None = None,
    ) -> None:
        super().__init__(1, (), revision)
        self.schedule, self.inputs, self.index, self.of = schedule, list(inputs), index, of
        #: When watching a directory, each input's arrival time (in seconds from the start of the
        #: schedule) and the latest split for each path.
        self.arrivals: list[float] = []
        self._latest: dict[str, int] = {}
        #: Splits whose files were renamed and are now counted under the new name.
        self.renamed: list[int] = []
        #: Each split's due time, in seconds from the start of the schedule.
        self.due = array("d")
        # Cumulative input and byte counts. Element n covers the first n splits.
        self._inputs, self._bytes = array("Q", [0]), array("Q", [0])
        self._plan()
        self.total = len(self.due) if total is None else min(total, len(self.due))
        self.total_bytes = self._bytes[self.total]

    def _plan(self) -> None:
        begin, limit = 0, 1 << 62 if self.schedule.loop and self.inputs else len(self.inputs)
        for tick, number in self.schedule.due(self.index, self.of):
            if begin >= limit:
                return
            end = min(begin + number, limit)
            inputs = [self.inputs[index % len(self.inputs)] for index in range(begin, end)]
            self._add(inputs, tick * TICK)
            begin = end

    def _add(self, inputs: Iterable[FileSplit], due: float) -> None:
        """Append splits for a group of inputs that are due at the same time."""
        joins = size = 0  # file count and size of the split being filled
        for file in inputs:
            alone = file.compression != "none" or file.length < file.size
            if not alone and 0 < joins < SHARED_FILES and size + file.length <= SHARED_BYTES:
                joins, size = joins + 1, size + file.length
                self._inputs[-1] += 1
                self._bytes[-1] += file.length
            else:
                joins, size = 0 if alone else 1, file.length
                self.due.append(due)
                self._inputs.append(self._inputs[-1] + 1)
                self._bytes.append(self._bytes[-1] + file.length)

    def append(self, file: FileSplit, due: float) -> None:
        """Add a split for a newly arrived file, and retract any previous version of the file.

        ``due`` is the arrival time, in seconds from the start of the schedule.
        """
        if (earlier := self._latest.get(file.path)) is not None:
            insort(self._retracted, earlier)
        self.inputs.append(file)
        self.arrivals.append(due)
        self._add([file], due)
        self._latest[file.path] = self.total = len(self.due)
        self.total_bytes = self._bytes[self.total]

    def latest(self, path: str) -> int:
        """Return the split number for the latest version of a file, or 0 if there is none."""
        return self._latest.get(path, 0)

    def contains(self, file: FileSplit) -> bool:
        """Return True if ``file`` is in the manifest and has not changed since it was added."""
        seq = self.latest(file.path)
        return seq > 0 and self.inputs[seq - 1] == file

    def retract_renamed(self, seq: int) -> None:
        """Retract a renamed file's split, unless a newer version of the file has been added."""
        self.renamed.append(seq)
        path = self.inputs[seq - 1].path
        if self.latest(path) == seq:
            del self._latest[path]
            insort(self._retracted, seq)

    def truncated(self, total: int) -> StreamManifest:
        """Return a new revision of the manifest that keeps only the first ``total`` splits."""
        revised = copy(self)
        revised.revision, revised.total = self.revision + 1, total
        revised.total_bytes = self._bytes[total]
        return revised

    @property
    def files(self) -> int:
        return self._inputs[self.total]

    @property
    def unsent(self) -> int:
        """The number of inputs still unsent when the stream ends. Always 0 for a looping stream."""
        return 0 if self.schedule.loop else max(0, len(self.inputs) - self.files)

    def inputs_until(self, seq: int) -> int:
        return self._inputs[seq]

    def bytes_until(self, seq: int) -> int:
        """Return the combined size of the first ``seq`` splits, in bytes."""
        return self._bytes[seq]

    def due_before(self, seconds: float) -> int:
        """Return how many splits are due within ``seconds`` of the start of the stream."""
        return min(self.total, bisect_left(self.due, seconds - TICK / 2))

    def due_until(self, now: float) -> int:
        """Return how many splits are due by ``now``, which is a Unix timestamp."""
        return min(self.total, bisect_right(self.due, now - self.schedule.begins))

    def due_at(self, seq: int) -> float:
        """Return a split's due time as a Unix timestamp."""
        return self.schedule.begins + self.due[seq - 1]

    def _split(self, seq: int) -> Split:
        indices = range(self._inputs[seq - 1], self._inputs[seq])
        first, *others = (self.inputs[index % len(self.inputs)] for index in indices)
        if not others:
            return first
        return SharedSplit(tuple(SharedFile(f.path, f.size, f.mtime_ns) for f in (first, *others)))

    def counted(self, without: bytes) -> Counter[FileSplit]:
        """Return how often each input occurs, ignoring the splits in the bitmap ``without``."""
        times: Counter[int] = Counter()  # keyed by input index
        for seq in range(1, self.total + 1):
            if not bitmap.contains(without, seq):
                times.update(i % len(self.inputs) for i in range(*self._inputs[seq - 1 : seq + 1]))
        return Counter({self.inputs[index]: number for index, number in times.items()})
