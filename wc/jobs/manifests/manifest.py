"""The manifest: the durable list of one origin's splits, on the driver's disk.

An entry is a file, whose splits have consecutive sequence numbers and equal lengths, so they are
computed and not stored; or several small files that share one split (small_files.py). So
memory and disk (manifest_file.py) grow with the number of files, not of splits. Sequence
numbers are dense, 1..n. The manifest is complete and fsynced before the first split is enqueued.

A revision retracts files that changed or were deleted, and appends new ones, so a sequence number
always means the same split. A shared split is retracted as a whole; those of its files that still
count are appended again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from wc.jobs.manifests.splits import Compression, FileSplit, SharedFile, SharedSplit, Split


class ManifestError(Exception):
    """A manifest is damaged. The message names it and says what to do."""


class InputFile(NamedTuple):
    """An input file. Size in bytes, mtime in nanoseconds; ``whole`` if it must not be cut."""

    path: str
    size: int
    mtime_ns: int
    compression: Compression
    whole: bool
    retracted: bool = False


#: A file, or several that share a split: these are uncompressed, and all or none are retracted.
Entry = InputFile | tuple[InputFile, ...]


class Manifest:
    """An origin's entries in order, and their splits: a file is cut every ``split_bytes`` bytes.

    ``total`` is the number of splits, ``total_bytes`` the bytes of files that are not retracted.
    """

    def __init__(self, split_bytes: int, entries: Iterable[Entry], revision: int = 0) -> None:
        self.split_bytes = split_bytes
        self.revision = revision
        self.entries = list(entries)
        self._first: list[int] = []  # the sequence number of each entry's first split
        self._retracted: list[int] = []
        self.live: list[InputFile] = []
        """The files that are not retracted."""
        seq = 1
        for entry in self.entries:
            self._first.append(seq)
            following = seq + self._splits_of(entry)
            if is_retracted(entry):
                self._retracted += range(seq, following)
            else:
                self.live += files_of(entry)
            seq = following
        self.total = seq - 1
        self.total_bytes = sum(file.size for file in self.live)

    @property
    def files(self) -> int:
        """Number of files that are not retracted; of a stream, number of inputs."""
        return len(self.live)

    def inputs_until(self, seq: int) -> int:
        """Return the number of inputs in splits 1..seq: a stream's files, else the splits."""
        return seq

    def retracted(self) -> list[int]:
        """Return the sequence numbers of retracted splits, ascending."""
        return self._retracted

    def revise(self, revision: int, retract: Iterable[str], added: Iterable[Entry]) -> Manifest:
        """Return the next revision: live files at these paths retracted, and ``added`` appended.

        Live files that share a split with a retracted one are appended again, before ``added``.
        Raises ValueError for a path that is not live.
        """
        names = set(retract)
        if unknown := names - {file.path for file in self.live}:
            raise ValueError(
                f"These files are not part of the job: {', '.join(sorted(unknown)[:5])}."
            )
        entries: list[Entry] = []
        recounted: list[Entry] = []
        for entry in self.entries:
            if not _has_live(entry, names):
                entries.append(entry)
                continue
            entries.append(entry_of([file._replace(retracted=True) for file in files_of(entry)]))
            if rest := [file for file in files_of(entry) if file.path not in names]:
                recounted.append(entry_of(rest))
        return Manifest(self.split_bytes, [*entries, *recounted, *added], revision)

    def recounted(self, retract: Iterable[str]) -> list[InputFile]:
        """Return the live files that ``revise`` would append again."""
        names = set(retract)
        revised = (entry for entry in self.entries if _has_live(entry, names))
        return [file for entry in revised for file in files_of(entry) if file.path not in names]

    def cut_files(self) -> Iterator[tuple[InputFile, range]]:
        """Yield the files of more than one split that are not retracted, each with its splits."""
        ends = [*self._first[1:], self.total + 1]
        for entry, first, end in zip(self.entries, self._first, ends, strict=False):
            if end - first > 1 and isinstance(entry, InputFile) and not entry.retracted:
                yield entry, range(first, end)

    def _splits_of(self, entry: Entry) -> int:
        if not isinstance(entry, InputFile) or entry.whole or entry.size == 0:
            return 1
        return -(-entry.size // self.split_bytes)

    def split(self, seq: int) -> Split:
        """Return the split with sequence number ``seq``, 1..total."""
        if not 1 <= seq <= self.total:
            raise IndexError(f"The split number must be between 1 and {self.total}, got {seq}.")
        return self._split(bisect_right(self._first, seq) - 1, seq)

    def splits(self, first: int, last: int) -> Iterator[tuple[int, Split]]:
        """Yield (seq, split) for first <= seq <= last."""
        index = bisect_right(self._first, first) - 1
        for seq in range(first, min(last, self.total) + 1):
            while index + 1 < len(self._first) and self._first[index + 1] <= seq:
                index += 1
            yield seq, self._split(index, seq)

    def _split(self, index: int, seq: int) -> Split:
        entry = self.entries[index]
        if not isinstance(entry, InputFile):
            return SharedSplit(tuple(SharedFile(f.path, f.size, f.mtime_ns) for f in entry))
        if entry.whole:
            offset, length = 0, entry.size
        else:
            offset = (seq - self._first[index]) * self.split_bytes
            length = min(self.split_bytes, entry.size - offset)
        return FileSplit(entry.path, offset, length, entry.size, entry.mtime_ns, entry.compression)


def files_of(entry: Entry) -> tuple[InputFile, ...]:
    """Return an entry's files: one, or those that share a split."""
    return (entry,) if isinstance(entry, InputFile) else entry


def entry_of(files: Sequence[InputFile]) -> Entry:
    """Return the entry of a file, or of several that share a split."""
    return files[0] if len(files) == 1 else tuple(files)


def is_retracted(entry: Entry) -> bool:
    """Return True if the entry's splits are retracted."""
    return files_of(entry)[0].retracted


def _has_live(entry: Entry, paths: set[str]) -> bool:
    return not is_retracted(entry) and any(file.path in paths for file in files_of(entry))
