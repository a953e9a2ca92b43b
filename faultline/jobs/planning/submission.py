"""Start a job, or attach to one of the same name.

Four steps: plan (expand and check the inputs where the workers will read them), assign the files to
origins, prepare on every origin, activate on every origin. The first origin prepares last and
activates in the same call, which saves a call before the first split. Before the first activation
nothing has started; after it, calling start again completes the activation. The hosts then do the
job whether or not a controller follows it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from faultline.jobs.planning import input_patterns
from faultline.jobs.planning.deal_files import Row, assign_files, files_per_split
from faultline.jobs.planning.plan_files import plan
from faultline.jobs.planning.specifying import JobRequest, require_good_name, require_same, specify
from faultline.jobs.state import finding, job_names
from faultline.jobs.state.job_names import JobError
from faultline.wc_client.hosts import Answer, HostError, JobHosts
from provision.connect.hosts import results_or_raise
from provision.inventory.model import Host
from wc.jobs.spec import JobSpec
from wc.jobs.submission import Submission

#: From this many files on, sending their list takes seconds, so it is reported.
MANY_FILES = 100_000
#: Attempts to activate a host that another controller has prepared for its own job.
ACTIVATION_TRIES = 3


@dataclass(frozen=True)
class SubmittedJob:
    """A job on the hosts: its specification, and whether it existed before."""

    spec: JobSpec
    attached: bool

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
    """Start the job, or attach to the one of that name. Raises JobError, HostError.

    ``begun(name)`` is called just before the first host may start: from then on the job exists.
    ``delete`` is called with the name of an existing job, which a new one then replaces. ``report``
    is called with a description of each step that takes long.
    """
    require_good_name(request.name)
    existing, names = None, None
    if request.name and not request.is_new:
        existing, names = finding.look_up(cluster, request.name)
    if (spec := existing) and not delete:
        require_same(request, spec)
        begun(spec.name)
        results = activate(cluster, spec)
        if all(isinstance(answer, HostError) for answer in results.values()):
            results_or_raise(results)
        return SubmittedJob(spec, attached=True)  # one host that answers is enough
    if not request.input:
        unknown = f"There is no job {request.name!r} to attach to. " if request.name else ""
        raise JobError(f"{unknown}Specify the files to count, for example --input '/path/*.txt'.")
    shares = files_by_origin(cluster, request, report)
    if (files := sum(map(len, shares.values()))) >= MANY_FILES:
        report(f"sending the list of {files:,} files to the hosts")
    if existing and delete:
        delete(existing.name)
        names = job_names.ask(cluster)
    if names:
        request = replace(request, name=job_names.available_name(request.name, names))
    spec = specify(cluster.inventory, request, shares)
    job = submission(spec, shares)
    del shares  # they are large with millions of files
    first, *others = spec.origins
    prepare_silent(cluster, job, names)
    results_or_raise(prepare(cluster, job, others))
    begun(spec.name)
    cluster.ask(cluster.inventory.host(first), "prepare", "--activate", stdin=job.request(first))
    _activate_others(cluster, job)
    return SubmittedJob(spec, attached=False)


def _activate_others(cluster: JobHosts, job: Submission) -> None:
    """Activate a job that has started on its first origin. Raises HostError.

    If two controllers start a job of the same name, the first origin decides: the one that
    reached it first prepares the other hosts again.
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
    cluster: JobHosts, request: JobRequest, report: Callable[[str], None] = lambda _: None
) -> dict[str, list[Row]]:
    """Return each origin's files: a share if all hosts see the same files, else its own.

    Raises JobError, HostError.
    """
    origins = [host.name for host in cluster.inventory.origins]
    if request.stream and request.stream.watch:
        return {name: [] for name in origins}  # the first one watches the folder
    if request.rows is not None:
        return assign_files(request.rows, origins)
    listings = plan(
        cluster,
        request.input,
        request.tokenizer,
        request.shared,
        request.encoding_errors,
        records=request.records,
        report=report,
    )
    if request.shared:
        rows = [row for listing in listings.values() for row in listing]
        if request.stream:  # equal numbers, as all origins send at the same rate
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
            name: {"files": rows, "share": files_per_split(rows, spec.tasks), **more}
            for name, rows in shares.items()
        },
    )


def prepare(
    cluster: JobHosts, job: Submission, origins: Iterable[str]
) -> dict[str, Answer | HostError]:
    """Store the job durably on these origins, without starting it. Returns answers by host."""
    hosts = map(cluster.inventory.host, origins)
    return cluster.on_all(lambda h: cluster.ask(h, "prepare", stdin=job.request(h.name)), hosts)


def prepare_silent(cluster: JobHosts, job: Submission, names: job_names.Names | None) -> None:
    """Prepare the origins that did not tell their names, before all others. Raises HostError.

    Such a host may have begun a job of this name and then gone down. The others must not replace
    their prepared parts of that job.
    """
    if names and names.unreachable:
        results_or_raise(prepare(cluster, job, names.unreachable))


def activate(
    cluster: JobHosts, spec: JobSpec, hosts: Iterable[Host] | None = None
) -> dict[str, Answer | HostError]:
    """Start a prepared job on these origins, or all, unless it has started there."""
    words = ("activate", "--job", spec.name, "--created", repr(spec.created))
    hosts = cluster.origins(spec) if hosts is None else hosts
    return cluster.on_all(lambda host: cluster.ask(host, *words), hosts)
