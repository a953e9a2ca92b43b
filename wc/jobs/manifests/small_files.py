"""Grouping small files into shared splits. Pure.

A split costs its queue and each replica about as much as counting some kilobytes, so several small
files share one. The manifest stores the grouping: a later change of this rule does not change
existing splits.
"""

from __future__ import annotations

from collections.abc import Iterable

from wc.jobs.manifests.manifest import Entry, InputFile, entry_of

#: Maximum size of a shared split, in bytes; a smaller split size lowers it.
SHARED_BYTES = 256 * 1024


def group_small_files(
    files: Iterable[InputFile], max_files: int, split_bytes: int, shared_bytes: int = SHARED_BYTES
) -> list[Entry]:
    """Return the files as manifest entries, in order; up to ``max_files`` small files share one.

    A file that must be read whole, begins with a byte order mark, is larger than a shared split, or
    is named by a URL is an entry by itself; the small files around it may still share one. With
    ``max_files`` 1 every file is. A shared split has at most ``shared_bytes``.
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
