"""Check that a job does not skip files on the hosts whose files it does not list.

A job's files are listed on one host if the files are shared, or if the cluster has a single
replica. This could miss files that exist only on other SSH hosts. Planning therefore checks that
the other hosts have either identical copies or no matching files.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from faultline.cluster.jobs.inputs.file_rows import PATH, SIZE, FilesByHost
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.input_patterns import is_remote
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.files.redaction import is_link, printable
from faultline_common.files.user_paths import FILE
from faultline_common.reporting.formats import format_list
from faultline_common.wording import sentence
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host, Inventory
from wc.requests.input_requests import DigestFiles, Row

#: Reading a shared file system in full on every host would take longer than the job. If the
#: inventory says that files are shared, only the beginnings of this many files are compared.
SAMPLE_FILES = 1000
SAMPLE_BYTES = 1 << 16

SHARED_FILES_HINT = "If all hosts see the same files, set shared_files = true under [job]."


class _Mismatch(NamedTuple):
    """A file on an unlisted host that is not a copy of a file that the job counts."""

    host: str
    path: str
    #: True if the job counts a different file with the same path.
    has_namesake: bool


def to_check(inventory: Inventory, listed: Sequence[Host], globs: str) -> list[Host]:
    """Return the hosts that may have matching files which the ``listed`` hosts cannot see."""
    if capabilities(inventory).is_local:
        return []

    # A URL is the same everywhere, and a host's own directory only has the sample job's text.
    host_folder = f"{inventory.folder(listed[0])}/"
    if all(is_remote(glob) or glob.startswith(host_folder) for glob in globs.split("\n")):
        return []
    return [host for host in inventory.hosts if host not in listed]


def require_copies(
    cluster: JobHosts,
    source: Host,
    source_files: list[Row],
    other_files: Mapping[str, list[Row] | HostError],
    *,
    shared: bool,
    report: Callable[[str], None],
) -> None:
    """Raise JobError unless each of the ``other_files`` is identical to a file on ``source``.

    If the files are ``shared``, a host that could not list them is ignored, because jobs must be
    able to start while a host is down.
    """
    listings, errors = split_results(other_files)
    if errors and not shared:
        host, error = next(iter(errors.items()))
        raise _listing_failed(host, error)

    if mismatch := _compare_sizes(source_files, listings):
        raise _not_a_copy(cluster.inventory, source, mismatch, shared=shared)

    # Different files can have the same size and even the same mtime, so compare their contents.
    copies = _paths_to_compare(listings, shared=shared)
    if not copies:
        return
    if mismatch := _compare_contents(cluster, source, copies, shared=shared):
        raise _not_a_copy(cluster.inventory, source, mismatch, shared=shared)

    if not shared:
        report(
            f"Files on {format_list(copies)} are identical to {source.name}'s, so they count once."
        )


def _compare_sizes(source_files: list[Row], listings: FilesByHost) -> _Mismatch | None:
    """Return the first listed file that the source does not have with the same size, if any."""
    source_sizes = {row[PATH]: row[SIZE] for row in source_files}
    for host, rows in listings.items():
        for path, size in _local_sizes(rows).items():
            if size != source_sizes.get(path):
                return _Mismatch(host, path, has_namesake=path in source_sizes)
    return None


def _local_sizes(rows: list[Row]) -> dict[str, int]:
    """Return the size of each file by path, except for URLs that are the same on every host."""
    return {row[PATH]: row[SIZE] for row in rows if not is_remote(row[PATH])}


def _paths_to_compare(listings: FilesByHost, *, shared: bool) -> dict[str, list[str]]:
    """Choose the files whose contents to compare, for each host that has any on its disk."""
    paths_by_host = {}
    for host, rows in listings.items():
        paths = _paths_on_disk(rows)
        if not paths:
            continue

        if shared:  # Take an evenly spaced sample.
            step = 1 + len(paths) // SAMPLE_FILES
            paths_by_host[host] = paths[::step]
        else:
            paths_by_host[host] = paths
    return paths_by_host


def _paths_on_disk(rows: list[Row]) -> list[str]:
    """Return the paths of the listed files that are on the host's own file system."""
    local_paths = _local_sizes(rows).keys()
    # An HTTP URL on localhost counts as local, but cannot be opened as a file.
    return [path.removeprefix(FILE) for path in local_paths if not is_link(path)]


