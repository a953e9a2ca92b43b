"""Where a host keeps its saved results, and how it reports the results that it holds.

The controller uses these reports to make sure that no command removes the last copy of a result
(provision/stored_results.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TypedDict

#: The subdirectory of `jobs` that holds a file for each saved result, and the files' suffix.
FOLDER, SUFFIX = ".results", ".sqlite"

#: A result's version is [revision, -failed splits]. A later version contains the earlier ones.
Version = list[int]
#: The version of each job's result, by job name.
Versions = dict[str, Version]


class Holdings(TypedDict):
    """The results on one host.

    - ``jobs``: the latest revision of every job that the host knows of, whether finished or not.
    - ``saved``: the results in the host's files.
    - ``served``: the results in the host's replica, which may be shared with other hosts.
    - ``copies``: the results that the host would still have if all other hosts were removed.
    - ``at_risk``: the results that the host may have, even if its Redis is down.
    - ``unmergeable``: the jobs that only store totals, and so cannot have several replicas.
    - ``unpublished``: the served results that the host's driver has yet to publish.
    - ``deleted``: the tombstones (wc/jobs/tombstones.py).
    - ``errors``: why results could not be read, saved or restored.
    """

    jobs: dict[str, int]
    saved: Versions
    served: Versions
    copies: Versions
    at_risk: Versions
    unmergeable: list[str]
    unpublished: list[str]
    deleted: dict[str, list[str]]
    errors: list[str]


def empty() -> Holdings:
    """Return the report of a host that has no jobs."""
    return Holdings(
        jobs={}, saved={}, served={}, copies={}, at_risk={},
        unmergeable=[], unpublished=[], deleted={}, errors=[],
    )  # fmt: skip


def saved_path(jobs: Path, job: str) -> Path:
    return jobs / FOLDER / f"{job}{SUFFIX}"


def newest(lists: Iterable[Mapping[str, Version]]) -> Versions:
    """Return the latest version of each result in any of the lists."""
    found: Versions = {}
    for versions in lists:
        for job, version in versions.items():
            found[job] = max(version, found.get(job, version))
    return found


def lacking(wanted: Mapping[str, Version], *lists: Mapping[str, Version]) -> list[str]:
    """Return the jobs for which none of the lists has the wanted version or a later one."""
    found = newest(lists)
    return sorted(job for job in wanted if job not in found or found[job] < wanted[job])
