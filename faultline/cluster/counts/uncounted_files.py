"""Ask the hosts which files match a job's input but were not counted, and report them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict

from faultline.cluster.jobs.plan_files import is_remote
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline.history import verdict as verdicts
from faultline_common.files.redaction import printable
from faultline_common.wording import plural
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host
from wc.jobs.spec import JobSpec
from wc.protocol.replies import Uncounted
from wc.requests.word_requests import FindUncounted

#: How many files to name in a message.
MAX_LISTED = 3


class UncountedFiles(TypedDict):
    """The files that match a job's input, but were not counted."""

    #: The files that already existed when the job was planned. They make the job invalid.
    missed: list[str]
    #: The files that appeared or changed afterwards. They do not affect the verdict.
    later: list[str]
    #: The files that could be of either kind. They make the verdict unknown.
    unclear: list[str]


def ask(cluster: JobHosts, spec: JobSpec, hosts: Sequence[Host]) -> UncountedFiles:
    """Expand a job's patterns again on ``hosts``. Raises HostError if one of them cannot."""
    request = FindUncounted(job=spec.tasks.maps if spec.tasks else spec.name)
    if spec.shared and not cluster.call(hosts[0], request)["files"]:
        return grouped({})
    origins = [host for host in hosts if spec.shared or host.name in spec.origins]
    replies = results_or_raise(cluster.call_each(origins, request))
    lists = [reply["files"] for reply in replies.values()]
    # A host may not know that another one has counted a file that both of them can see.
    return grouped(
        {
            path: kind
            for files in reversed(lists)
            for path, kind in files.items()
            if not (spec.shared or is_remote(path)) or all(path in other for other in lists)
        }
    )


def grouped(files: Mapping[str, Uncounted]) -> UncountedFiles:
    groups = UncountedFiles(missed=[], later=[], unclear=[])
    for path in sorted(files):
        groups[files[path]].append(path)
    return groups


def judge(files: UncountedFiles) -> tuple[str, str]:
    """Return the verdict, and the reason for it, for a job whose counts are otherwise right."""
    if files["missed"]:
        return verdicts.INVALID, (
            f"The job missed {_names(files['missed'])} that already existed when it started. Count "
            "the input again."
        )
    if files["unclear"]:
        return verdicts.UNKNOWN, (
            f"The job did not count {_names(files['unclear'])} that may have existed when it "
            "started. Count the input again."
        )
    return verdicts.VALID, ""


def lines(files: UncountedFiles | None) -> list[str]:
    """Return the notes that follow a verdict."""
    if files is None:
        return ["Did not check for missed files, because an older version ran this job."]
    if later := files["later"]:
        return [f"Not counted: {_names(later)} that appeared or changed after the job started."]
    return []


def _names(paths: list[str]) -> str:
    shown = [*map(printable, paths[:MAX_LISTED]), *["..."] * (len(paths) > MAX_LISTED)]
    return f"{plural(len(paths), 'matching file')} ({', '.join(shown)})"
