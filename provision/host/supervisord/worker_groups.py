"""Divide a host's workers into supervisord groups, so that adding a worker restarts no others.

supervisord restarts a whole group when its size changes, so workers that are added later get a
group of their own. A host that went from two workers to five has these groups:

    workers      worker-0, worker-1
    workers.2    worker-2, worker-3, worker-4

A group for every worker would be simpler, but supervisord takes a second to shut down each group.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

WORKERS = "workers"
#: The settings of each section of programs.conf, by name.
Sections = Mapping[str, Sequence[str]]


class WorkerGroup(NamedTuple):
    first: int
    size: int

    @property
    def name(self) -> str:
        return _name(self.first)


def is_added(section: str) -> bool:
    """Return True if a section of programs.conf has workers that were added later."""
    return section.startswith(f"{WORKERS}.")


def are_loaded(existing: Sections, programs: Collection[str] | None) -> bool:
    """Return False if supervisord has other workers than its file says, as after a manual edit.

    `programs` has the names of supervisord's programs, or is None if it is not running.
    """
    if programs is None:
        return True

    groups = [name for name in existing if name == WORKERS or is_added(name)]
    configured_workers = sum(_size(existing[name]) for name in groups)
    loaded_workers = [name for name in programs if name.startswith(f"{WORKERS}:")]
    return configured_workers == len(loaded_workers)


def plan(existing: Sections, count: int) -> list[WorkerGroup]:
    """Return the groups for `count` workers, keeping as many existing groups as possible."""
    # Keep the groups that end before the last worker.
    kept_groups = [group for group in _groups_in(existing) if group.first + group.size < count]
    kept_count = sum(group.size for group in kept_groups)

    last_group = WorkerGroup(first=kept_count, size=count - kept_count)
    return [*kept_groups, last_group]


def _groups_in(sections: Sections) -> Iterator[WorkerGroup]:
    """Yield the groups of workers in order, from worker 0 up to the first missing worker."""
    first = 0
    while size := _size(sections.get(_name(first), ())):
        yield WorkerGroup(first, size)
        first += size


def _name(first: int) -> str:
    return f"{WORKERS}.{first}" if first else WORKERS


def _size(settings: Sequence[str]) -> int:
    """Return the number of workers in a section, or 0 if its settings do not say."""
    for setting in settings:
        if match := re.fullmatch(r"numprocs = ([0-9]{1,3})", setting):
            return int(match[1])
    return 0
