"""Notice when a whole directory of input is gone, as it is when a share is not mounted.

An unmounted share may look like a missing directory or an empty one, at any depth of a glob. The
only reliable sign is that none of the files that were counted there can be found.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from faultline.cluster.jobs.plan_files import is_remote
from faultline_common.files.redaction import printable, without_secret
from faultline_common.reporting.formats import format_list
from provision.stored_results.guard import Risk
from wc.jobs.spec import JobSpec

#: The maximum number of directories to name in a message.
SHOWN = 5

PathsByHost = Mapping[str, Iterable[str]]
#: A directory's path with a final slash, and its host, or None if every host sees the same one.
Directory = tuple[str, str | None]


def emptied_directories(spec: JobSpec, counted: PathsByHost, remaining: PathsByHost) -> list[Risk]:
    """Report the directories of `counted` files that have no `remaining` file in or below them."""
    emptied = _directories(spec, counted)
    if not emptied:
        return []
    for directory in _directories(spec, remaining):
        emptied.difference_update(_with_ancestors(directory))
    if not emptied:
        return []

    names = sorted(map(_describe, emptied))[:SHOWN]
    if len(emptied) > SHOWN:
        names.append(f"{len(emptied) - SHOWN:,} more")
    cause = (
        f"All of the files that job {spec.name} counted in {format_list(names)} are missing, so"
        " their counts would be lost."
    )
    return [Risk(cause, "Check that the input is mounted and has not been moved.")]


def _directories(spec: JobSpec, files: PathsByHost) -> set[Directory]:
    directories: set[Directory] = set()
    for host, paths in files.items():
        for parent in {without_secret(path).rpartition("/")[0] for path in paths}:
            is_shared = spec.shared or is_remote(parent)
            directories.add((f"{parent}/", None if is_shared else host))
    return directories


def _with_ancestors(directory: Directory) -> Iterator[Directory]:
    path, host = directory
    prefix = ""
    for name in path.split("/")[:-1]:
        prefix += f"{name}/"
        yield prefix, host


def _describe(directory: Directory) -> str:
    path, host = directory
    return f"{printable(path)} on {host}" if host else printable(path)
