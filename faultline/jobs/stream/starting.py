"""Start a stream, using the same steps as for any job (see jobs/planning/submission.py).

Hosts take turns sending files. A host with no files skips its turns, so the other hosts must send
faster to maintain the requested rate.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sized
from dataclasses import replace

from faultline.jobs.planning import submission
from faultline.jobs.planning.specifying import JobRequest, require_valid_name, specify
from faultline.jobs.state import finding, job_names
from faultline.jobs.state.job_names import JobError
from faultline.jobs.stream.options import rescheduled
from faultline.wc_client.hosts import JobHosts
from provision.connect.hosts import results_or_raise
from wc.jobs.findings import Findings
from wc.jobs.spec import JobSpec
from wc.jobs.stream import Stream
from wc.requests.stream_requests import CheckFolder


def start(
    cluster: JobHosts,
    request: JobRequest,
    report: Callable[[str], None] = lambda _: None,
    findings: Findings | None = None,
) -> JobSpec:
    """Start a stream and return its specification.

    ``report`` is called with a message for each slow step. Whatever the hosts notice about the
    files is added to ``findings``.

    Raises JobError if the request cannot be met, for example because the name is taken. Raises
    HostError if a host is unreachable or a command fails on it.
    """
    stream = request.stream
    assert stream  # noqa: S101 - narrows the type
    names, findings = None, findings or Findings()
    if request.name:
        _require_free(cluster, request.name)
        names = job_names.ask(cluster)
        request = replace(request, name=job_names.available_name(request.name, names))
    if stream.watch:
        _require_watchable(cluster, stream.watch)
    shares = submission.files_by_origin(cluster, request, report, findings)
    request = replace(request, stream=at_full_rate(stream, shares), utf16=findings.utf16)
    spec = specify(cluster.inventory, request, shares)
    job = submission.submission(spec, shares)
    submission.prepare_unreachable(cluster, job, names)
    results_or_raise(submission.prepare(cluster, job, spec.origins))
    results_or_raise(submission.activate(cluster, spec))
    return spec


def _require_free(cluster: JobHosts, name: str) -> None:
    """Raise JobError if the name is invalid or already in use."""
    require_valid_name(name)
    if existing := finding.find(cluster, name):
        raise JobError(
            f"Job {existing.name!r} already exists. Choose another --name, or run "
            f"`fab delete-job --job {existing.name}` first."
        )


def _require_watchable(cluster: JobHosts, folder: str) -> None:
    """Raise HostError if the first host (in name order) cannot watch the directory."""
    watcher = min(cluster.inventory.origins, key=lambda host: host.name)
    cluster.call(watcher, CheckFolder(folder=folder))


def at_full_rate(stream: Stream, shares: Mapping[str, Sized]) -> Stream:
    """Scale up a stream's rate to compensate for hosts that have no files to send."""
    senders = sum(len(share) > 0 for share in shares.values())
    factor = len(shares) / senders if senders else 1.0
    rate, ramp_rate = stream.schedule.rate, stream.schedule.ramp_rate
    return rescheduled(stream, rate=factor * rate, ramp_rate=factor * ramp_rate)
