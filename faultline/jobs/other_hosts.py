"""Make sure that a job does not skip files that only some SSH hosts have.

A job's files are listed on one host if the files are shared, or if the cluster has a single
replica. That is only right if the other hosts have no matching files, or have identical copies.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Sequence
from urllib.parse import urlsplit

from cgroups.common.wording import sentence
from faultline.jobs.job_lookup import JobError
from faultline.wc_client.job_hosts import HostError, JobHosts
from provision.connect.factory import capabilities
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host, Inventory
from provision.reporting.formats import format_list
from wc.core.files.redaction import is_link, printable
from wc.core.files.user_paths import FILE
from wc.requests.input_requests import Row

#: Reading a shared file system in full on every host would take longer than the job. If the
#: inventory says that files are shared, only the beginnings of this many files are compared.
SAMPLE_FILES, SAMPLE_BYTES = 1000, 1 << 16
IF_SHARED = "If all hosts see the same files, set shared_files = true under [job]."
#: Prints a digest of each file, or of its first bytes. It only needs the standard library.
DIGESTS = """
import hashlib, json, sys
paths, limit = json.load(sys.stdin)
for path in paths:
    with open(path, "rb") as file:
        digest = hashlib.sha256(file.read(limit)) if limit else hashlib.file_digest(file, "sha256")
    print(digest.hexdigest())
"""


def is_remote(path: str) -> bool:
    """Return True if a path or glob is a URL that means the same on every host."""
    if is_link(path):
        return urlsplit(path).hostname not in ("localhost", "127.0.0.1", "::1")
    return "://" in path and not path.startswith(FILE)


def unlisted(inventory: Inventory, listed: Sequence[Host], globs: str) -> list[Host]:
    """Return the hosts that may have matching files which the ``listed`` hosts cannot see."""
    own = f"{inventory.folder(listed[0])}/"  # where the sample job's text is
    if capabilities(inventory).is_local or all(
        is_remote(glob) or glob.startswith(own) for glob in globs.split("\n")
    ):
        return []
    return [host for host in inventory.hosts if host not in listed]


def require_copies(
    cluster: JobHosts,
    first: Host,
    rows: list[Row],
    listings: dict[str, list[Row] | HostError],
    *,
    shared: bool,
    report: Callable[[str], None],
) -> None:
    """Raise JobError unless each file in ``listings`` is identical to one of ``first``'s ``rows``.

    If the files are ``shared``, a host that could not list them is ignored, because jobs must be
    able to start while a host is down.
    """
    inventory, (answered, failed) = cluster.inventory, split_results(listings)
    if failed and not shared:
        name, error = next(iter(failed.items()))
        reason = sentence(str(error).removeprefix(f"{name}: "))
        raise JobError(
            f"Cannot tell whether {name} has files that the job would skip. {reason} {IF_SHARED}"
        )

    def refuse(name: str, path: str, problem: str) -> JobError:
        advice = _advice(inventory, first, shared=shared)
        return JobError(f"{printable(path)} on {name} {problem} {first.name}. {advice}")

    sizes = {path: size for path, size, *_ in rows}
    copies = {}
    for name, listing in answered.items():
        theirs = {path: size for path, size, *_ in listing if not is_remote(path)}
        for path, size in theirs.items():
            if size != sizes.get(path):
                raise refuse(
                    name, path, "differs from the copy on" if path in sizes else "is not on"
                )
        if paths := [path.removeprefix(FILE) for path in theirs if not is_link(path)]:
            copies[name] = paths[:: 1 + len(paths) // SAMPLE_FILES] if shared else paths
    if not copies:
        return
    # Different files can have the same size and even the same mtime, so compare their contents.
    wanted = copies | {first.name: sorted({path for paths in copies.values() for path in paths})}
    digests = cluster.on_all(
        lambda host: _digests(cluster, host, wanted[host.name], SAMPLE_BYTES if shared else 0),
        map(inventory.host, wanted),
    )
    found = split_results(digests)[0] if shared else results_or_raise(digests)
    originals = found.pop(first.name, {})
    for name, theirs_by_path in found.items():
        for path, digest in theirs_by_path.items():
            if digest != originals.get(path, digest):
                raise refuse(name, path, "differs from the copy on")
    if not shared:
        report(
            f"Files on {format_list(copies)} are identical to {first.name}'s, so they count once."
        )


def require_one_folder(cluster: JobHosts, watcher: Host, folder: str) -> None:
    """Raise JobError if another host has its own directory named ``folder``, or may have one."""
    if not unlisted(cluster.inventory, [watcher], folder):
        return
    # A shared directory has the same inode and time of birth on every host.
    command = f"stat -L -c '%i %W' -- {shlex.quote(folder)} || :"
    user = cluster.inventory.worker_user
    results = cluster.on_all(lambda host: cluster.connector(host).run(command, user=user).stdout)
    identities = results_or_raise(results)
    if names := [
        name for name, one in identities.items() if one not in ("", identities[watcher.name])
    ]:
        raise JobError(
            f"Only {watcher.name} would watch {printable(folder)}, so files that arrive on"
            f" {format_list(names)} would not be counted. Watch a directory that exists only on"
            f" {watcher.name}. {IF_SHARED}"
        )


def _digests(cluster: JobHosts, host: Host, paths: list[str], limit: int) -> dict[str, str]:
    python = f"{cluster.inventory.folder(host)}/env/bin/python"
    done = cluster.connector(host).run(
        shlex.join([python, "-I", "-c", DIGESTS]),
        user=cluster.inventory.worker_user,
        stdin=json.dumps([paths, limit]),
        check=False,
        timeout=None,
    )
    if done.exit_code != 0:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise HostError(host.name, f"Cannot compare the input files with other hosts. {reason}")
    return dict(zip(paths, done.stdout.split(), strict=True))


def _advice(inventory: Inventory, first: Host, *, shared: bool) -> str:
    if shared:
        return (
            "The inventory sets shared_files = true, so only one host's files would be counted."
            " Give all hosts the same files, or remove the setting."
        )
    if (mode := inventory.redis.replication) != "crdt":
        return (
            f'With replication = "{mode}", only the files on {first.name} are counted. Collect the'
            ' files there, or set replication = "crdt" so that each host counts its own.'
        )
    return "This job does not count files on that host. Start a new job to include them."
