"""Where a host keeps its saved results, and how it reports the results that it holds.

The controller uses these reports to make sure that no command removes the last copy of a result
(provision/stored_results/).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TypedDict

from msgspec import Struct

#: The subdirectory of `jobs` that holds a file for each saved result.
FOLDER = ".results"
#: The suffix of those files.
SUFFIX = ".sqlite"

#: A result's version is [revision, -failed splits]. A later version contains the earlier ones.
Version = list[int]
#: The version of each job's result, by job name.
Versions = dict[str, Version]
#: Stands for a version that cannot be read. It may be the latest, so no other copy can replace it.
UNKNOWN_VERSION: Version = [1 << 53, 0]


class ArchivedSplits(Struct):
    """What one host's archive has of one origin's splits, as lists of sequence numbers.

    - ``origins``: all of the job's origins.
    - ``held``: the splits in the archive.
    - ``needed``: the splits that can only be retracted with the help of an archive. If the replicas
      cannot all be asked, every split in ``held`` is assumed to be needed.
    """

    job: str
    origin: str
    origins: list[str]
    held: list[int]
    needed: list[int]


class Holdings(Struct):
    """The results on one host.

    - ``jobs``: the latest revision of every job that the host knows of, whether finished or not.
    - ``saved``: the results in the host's intact files.
    - ``served``: the results in the host's replica, which may be shared with other hosts.
    - ``copies``: the results that the host would still have if all other hosts were removed.
    - ``at_risk``: the results that the host may have, even if its Redis is down.
    - ``unmergeable``: the jobs that only store totals, and so cannot have several replicas.
    - ``unpublished``: the served results that the host's driver has yet to publish.
    - ``deleted``: the tombstones (wc/jobs/tombstones.py).
    - ``archives``: the contents of the host's archives, if they were asked for.
    - ``errors``: why results could not be read, saved or restored.
    """

    jobs: dict[str, int] = {}
    saved: Versions = {}
    served: Versions = {}
    copies: Versions = {}
    at_risk: Versions = {}
    unmergeable: list[str] = []
    unpublished: list[str] = []
    deleted: dict[str, list[str]] = {}
    archives: list[ArchivedSplits] = []
    errors: list[str] = []


class ForeignKeys(TypedDict):
    """The number of keys in a replica that faultline did not create, and the first few names."""

    count: int
    first: list[str]


def saved_path(jobs: Path, job: str) -> Path:
    return jobs / FOLDER / f"{job}{SUFFIX}"


def newest(lists: Iterable[Mapping[str, Version]]) -> Versions:
    """Return the latest version of each result in any of the lists."""
    latest: Versions = {}
    for versions in lists:
        for job, version in versions.items():
            latest[job] = max(version, latest.get(job, version))
    return latest


def lacking(wanted: Mapping[str, Version], *lists: Mapping[str, Version]) -> list[str]:
    """Return the jobs for which none of the lists has the wanted version or a later one."""
    held = newest(lists)
    return sorted(job for job in wanted if job not in held or held[job] < wanted[job])
