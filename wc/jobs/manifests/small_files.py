"""Group small files into shared splits.

Queuing and replicating a split costs about as much as counting a few kilobytes of text, so it pays
to combine small files. The grouping is stored in the manifest, so changing these rules does not
affect existing jobs.
"""

from __future__ import annotations

from collections.abc import Iterable

from wc.jobs.manifests.manifest import Entry, InputFile, entry_of

#: Maximum size of a shared split, unless the job's split size is smaller.
SHARED_BYTES = 256 * 1024


def group_small_files(
    files: Iterable[InputFile], max_files: int, split_bytes: int, shared_bytes: int = SHARED_BYTES
) -> list[Entry]:
    """Build manifest entries, combining small files into groups that share a split.

    ``max_files`` limits the number of files in a group, and ``shared_bytes`` limits its size. Set
    ``max_files`` to 1 to disable grouping.

    A file has its own entry if it is too large, is remote, must be read whole or starts with a byte
    order mark. The small files on either side of it can still be grouped together.
    """
    limit = min(shared_bytes, split_bytes)
    entries: list[Entry] = []
    group: list[InputFile] = []
    size = 0
    for file in files:
        alone = file.whole or file.compression != "none" or "://" in file.path
        if max_files < 2 or alone or file.size > limit:
            entries.append(file)
            continue
        if len(group) == max_files or size + file.size > limit:
            entries.append(entry_of(group))
            group, size = [], 0
        group.append(file)
        size += file.size
    if group:
        entries.append(entry_of(group))
    return entries
