"""Ask the hosts which files match a job's input but were not counted, and report them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict

from faultline.cluster.jobs.options.input_patterns import is_remote
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict
from faultline_common.files.redaction import printable
from faultline_common.wording import plural
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Host
from wc.jobs.spec import JobSpec
from wc.protocol.verification import Uncounted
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
    """Ask ``hosts`` which files match a job's input but were not counted.

    Raises HostError if one of the hosts cannot list the input.
    """
    # The input of a map-reduce job belongs to its map phase.
    job = spec.tasks.maps if spec.tasks else spec.name
    request = FindUncounted(job=job)

    # A shared file is only uncounted if every host says so, so one empty list settles it.
    if spec.shared:
        first_reply = cluster.call(hosts[0], request)
        if not first_reply.files:
            return grouped({})

    hosts_with_files = [host for host in hosts if spec.shared or host.name in spec.origins]
    replies = results_or_raise(cluster.call_each(hosts_with_files, request))
    listings = [reply.files for reply in replies.values()]
    return grouped(_combine(listings, is_input_shared=spec.shared))


def _combine(
    listings: Sequence[Mapping[str, Uncounted]], *, is_input_shared: bool
) -> dict[str, Uncounted]:
    """Combine the hosts' lists of uncounted files.

    A host may not know that another host has counted a file that both of them can see. Such a file
    is therefore only uncounted if every host says so.
    """
    files: dict[str, Uncounted] = {}
    for listing in listings:
        for path, kind in listing.items():
            is_visible_to_all = is_input_shared or is_remote(path)
            was_counted = is_visible_to_all and any(path not in other for other in listings)
            if not was_counted:
                files.setdefault(path, kind)  # the first host to list a file decides its kind
    return files


def grouped(files: Mapping[str, Uncounted]) -> UncountedFiles:
    """Sort uncounted files by whether they existed when the job was planned."""
    groups = UncountedFiles(missed=[], later=[], unclear=[])
    for path, kind in sorted(files.items()):
        groups[kind].append(path)
    return groups


def judge(files: UncountedFiles | None) -> Verdict:
    """Return the verdict for a job whose counts are right, apart from these files.

    ``files`` is None for an engine's output that does not record its input patterns.
    """
    if files is None:
        return Verdict(
            UNKNOWN,
            "The counts match, but the output does not record its --input, so it cannot be "
            "checked for missed files. Count the input again.",
        )
    if files["missed"]:
        return Verdict(
            INVALID,
            f"The job missed {_describe(files['missed'])} that already existed when it started. "
            "Count the input again.",
        )
    if files["unclear"]:
        return Verdict(
            UNKNOWN,
            f"The job did not count {_describe(files['unclear'])} that may have existed when it "
            "started. Count the input again.",
        )
    return Verdict(VALID, "")


def notes(files: UncountedFiles) -> list[str]:
    """Return the notes that follow a verdict."""
    if later := files["later"]:
        return [f"Not counted: {_describe(later)} that appeared or changed after the job started."]
    return []


def _describe(paths: list[str]) -> str:
    """Return a phrase such as "2 matching files (a.txt, b.txt)"."""
    examples = [printable(path) for path in paths[:MAX_LISTED]]
    if len(paths) > MAX_LISTED:
        examples.append("...")
    return f"{plural(len(paths), 'matching file')} ({', '.join(examples)})"
