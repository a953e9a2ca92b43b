"""Start a job, or attach to an existing job with the same name.

Starting a job takes four steps:

1. Expand and check the inputs on the hosts that will read them.
2. Assign the files to origins, the hosts that queue the job's splits.
3. Prepare the job by storing it on every origin.
4. Activate the job on every origin.

To save a round trip, one origin is prepared after all the others and activated in the same call.
Nothing runs before that call. If the controller is interrupted afterwards, calling `start` again
activates the remaining origins. From then on, the job runs without the controller.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from faultline.jobs.planning import input_patterns, other_hosts
from faultline.jobs.planning.deal_files import assign_files, files_per_split
from faultline.jobs.planning.plan_files import plan
from faultline.jobs.planning.specifying import JobRequest, require_same, require_valid_name, specify
from faultline.jobs.state import finding, job_names
from faultline.jobs.state.job_names import JobError
from faultline.wc_client.hosts import HostError, JobHosts
from provision.connect.hosts import results_or_raise
from provision.inventory.model import Host
from wc.jobs.findings import Findings
from wc.jobs.spec import JobSpec
from wc.jobs.submission import Submission
from wc.requests.input_requests import Row
from wc.requests.job_requests import ActivateJob, JobReply, PrepareJob, PrepareReply

#: Sending a list of this many files takes several seconds, so the step is reported to the user.
MANY_FILES = 100_000
#: How many times to try activating a host when another controller is competing for the job name.
ACTIVATION_TRIES = 3


@dataclass(frozen=True)
class SubmittedJob:
    """A submitted job. ``attached`` is True if the job already existed."""

    spec: JobSpec
    attached: bool
    findings: Findings = field(default_factory=Findings)

    @property
    def name(self) -> str:
        return self.spec.name


def start(
    cluster: JobHosts,
    request: JobRequest,
    begun: Callable[[str], None],
    delete: Callable[[str], None] | None = None,
    report: Callable[[str], None] = lambda _: None,
) -> SubmittedJob:
    """Start a job, or attach to an existing job with the same name.

    ``begun(name)`` is called just before the first host is activated. If ``delete`` is given, it is
    called to delete an existing job, which is then replaced. ``report`` is called with a message
    for each slow step.

    Raises JobError if there are no input files or the request conflicts with the existing job.
    Raises HostError if a required host is unreachable or a command fails on it.
    """
    require_valid_name(request.name)
    existing, names = None, None
    if request.name and not request.is_new:
        existing, names = finding.look_up(cluster, request.name)
    if (spec := existing) and not delete:
        require_same(request, spec)
        begun(spec.name)
        results = activate(cluster, spec)
        if all(isinstance(answer, HostError) for answer in results.values()):
            results_or_raise(results)
        return SubmittedJob(spec, attached=True)  # one reachable host is enough
    if not request.input:
        unknown = f"There is no job {request.name!r} to attach to. " if request.name else ""
        raise JobError(f"{unknown}Specify the files to count, for example --input '/path/*.txt'.")
    findings = Findings()
    shares = files_by_origin(cluster, request, report, findings)
    request = replace(request, utf16=request.utf16 or findings.utf16)
    if (files := sum(map(len, shares.values()))) >= MANY_FILES:
        report(f"sending the list of {files:,} files to the hosts")
    if existing and delete:
        delete(existing.name)
        names = job_names.ask(cluster)
    if names:
        request = replace(request, name=job_names.available_name(request.name, names))
    spec = specify(cluster.inventory, request, shares)
    job = submission(spec, shares)
    del shares  # free the memory, since there may be millions of files
    first, *others = spec.origins
    prepare_unreachable(cluster, job, names)
    results_or_raise(prepare(cluster, job, others))
    begun(spec.name)
    cluster.call(
        cluster.inventory.host(first), PrepareJob(submission=job.request(first), activate=True)
    )
    _activate_others(cluster, job)
    return SubmittedJob(spec, attached=False, findings=findings)


def _activate_others(cluster: JobHosts, job: Submission) -> None:
    """Activate a job on the remaining hosts once it has started on the first host.

    Two controllers may race to start jobs with the same name. Whichever activates its job on the
    first host wins, but the loser may already have overwritten that job on other hosts. If
    activation fails on a host, this function therefore resends the job and retries.

    Raises HostError if the job still cannot be activated on every host.
    """
    others = cluster.origins(job.spec)[1:]
    for tries in range(ACTIVATION_TRIES, 0, -1):
        results = activate(cluster, job.spec, others)
        refused = [name for name, answer in results.items() if isinstance(answer, HostError)]
        if not refused or tries == 1:
            results_or_raise(results)
            return
        prepared = prepare(cluster, job, refused)
        if all(isinstance(answer, HostError) for answer in prepared.values()):
            results_or_raise(results)


def files_by_origin(
    cluster: JobHosts,
    request: JobRequest,
    report: Callable[[str], None] = lambda _: None,
    findings: Findings | None = None,
) -> dict[str, list[Row]]:
    """Decide which files each host will count.

    If the hosts share their files, the files are divided among them. Otherwise, each host counts
    its local files. Whatever the hosts notice about the files is added to ``findings``.

    Raises HostError if the files cannot be listed, or JobError if some would be skipped, or if the
    hosts use local files and no files match.
    """
    origins = [host.name for host in cluster.inventory.origins]
    if request.stream and request.stream.watch:
        if not request.shared:
            watcher = cluster.inventory.host(min(origins))
            other_hosts.require_one_folder(cluster, watcher, request.stream.watch)
        return {name: [] for name in origins}  # the first origin watches the directory
    if request.rows is not None:
        return assign_files(request.rows, origins)
    listings = plan(
        cluster,
        request.input,
        request.reading,
        request.shared,
        findings or Findings(),
        records=request.records,
        report=report,
    )
    if request.shared:
        rows = [row for listing in listings.values() for row in listing]
        if request.stream:  # divide by file count, because all origins send at the same rate
            return {name: rows[index :: len(origins)] for index, name in enumerate(origins)}
        return assign_files(rows, origins)
    if not any(listings.values()):
        raise JobError(f"No files match {input_patterns.format_globs(request.input)} on any host.")
    return listings


def submission(spec: JobSpec, shares: dict[str, list[Row]]) -> Submission:
    # A map task starts a process, which takes as long as mapping 100 kB.
    more = {"shared_bytes": spec.split_bytes} if spec.tasks else {}
    return Submission(
        spec,
        {
            name: {"files": rows, "share": files_per_split(rows, spec.reading, spec.tasks), **more}
            for name, rows in shares.items()
        },
    )


def prepare(
    cluster: JobHosts, job: Submission, origins: Iterable[str]
) -> dict[str, PrepareReply | HostError]:
    """Store a job durably on the given hosts without starting it, and return each response."""
    hosts = map(cluster.inventory.host, origins)
    return cluster.on_all(
        lambda h: cluster.call(h, PrepareJob(submission=job.request(h.name))), hosts
    )


def prepare_unreachable(cluster: JobHosts, job: Submission, names: job_names.Names | None) -> None:
    """Try to store the job on any hosts that were unreachable during the job name lookup.

    One of these hosts may already have started a job with the same name. To avoid overwriting that
    job elsewhere, call this function before storing the new job on any other host. Raises HostError
    on failure.
    """
    if names and names.unreachable:
        results_or_raise(prepare(cluster, job, names.unreachable))


def activate(
    cluster: JobHosts, spec: JobSpec, hosts: Iterable[Host] | None = None
) -> dict[str, JobReply | HostError]:
    """Start a prepared job on the given hosts, or on all of its hosts by default.

    It is safe to call this more than once.
    """
    hosts = cluster.origins(spec) if hosts is None else hosts
    return cluster.call_each(hosts, ActivateJob(job=spec.name, created=spec.created))