def _compare_contents(
    cluster: JobHosts, source: Host, copies: dict[str, list[str]], *, shared: bool
) -> _Mismatch | None:
    """Return the first of the ``copies`` whose digest differs from the original's, if any."""
    original_paths = {path for paths in copies.values() for path in paths}
    paths_by_host = copies | {source.name: sorted(original_paths)}
    digests_by_host = _read_digests(cluster, paths_by_host, shared=shared)
    if source.name not in digests_by_host:  # There is nothing to compare the copies with.
        return None

    originals = digests_by_host.pop(source.name)
    for host, digests in digests_by_host.items():
        for path, digest in digests.items():
            if digest != originals[path]:
                return _Mismatch(host, path, has_namesake=True)
    return None


def _read_digests(
    cluster: JobHosts, paths_by_host: Mapping[str, list[str]], *, shared: bool
) -> dict[str, dict[str, str]]:
    """Return the digests of each host's files, as `{host: {path: digest}}`.

    If the files are ``shared``, a host that fails is left out, because a job must be able to start
    while a host is down. Otherwise, its error is raised.
    """
    byte_limit = SAMPLE_BYTES if shared else None

    def read_on_host(host: Host) -> dict[str, str]:
        return cluster.call(host, DigestFiles(paths=paths_by_host[host.name], limit=byte_limit))

    hosts = [cluster.inventory.host(name) for name in paths_by_host]
    results = cluster.on_all(read_on_host, hosts)
    if shared:
        digests_by_host, _ = split_results(results)
        return digests_by_host
    return results_or_raise(results)


def _listing_failed(host: str, error: Exception) -> JobError:
    reason = sentence(str(error).removeprefix(f"{host}: "))
    return JobError(
        f"Cannot tell whether {host} has files that the job would skip. {reason} "
        f"{SHARED_FILES_HINT}"
    )


def _not_a_copy(
    inventory: Inventory, source: Host, mismatch: _Mismatch, *, shared: bool
) -> JobError:
    file = f"{printable(mismatch.path)} on {mismatch.host}"
    problem = "differs from the copy on" if mismatch.has_namesake else "is not on"
    advice = _advice(inventory, source, shared=shared)
    return JobError(f"{file} {problem} {source.name}. {advice}")


def _advice(inventory: Inventory, source: Host, *, shared: bool) -> str:
    """Explain why only the files on ``source`` are counted, and how to include the others."""
    if shared:
        return (
            "The inventory sets shared_files = true, so only one host's files would be counted."
            " Give all hosts the same files, or remove the setting."
        )

    mode = inventory.redis.replication
    if mode != "crdt":
        return (
            f'With replication = "{mode}", only the files on {source.name} are counted. Collect the'
            ' files there, or set replication = "crdt" so that each host counts its own.'
        )
    return "This job does not count files on that host. Start a new job to include them."


def require_single_folder(cluster: JobHosts, watcher: Host, folder: str) -> None:
    """Raise JobError if another host has a separate directory named ``folder``.

    If a host cannot be checked, its error is raised, because it may have such a directory.
    """
    if not to_check(cluster.inventory, [watcher], folder):
        return

    results = cluster.on_all(lambda host: _folder_identity(cluster, host, folder))
    identities = results_or_raise(results)
    hosts_with_folder = [host for host, identity in identities.items() if identity]
    watched_identity = identities[watcher.name]
    unwatched = [host for host in hosts_with_folder if identities[host] != watched_identity]
    if unwatched:
        raise JobError(
            f"Only {watcher.name} would watch {printable(folder)}, so files that arrive on"
            f" {format_list(unwatched)} would not be counted. Watch a directory that exists only on"
            f" {watcher.name}. {SHARED_FILES_HINT}"
        )


def _folder_identity(cluster: JobHosts, host: Host, folder: str) -> str:
    """Return a directory's inode and time of birth, or an empty string if it does not exist.

    A shared directory has the same identity on every host.
    """
    command = f"stat -L -c '%i %W' -- {shlex.quote(folder)} || :"
    return cluster.connector(host).run(command, user=cluster.inventory.worker_user).stdout
