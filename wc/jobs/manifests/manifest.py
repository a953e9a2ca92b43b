"""The manifest, a durable list of one origin's splits.

Each entry is either a single file or a group of small files that share a split. A file's splits
have a fixed size and consecutive sequence numbers, so they are computed rather than stored.
Memory and disk use therefore depend on the number of files, not the number of splits.
Sequence numbers run from 1 to n without gaps. The whole manifest is fsynced (manifest_file.py)
before the first split is enqueued.

A revision retracts changed or deleted files and appends new files, so a sequence number always
refers to the same split. A shared split is retracted as a whole, and its unaffected files are
appended again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from wc.errors import WordCountError
from wc.jobs.manifests.splits import Compression, FileSplit, SharedFile, SharedSplit, Split

#: Maximum size of a shared split, unless the job's split size is smaller. Larger files never share
#: a split, because retracting one of them would mean recounting the others.
SHARED_BYTES = 256 * 1024
#: How many files an error message lists by name.
MAX_LISTED = 5


class ManifestError(WordCountError):
    """A manifest is corrupt, too large or in an unsupported format."""


class InputFile(NamedTuple):
    """An input file and its metadata. ``whole`` is True if it cannot be divided into splits."""

    path: str
    size: int
    mtime_ns: int
    compression: Compression
    whole: bool
    retracted: bool = False


#: A single file, or a group of uncompressed files that share a split and are retracted together.
Entry = InputFile | tuple[InputFile, ...]


class Manifest:
    """A host's ordered list of input files, divided into splits.

    ``split_bytes`` is the split size and ``total`` is the number of splits. ``total_bytes`` is the
    input size, excluding retracted files.
    """

    def __init__(self, split_bytes: int, entries: Iterable[Entry], revision: int = 0) -> None:
        self.split_bytes = split_bytes
        self.revision = revision
        self.entries = list(entries)
        self._first: list[int] = []  # the sequence number of each entry's first split
        self._retracted: list[int] = []
        #: The files that are not retracted.
        self.live: list[InputFile] = []

        first = 1
        for entry in self.entries:
            self._first.append(first)
            end = first + self._splits_of(entry)
            if is_retracted(entry):
                self._retracted += range(first, end)
            else:
                self.live += files_of(entry)
            first = end

        self.total = first - 1
        self.total_bytes = sum(file.size for file in self.live)

    @property
    def files(self) -> int:
        """The number of input files, excluding retracted files.

        In a stream, a file is counted each time it is sent, as is each batch of records.
        """
        return len(self.live)

    def inputs_until(self, seq: int) -> int:
        """Return the number of inputs in the first ``seq`` splits.

        In an ordinary job, each split counts as one input. StreamManifest overrides this method to
        count individual files.
        """
        return seq

    def inputs_in(self, seq: int) -> int:
        return self.inputs_until(seq) - self.inputs_until(seq - 1)

    def retracted(self) -> list[int]:
        """Return the sequence numbers of the retracted splits in ascending order."""
        return self._retracted

    def revise(self, revision: int, retract: Iterable[str], added: Iterable[Entry]) -> Manifest:
        """Return a new revision that retracts the paths in ``retract`` and appends ``added``.

        Raises ValueError if a path is unknown or already retracted.
        """
        paths = set(retract)
        if unknown := paths - {file.path for file in self.live}:
            examples = ", ".join(sorted(unknown)[:MAX_LISTED])
            raise ValueError(f"These files are not part of the job: {examples}.")

        entries: list[Entry] = []
        recounted: list[Entry] = []
        for entry in self.entries:
            if not _has_live(entry, paths):
                entries.append(entry)
                continue

            # A shared split is retracted as a whole, so its other files need a new split.
            entries.append(_as_retracted(entry))
            if unaffected := _files_except(entry, paths):
                recounted.append(entry_of(unaffected))
        return Manifest(self.split_bytes, [*entries, *recounted, *added], revision)

    def recounted(self, retract: Iterable[str]) -> list[InputFile]:
        """Return the files that must be recounted because they share a split with these paths."""
        paths = set(retract)
        files = []
        for entry in self.entries:
            if _has_live(entry, paths):
                files += _files_except(entry, paths)
        return files

    def cut_files(self) -> Iterator[tuple[InputFile, range]]:
        """Yield (file, seqs) for each live file that spans more than one split."""
        ends = [*self._first[1:], self.total + 1]
        for entry, first, end in zip(self.entries, self._first, ends, strict=False):
            if end - first > 1 and isinstance(entry, InputFile) and not entry.retracted:
                yield entry, range(first, end)

    def _splits_of(self, entry: Entry) -> int:
        if not isinstance(entry, InputFile) or entry.whole or entry.size == 0:
            return 1
        return -(-entry.size // self.split_bytes)  # rounded up

    def split(self, seq: int) -> Split:
        """Return the split with the given 1-based sequence number."""
        if not 1 <= seq <= self.total:
            raise IndexError(f"The split number must be between 1 and {self.total}, got {seq}.")
        return self._split(seq)

    def splits(self, first: int, last: int) -> Iterator[tuple[int, Split]]:
        """Yield (seq, split) for first <= seq <= last."""
        for seq in range(first, min(last, self.total) + 1):
            yield seq, self.split(seq)

    def _split(self, seq: int) -> Split:
        index = bisect_right(self._first, seq) - 1
        entry = self.entries[index]
        if not isinstance(entry, InputFile):
            files = (SharedFile(file.path, file.size, file.mtime_ns) for file in entry)
            return SharedSplit(tuple(files))

        if entry.whole:
            offset = 0
            length = entry.size
        else:
            offset = (seq - self._first[index]) * self.split_bytes
            length = min(self.split_bytes, entry.size - offset)
        return FileSplit(entry.path, offset, length, entry.size, entry.mtime_ns, entry.compression)


def group_small_files(
    files: Iterable[InputFile], max_files: int, split_bytes: int, shared_bytes: int = SHARED_BYTES
) -> list[Entry]:
    """Build manifest entries, combining small files into groups that share a split.

    Queuing and replicating a split costs about as much as counting a few kilobytes of text, so it
    pays to combine small files. The grouping is stored in the manifest, so changing these rules
    does not affect existing jobs.

    ``max_files`` limits the number of files in a group, and ``shared_bytes`` limits their combined
    size. Set ``max_files`` to 1 to disable grouping.

    Large files, remote files, files that must be read whole and files with a byte order mark are
    never grouped. The files in a group do not have to be adjacent in ``files``.
    """
    if max_files < 2:
        return list(files)

    max_bytes = min(shared_bytes, split_bytes)
    entries: list[Entry] = []
    group: list[InputFile] = []
    group_bytes = 0
    for file in files:
        is_plain_and_local = file.compression == "none" and "://" not in file.path
        if file.whole or not is_plain_and_local or file.size > max_bytes:
            entries.append(file)
            continue

        is_full = len(group) == max_files or group_bytes + file.size > max_bytes
        if is_full:
            entries.append(entry_of(group))
            group = []
            group_bytes = 0
        group.append(file)
        group_bytes += file.size

    if group:
        entries.append(entry_of(group))
    return entries


def files_of(entry: Entry) -> tuple[InputFile, ...]:
    """Return the files in a manifest entry as a tuple."""
    return (entry,) if isinstance(entry, InputFile) else entry


def entry_of(files: Sequence[InputFile]) -> Entry:
    """Create a manifest entry from one or more files."""
    return files[0] if len(files) == 1 else tuple(files)


def is_retracted(entry: Entry) -> bool:
    """Return True if a manifest entry has been retracted."""
    return files_of(entry)[0].retracted


def _has_live(entry: Entry, paths: set[str]) -> bool:
    return not is_retracted(entry) and any(file.path in paths for file in files_of(entry))


def _as_retracted(entry: Entry) -> Entry:
    return entry_of([file._replace(retracted=True) for file in files_of(entry)])


def _files_except(entry: Entry, paths: set[str]) -> list[InputFile]:
    return [file for file in files_of(entry) if file.path not in paths]
