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

    ``max_files`` limits the number of files in a group, and ``shared_bytes`` limits their combined
    size. Set ``max_files`` to 1 to disable grouping.

    Large files, remote files, files that must be read whole and files with a byte order mark are
    never grouped. The files in a group do not have to be adjacent in ``files``.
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
