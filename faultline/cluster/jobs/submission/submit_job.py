"""Submit a job to the hosts, or attach to an existing job with the same name.

Submitting a job takes four steps:

1. List the input files and assign them to origins, the hosts that queue splits (plan_files.py).
2. Build the job's specification from the request and the files (build_spec.py).
3. Prepare the job by storing it on every origin.
4. Activate the job on every origin.

To save a round trip, one origin is prepared after all the others and activated in the same call.
Nothing runs before that call. If the controller is interrupted afterwards, calling `submit` again
activates the remaining origins. From then on, the job runs without the controller.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from dataclasses import dataclass, field, replace

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.inputs.file_rows import FilesByHost, count_items
from faultline.cluster.jobs.inputs.plan_files import files_by_origin, files_per_split
from faultline.cluster.jobs.job_lookup import JobError, JobNames, require_valid_name
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.options.option_conflicts import require_same_job
from faultline.cluster.jobs.submission.build_spec import build_spec
from faultline.cluster.jobs.submission.steady_clocks import set_clocks
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import Host, Inventory
from wc.jobs.input_findings import Findings
from wc.jobs.spec import JobSpec, Stream
from wc.requests.input_requests import Row
from wc.requests.job_requests import ActivateJob, PrepareJob, PrepareReply
from wc.requests.stream_requests import CheckFolder

#: Sending a list of this many files takes several seconds, so the step is reported to the user.
MANY_FILES = 100_000
#: How many times to try activating a host when another controller is competing for the job name.
ACTIVATION_ATTEMPTS = 3


@dataclass(frozen=True)
class SubmittedJob:
    """A job that the hosts have accepted."""

    spec: JobSpec
    #: True if the job already existed.
    attached: bool
    #: What the hosts noticed about the input files of a new job.
    findings: Findings = field(default_factory=Findings)

    @property
    def name(self) -> str:
        return self.spec.name

    def headline(self, requested_name: str) -> str:
        """Say whether the job was started, and explain its name if it is not the requested one."""
        action = "attached" if self.attached else "started"
        if self.spec.replaces and not self.attached:
            action += f" (it replaces job {self.spec.replaces.name} once it is complete)"
        elif self.spec.replaces:
            action += f" (the replacement for job {self.spec.replaces.name})"
        elif requested_name and requested_name != self.name:
            action += f" (a deleted job was also named {requested_name})"
        return f"{self.name}: {action}"


def submit(
    cluster: JobHosts,
    request: JobRequest,
    on_start: Callable[[str], None],
    report: Callable[[str], None] = lambda _: None,
) -> SubmittedJob:
    """Start a job, or attach to an existing job with the same name.

    ``on_start`` is called with the job's name just before the first host is activated. ``report``
    is called with a message for each slow step.

    Raises JobError if there are no input files or the request conflicts with the existing job.
    Raises HostError if a required host is unreachable or a command fails on it.
    """
    require_valid_name(request.name)

    names = JobNames()
    if request.name and not request.is_new:
        lookup = job_lookup.look_up(cluster, request.name)
        if lookup.spec:
            spec = job_lookup.with_replacement(cluster, lookup.spec)
            return _attach(cluster, request, spec, on_start)
        names = lookup.names

    _require_input(request)
    request = replace(request, name=job_lookup.available_name(request.name, names))

    findings = Findings()
    files = files_by_origin(cluster, request, report, findings)
    submission = build_submission(cluster.inventory, request, files, findings, report)
    del files  # Free the memory, since there may be millions of files.

    launch(cluster, submission, names.unreachable, on_start)
    return SubmittedJob(submission.spec, attached=False, findings=findings)


def _attach(
    cluster: JobHosts, request: JobRequest, spec: JobSpec, on_start: Callable[[str], None]
) -> SubmittedJob:
    """Attach to an existing job, and activate any origins that an interrupted call left out."""
    require_same_job(request, spec)
    on_start(spec.name)
    cluster.call_reachable(cluster.origins(spec), activation(spec))  # One host is enough.
    return SubmittedJob(spec, attached=True)


def _require_input(request: JobRequest) -> None:
    """Raise JobError if the request for a new job does not say which files to count."""
    if request.input:
        return

    message = "Specify the files to count, for example --input '/path/*.txt'."
    if request.name:
        message = f"There is no job {request.name!r} to attach to. {message}"
    raise JobError(message)


def build_submission(
    inventory: Inventory,
    request: JobRequest,
    files: FilesByHost,
    findings: Findings,
    report: Callable[[str], None],
) -> Submission:
    """Build a new job from the files that planning has assigned to each host."""
    file_count = count_items(files)
    if file_count >= MANY_FILES:
        report(f"sending the list of {file_count:,} files to the hosts")

    spec = build_spec(inventory, request, files)
    return Submission(spec, files, listed_at=request.listed_at or findings.listed)


def launch(
    cluster: JobHosts,
    submission: Submission,
    unreachable: Sequence[str],
    on_start: Callable[[str], None] = lambda _: None,
) -> None:
    """Prepare and activate a job on all of its origins. Raises HostError if any of them fails.

    ``unreachable`` lists the hosts that did not respond when the job's name was looked up.
    """
    set_clocks(cluster, unreachable)
    first_origin, *other_origins = submission.spec.origins
    _prepare_all(cluster, submission, other_origins, unreachable)

    on_start(submission.spec.name)
    prepare_and_activate = PrepareJob(submission=submission.to_json(first_origin), activate=True)
    cluster.call(cluster.inventory.host(first_origin), prepare_and_activate)

    _activate_other_origins(cluster, submission)


def _activate_other_origins(cluster: JobHosts, submission: Submission) -> None:
    """Activate a job on the remaining hosts once it has started on the first host.

    Two controllers may race to start jobs with the same name. Whichever activates its job on the
    first host wins, but the loser may already have overwritten that job on other hosts. If
    activation fails on a host, this function therefore resends the job and retries.

    Raises HostError if the job still cannot be activated on every host.
    """
    other_hosts = cluster.origins(submission.spec)[1:]

    def try_to_activate() -> dict[str, Exception]:
        _, errors = split_results(cluster.call_each(other_hosts, activation(submission.spec)))
        return errors

    errors = try_to_activate()
    attempts = 1
    while errors and attempts < ACTIVATION_ATTEMPTS:
        prepared, _ = split_results(prepare(cluster, submission, origins=list(errors)))
        if not prepared:  # No host took the job, so another attempt would fail too.
            break

        errors = try_to_activate()
        attempts += 1

    if errors:
        first_error = next(iter(errors.values()))
        raise first_error


def _prepare_all(
    cluster: JobHosts, submission: Submission, origins: Iterable[str], unreachable: Sequence[str]
) -> None:
    """Store a job on the given hosts. Raises HostError on failure.

    Hosts that were ``unreachable`` during the name lookup go first. One of them may already have
    started a job with the same name, which must not be overwritten on the other hosts.
    """
    if unreachable:
        results_or_raise(prepare(cluster, submission, unreachable))
    results_or_raise(prepare(cluster, submission, origins))


def prepare(
    cluster: JobHosts, submission: Submission, origins: Iterable[str]
) -> dict[str, PrepareReply | HostError]:
    """Store a job durably on the given hosts without starting it, and return each response."""

    def prepare_host(host: Host) -> PrepareReply:
        return cluster.call(host, PrepareJob(submission=submission.to_json(host.name)))

    hosts = [cluster.inventory.host(name) for name in origins]
    return cluster.on_all(prepare_host, hosts)


def activation(spec: JobSpec) -> ActivateJob:
    """Return the request that starts a prepared job. It is safe to send more than once."""
    return ActivateJob(job=spec.name, created=spec.created)


def submit_stream(
    cluster: JobHosts, request: JobRequest, report: Callable[[str], None] = lambda _: None
) -> SubmittedJob:
    """Start a stream. ``report`` is called with a message for each slow step.

    Raises JobError if the request cannot be met, for example because the name is taken. Raises
    HostError if a host is unreachable or a command fails on it.
    """
    stream = request.stream
    assert stream  # noqa: S101 - narrows the type

    names = JobNames()
    if request.name:
        require_valid_name(request.name)
        if existing := job_lookup.find(cluster, request.name):
            raise JobError(
                f"Job {existing.name!r} already exists. Choose another --name, or run "
                f"`fab delete-job --job {existing.name}` first."
            )
        names = job_lookup.list_names(cluster)
        request = replace(request, name=job_lookup.available_name(request.name, names))

    if stream.watch:
        watcher = min(cluster.inventory.origins, key=lambda host: host.name)
        cluster.call(watcher, CheckFolder(folder=stream.watch))

    findings = Findings()
    files = files_by_origin(cluster, request, report, findings)
    request = replace(request, stream=at_full_rate(stream, files))
    set_clocks(cluster, names.unreachable)
    spec = build_spec(cluster.inventory, request, files)

    _prepare_all(cluster, Submission(spec, files), spec.origins, names.unreachable)
    results_or_raise(cluster.call_each(cluster.origins(spec), activation(spec)))
    return SubmittedJob(spec, attached=False, findings=findings)


def at_full_rate(stream: Stream, files_by_host: Mapping[str, Sized]) -> Stream:
    """Scale up a stream's rate to compensate for hosts that have no files to send.

    Hosts take turns sending files, and a host with no files skips its turns.
    """
    senders = [host for host, files in files_by_host.items() if files]
    factor = len(files_by_host) / len(senders) if senders else 1.0

    schedule = stream.schedule
    return stream.rescheduled(rate=factor * schedule.rate, ramp_rate=factor * schedule.ramp_rate)


class Submission:
    """A job and its files, encoded for the hosts (see wc/jobs/submission.py).

    A list of millions of files takes seconds to encode, so each host's list is encoded only once.
    """

    def __init__(self, spec: JobSpec, files: FilesByHost, listed_at: float = 0) -> None:
        self.spec = spec
        self._encoded_shares = {
            origin: _encode_share(spec, rows, listed_at) for origin, rows in files.items()
        }

    def to_json(self, origin: str) -> str:
        """Return the JSON document that prepares the job on one host."""
        # With shared files, a host may have to adopt splits from a host it has never reached, so it
        # also gets the other hosts' lists of files.
        peers = {}
        if self.spec.shared:
            for peer, share in self._encoded_shares.items():
                if peer != origin:
                    peers[peer] = _json_object(share)

        members = {
            **self._encoded_shares[origin],
            "spec": self.spec.to_json(),
            "peers": _json_object(peers),
        }
        return _json_object(members)


def _encode_share(spec: JobSpec, rows: list[Row], listed_at: float) -> dict[str, str]:
    """Describe one host's share of the files, with each value encoded as JSON."""
    share = {"files": rows, "share": files_per_split(rows, spec.reading, spec.tasks)}
    if spec.tasks:
        # Fill each split with small files. A map task starts a process, which takes as long as
        # mapping 100 kB.
        share["shared_bytes"] = spec.split_bytes
    if listed_at:
        share["listed"] = listed_at
    return {key: json.dumps(value) for key, value in share.items()}


def _json_object(members: Mapping[str, str]) -> str:
    """Build a JSON object from values that are already encoded as JSON."""
    pairs = ", ".join(f"{json.dumps(key)}: {value}" for key, value in members.items())
    return "{" + pairs + "}"
