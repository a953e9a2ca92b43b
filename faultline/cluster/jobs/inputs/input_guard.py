"""Stop a command from writing its output over a job's input.

Matching the job's glob is not enough to make a file an input, because users often export next to
the files that they counted. The hosts are therefore asked whether they counted the file.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.user_paths import FILE, escape
from faultline_common.reporting.exit_codes import UsageError
from provision.connect.hosts import split_results
from provision.inventory.schema import Host
from wc.inputs.globs import Walk
from wc.requests.input_requests import ListFiles
from wc.requests.job_requests import ReadSpec

#: The first bytes of a state file. No job can count such a file.
STATE_FILE_START = b"SQLite format 3\0"
#: The first bytes of each format of `fab top --output`.
EXPORT_STARTS = (b"word\tcount\n", b'\xef\xbb\xbf"word","count"\n', b'{"word": ')
#: How much of a file to read in order to recognize these formats.
HEAD_BYTES = 64


def require_not_input(
    cluster: JobHosts, hosts: Sequence[Host], jobs: Iterable[str], output: Path
) -> None:
    """Raise UsageError if ``output`` is, under any name, an input file of one of the jobs.

    ``hosts`` are the replicas from which the jobs are being exported.
    """
    if not output.exists():
        return
    if _first_bytes(output).startswith(STATE_FILE_START):  # No job can count a state file.
        return

    for job in jobs:
        spec = cluster.call_first(hosts, ReadSpec(job=job))
        if not spec:  # The job has just been deleted.
            continue
        if names := _input_names(spec["input"], output):
            _require_uncounted(cluster, job, spec["origins"], names, output)


def _require_uncounted(
    cluster: JobHosts, job: str, origins: Sequence[str], names: list[str], output: Path
) -> None:
    """Raise UsageError if the job has counted ``output`` under one of ``names``, or may have."""
    hosts = [host for host in cluster.inventory.origins if host.name in origins]
    request = ListFiles(job=job, input="\n".join(escape(name) for name in names))
    replies, _ = split_results(cluster.call_each(hosts, request))
    if any(reply.files for reply in replies.values()):
        raise UsageError(
            f"Cannot write to {output}, because it is an input of job {job}. Choose another file."
        )

    every_origin_replied = len(replies) >= len(origins)
    if every_origin_replied:
        return

    # A host may be down or gone, and hosts cannot list the files of every kind of stream. Without
    # all of the replies, only a file that looks like an earlier export is safe to overwrite.
    looks_like_export = _first_bytes(output).startswith(EXPORT_STARTS)
    if not looks_like_export:
        raise UsageError(
            f"Cannot write to {output}, because it matches the input of job {job} and may have "
            "been counted. Choose another file."
        )


def _input_names(globs: str, file: Path) -> list[str]:
    """Return the paths and file:// URLs by which a job's globs reach a file on this machine."""
    names = []
    for glob in globs.split("\n"):
        scheme = FILE if glob.startswith(FILE) else ""
        for path in _local_matches(glob.removeprefix(scheme)):
            with suppress(OSError):  # for example, a broken link
                if os.path.samefile(path, file):
                    names.append(scheme + path)
    return names


def _local_matches(glob: str) -> Iterator[str]:
    """Yield the paths on this machine that match a glob. A URL matches nothing."""
    if os.path.isfile(glob):  # File names can contain brackets.
        yield glob
    elif os.path.isabs(glob):
        for path, _ in Walk(glob):
            yield path


def _first_bytes(path: Path) -> bytes:
    """Return the start of a file, or nothing if we are not allowed to read it."""
    try:
        with path.open("rb") as file:
            return file.read(HEAD_BYTES)
    except PermissionError:
        return b""
