"""Notice when a whole directory of input is gone, as it is when a share is not mounted.

An unmounted share may look like a missing directory or an empty one, at any depth of a glob. The
only reliable sign is that none of the files that were counted there can be found.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from faultline.cluster.jobs.options.input_patterns import is_remote
from faultline_common.files.redaction import printable, without_secret
from faultline_common.reporting.formats import format_list
from provision.stored_results.guard import Risk
from wc.jobs.spec import JobSpec

#: The maximum number of directories to name in a message.
MAX_NAMED = 5

PathsByHost = Mapping[str, Iterable[str]]


class _Directory(NamedTuple):
    #: The path, with a final slash.
    path: str
    #: The host that has the directory, or None if every host sees the same one.
    host: str | None

    def with_ancestors(self) -> Iterator[_Directory]:
        """Yield each directory from the root down to this one."""
        prefix = ""
        for name in self.path.split("/")[:-1]:
            prefix += f"{name}/"
            yield _Directory(prefix, self.host)

    def describe(self) -> str:
        path = printable(self.path)
        return f"{path} on {self.host}" if self.host else path


def emptied_directories(spec: JobSpec, counted: PathsByHost, remaining: PathsByHost) -> list[Risk]:
    """Return a risk if any directory with ``counted`` files has no ``remaining`` files left."""
    emptied = _find_emptied(spec, counted, remaining)
    if not emptied:
        return []

    names = sorted(directory.describe() for directory in emptied)
    if len(names) > MAX_NAMED:
        names = [*names[:MAX_NAMED], f"{len(names) - MAX_NAMED:,} more"]
    cause = (
        f"All of the files that job {spec.name} counted in {format_list(names)} are missing, so"
        " their counts would be lost."
    )
    return [Risk(cause, "Check that the input is mounted and has not been moved.")]


def _find_emptied(spec: JobSpec, counted: PathsByHost, remaining: PathsByHost) -> set[_Directory]:
    """Return the directories of ``counted`` files with no ``remaining`` file in or below them."""
    counted_directories = _parent_directories(spec, counted)
    if not counted_directories:
        return set()

    occupied: set[_Directory] = set()
    for directory in _parent_directories(spec, remaining):
        occupied.update(directory.with_ancestors())
    return counted_directories - occupied


def _parent_directories(spec: JobSpec, files: PathsByHost) -> set[_Directory]:
    """Return the directories that directly contain the given files."""
    directories = set()
    for host, paths in files.items():
        parents = {without_secret(path).rpartition("/")[0] for path in paths}
        for parent in parents:
            is_shared = spec.shared or is_remote(parent)
            directories.add(_Directory(f"{parent}/", None if is_shared else host))
    return directories
