"""Check that hosts which count their own files have not listed the same file, as they do on NFS.

Equal paths, sizes and contents prove nothing, because each host may have its own copy of a file. A
file's inode number and ctime cannot be copied, and are the same on all clients of an NFS server.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import permutations
from os.path import basename
from typing import NamedTuple

from faultline.cluster.jobs.inputs.file_rows import MTIME, PATH, SIZE, FilesByHost
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.input_patterns import is_remote
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import is_link, printable
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host
from wc.protocol.file_identity import Identity
from wc.requests.input_requests import IdentifyFiles

NANOSECONDS = 10**9


class _Appearance(NamedTuple):
    """What a listing shows of a file, whichever directory a host has mounted it in."""

    name: str
    size: int
    mtime_seconds: int  # sshfs drops the fraction


def require_separate_files(cluster: JobHosts, listings: FilesByHost) -> None:
    """Raise JobError if two hosts have listed the same file, which would be counted twice."""
    lookalikes = _lookalikes(listings)
    if not lookalikes:
        return

    paths_by_host: dict[str, list[str]] = defaultdict(list)
    for group in lookalikes:
        for host, paths in group.items():
            paths_by_host[host] += paths

    def identify(host: Host) -> dict[str, Identity]:
        return cluster.call(host, IdentifyFiles(paths=paths_by_host[host.name]))

    hosts = [cluster.inventory.host(name) for name in paths_by_host]
    identities = results_or_raise(cluster.on_all(identify, hosts))

    for group in lookalikes:
        for host, other_host in permutations(group, 2):
            others = [identities[other_host].get(path) for path in group[other_host]]
            others_by_inode = {other.inode: other for other in others if other}
            for path in group[host]:
                identity = identities[host].get(path)
                if identity and identity.is_among(others_by_inode):
                    raise _counted_twice(path, host, other_host)


def _lookalikes(listings: FilesByHost) -> list[dict[str, set[str]]]:
    """Group the files that look the same on several hosts. Each group has their paths by host."""
    # Hosts with separate files rarely agree on an mtime, so most rows need no further work.
    hosts_per_second: Counter[int] = Counter()
    for rows in listings.values():
        hosts_per_second.update({row[MTIME] // NANOSECONDS for row in rows})

    groups: dict[_Appearance, dict[str, set[str]]] = defaultdict(dict)
    for host, rows in listings.items():
        for row in rows:
            seconds = row[MTIME] // NANOSECONDS
            if hosts_per_second[seconds] > 1 and row[SIZE] and _is_on_disk(row[PATH]):
                appearance = _Appearance(basename(row[PATH]), row[SIZE], seconds)
                groups[appearance].setdefault(host, set()).add(row[PATH])
    return [group for group in groups.values() if len(group) > 1]


def _is_on_disk(path: str) -> bool:
    return not is_remote(path) and not is_link(path)


def _counted_twice(path: str, host: str, other_host: str) -> JobError:
    return JobError(
        f"{host} and {other_host} both see the file {printable(path)}, so it would be counted"
        " twice. If all hosts see the same files, set shared_files = true under [job] and start a"
        " new job without --local. Otherwise, leave the shared files out of the input."
    )
