"""Submit a job to the hosts, or attach to an existing job with the same name.

Submitting a job takes four steps:

1. List the input files and assign them to origins, the hosts that queue splits (plan_files.py).
2. Build the job's specification from the request and the files.
3. Prepare the job by storing it on every origin.
4. Activate the job on every origin.

To save a round trip, one origin is prepared after all the others and activated in the same call.
Nothing runs before that call. If the controller is interrupted afterwards, calling `submit` again
activates the remaining origins. From then on, the job runs without the controller.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sized
from dataclasses import dataclass, field, replace

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.job_request import JobRequest, require_same, require_valid_name
from faultline.cluster.jobs.plan_files import COMPRESSION, files_by_origin, files_per_split, size_of
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.free_memory import free_memory
from provision.connect.hosts import results_or_raise
from provision.inventory.schema import Inventory
from wc.jobs.input_findings import Findings
from wc.jobs.job_options import JOB_OPTIONS
from wc.jobs.spec import JobSpec, Stream
from wc.requests.input_requests import Row
from wc.requests.job_requests import ActivateJob, PrepareJob, PrepareReply
from wc.requests.stream_requests import CheckFolder

#: Sending a list of this many files takes several seconds, so the step is reported to the user.
MANY_FILES = 100_000
#: How many times to try activating a host when another controller is competing for the job name.
ACTIVATION_TRIES = 3
#: Commit methods that count a split twice if its worker dies at the wrong moment.
NOT_ATOMIC = ("pipeline", "per-word")

MIB = 1 << 20
#: The size limits for "auto" splits, in bytes. Within these limits, the size is chosen to give each
#: worker about SPLITS_PER_WORKER splits.
SMALLEST_SPLIT, LARGEST_SPLIT = MIB // 4, 16 * MIB
SPLITS_PER_WORKER = 4
#: Splits of at least this size are doubled, because a word that occurs in both halves is then
#: stored, replicated and added up only once.
DOUBLED_SPLIT = 12 * MIB
#: Workers claim small splits in batches. These are the target size of a batch in bytes, and its
#: maximum numbers of splits and files.
BATCH_BYTES, BATCH_SPLITS, BATCH_FILES = MIB, 256, 4096
#: Streams use smaller batches, because a batch is committed as a whole and per-file latency
#: matters.
STREAM_SPLITS = 8
#: Deltas are compressed if the input is at least this large.
COMPRESSED_BYTES = 64 * MIB
#: On one machine, deltas stay uncompressed until the input size times the number of replicas
#: reaches this many bytes, or this share of the free memory. Deltas are about 1/4 of the input.
LOCAL_BYTES, LOCAL_MEMORY_SHARE = 2048 * MIB, 0.25
#: The delay before a stream starts sending, in seconds: a fixed amount plus an amount per input.
START_DELAY, START_DELAY_PER_INPUT = 2.0, 20e-6


@dataclass(frozen=True)
class SubmittedJob:
    """A submitted job. ``attached`` is True if the job already existed."""

    spec: JobSpec
    attached: bool
    findings: Findings = field(default_factory=Findings)

    @property
    def name(self) -> str:
        return self.spec.name

    def headline(self, requested_name: str) -> str:
        """Say whether the job was started, and explain its name if it is not the requested one."""
        action = "attached" if self.attached else "started"
        if requested_name not in ("", self.name):
            action += f" (a deleted job was also named {requested_name})"
        return f"{self.name}: {action}"


def submit(
    cluster: JobHosts,
    request: JobRequest,
    begun: Callable[[str], None],
    report: Callable[[str], None] = lambda _: None,
) -> SubmittedJob:
    """Start a job, or attach to an existing job with the same name.

    ``begun(name)`` is called just before the first host is activated. ``report`` is called with a
    message for each slow step.

    Raises JobError if there are no input files or the request conflicts with the existing job.
    Raises HostError if a required host is unreachable or a command fails on it.
    """
    require_valid_name(request.name)
    existing, names = None, None
    if request.name and not request.is_new:
        existing, names = job_lookup.look_up(cluster, request.name)
    if spec := existing:
        require_same(request, spec)
        begun(spec.name)
        cluster.call_reachable(cluster.origins(spec), activation(spec))
        return SubmittedJob(spec, attached=True)  # one reachable host is enough
    if not request.input:
        unknown = f"There is no job {request.name!r} to attach to. " if request.name else ""
        raise JobError(f"{unknown}Specify the files to count, for example --input '/path/*.txt'.")
    findings = Findings()
    shares = files_by_origin(cluster, request, report, findings)
    if names:
        request = replace(request, name=job_lookup.available_name(request.name, names))
    job = encode(cluster.inventory, request, shares, findings, report)
    del shares  # free the memory, since there may be millions of files
    launch(cluster, job, names, begun)
    return SubmittedJob(job.spec, attached=False, findings=findings)


def encode(
    inventory: Inventory,
    request: JobRequest,
    shares: dict[str, list[Row]],
    findings: Findings,
    report: Callable[[str], None],
) -> Submission:
    """Build a new job from the files that planning has assigned to each host."""
    request = replace(request, utf16=request.utf16 or findings.utf16)
    if (files := sum(map(len, shares.values()))) >= MANY_FILES:
        report(f"sending the list of {files:,} files to the hosts")
    spec = specify(inventory, request, shares)
    return Submission(spec, shares, request.listed or findings.listed)


def launch(
    cluster: JobHosts,
    job: Submission,
    names: job_lookup.Names | None,
    begun: Callable[[str], None] = lambda _: None,
) -> None:
    """Prepare and activate a job on all of its origins. Raises HostError if any of them fails."""
    first, *others = job.spec.origins
    _prepare_all(cluster, job, others, names)
    begun(job.spec.name)
    cluster.call(
        cluster.inventory.host(first), PrepareJob(submission=job.request(first), activate=True)
    )
    _activate_others(cluster, job)


def _activate_others(cluster: JobHosts, job: Submission) -> None:
    """Activate a job on the remaining hosts once it has started on the first host.

    Two controllers may race to start jobs with the same name. Whichever activates its job on the
    first host wins, but the loser may already have overwritten that job on other hosts. If
    activation fails on a host, this function therefore resends the job and retries.

    Raises HostError if the job still cannot be activated on every host.
    """
    others = cluster.origins(job.spec)[1:]
    for tries in range(ACTIVATION_TRIES, 0, -1):
        results = cluster.call_each(others, activation(job.spec))
        refused = [name for name, answer in results.items() if isinstance(answer, HostError)]
        if not refused or tries == 1:
            results_or_raise(results)
            return
        prepared = prepare(cluster, job, refused)
        if all(isinstance(answer, HostError) for answer in prepared.values()):
            results_or_raise(results)


def submit_stream(
    cluster: JobHosts, request: JobRequest, report: Callable[[str], None] = lambda _: None
) -> SubmittedJob:
    """Start a stream. ``report`` is called with a message for each slow step.

    Raises JobError if the request cannot be met, for example because the name is taken. Raises
    HostError if a host is unreachable or a command fails on it.
    """
    stream = request.stream
    assert stream  # noqa: S101 - narrows the type
    names, findings = None, Findings()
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
    shares = files_by_origin(cluster, request, report, findings)
    request = replace(request, stream=at_full_rate(stream, shares), utf16=findings.utf16)
    spec = specify(cluster.inventory, request, shares)
    _prepare_all(cluster, Submission(spec, shares), spec.origins, names)
    results_or_raise(cluster.call_each(cluster.origins(spec), activation(spec)))
    return SubmittedJob(spec, attached=False, findings=findings)


def at_full_rate(stream: Stream, shares: Mapping[str, Sized]) -> Stream:
    """Scale up a stream's rate to compensate for hosts that have no files to send.

    Hosts take turns sending files, and a host with no files skips its turns.
    """
    senders = sum(len(share) > 0 for share in shares.values())
    factor = len(shares) / senders if senders else 1.0
    rate, ramp_rate = stream.schedule.rate, stream.schedule.ramp_rate
    return stream.rescheduled(rate=factor * rate, ramp_rate=factor * ramp_rate)


def specify(inventory: Inventory, request: JobRequest, shares: dict[str, list[Row]]) -> JobSpec:
    """Build a job specification from a request and the files assigned to each host."""
    sizes = [size_of(row) for share in shares.values() for row in share]
    total, reading = sum(sizes), request.reading
    workers = _workers(inventory, request["workers"])
    split = request["split_size"]
    if not isinstance(split, int):
        even = math.ceil(total / (len(workers) * SPLITS_PER_WORKER))
        split = max(SMALLEST_SPLIT, min(LARGEST_SPLIT, even))
        if split >= DOUBLED_SPLIT and not (request.tasks or request.stream):
            split *= 2
    encodings = {row[COMPRESSION] for share in shares.values() for row in share} - {"none", "gzip"}
    has_deltas = request["commit"] == "delta"
    mean = total // max(1, len(sizes))
    files_in_split = max((files_per_split(rows, reading) for rows in shares.values()), default=1)
    # Estimate the mean split size. A split with several files is at most SMALLEST_SPLIT bytes.
    mean = max(1, min(split, max(mean, min(SMALLEST_SPLIT, files_in_split * mean))))
    max_splits = STREAM_SPLITS if request.stream else BATCH_SPLITS
    # Leave enough time for all hosts to receive a stream before it starts sending.
    begins = time.time() + START_DELAY + len(sizes) * START_DELAY_PER_INPUT
    # A watched directory may receive UTF-16 files later (see wc/jobs/old_formats.py).
    is_exposed = bool(request.stream and request.stream.watch) and reading.errors != "strict"
    return JobSpec(
        name=request.name or job_lookup.automatic_name("stream" if request.stream else "job"),
        input=request.input,
        **JOB_OPTIONS.stored_fields(request.options),
        split_bytes=split,
        # Tasks are not batched because they can be slow. Splits without deltas are not batched
        # because they are committed one at a time.
        batch=max(1, min(max_splits, BATCH_BYTES // mean, BATCH_FILES // files_in_split))
        if has_deltas and not request.tasks
        else 1,
        origins=tuple(sorted(shares)),
        shared=request.shared,
        created=time.time(),
        # Without atomic commits, a speculative copy would count the split twice.
        speculate=not request["no_speculation"] and request["commit"] not in NOT_ATOMIC,
        # Without deltas every word is in the sorted set.
        publish=request["publish"] if has_deltas else 0,
        encodings=tuple(sorted(encodings)),
        workers=tuple(workers) if request["workers"] else (),
        stream=request.stream and request.stream.rescheduled(begins=begins),
        tasks=request.tasks,
        rules=1 if request.tasks else request.rules,
        manual_repair=request["repair"] == "manual",
        compressed=_is_worth_compressing(inventory, total)
        and has_deltas
        and not (request.tasks or request.stream),
        utf16=request.utf16 or is_exposed,
        by_field=reading.by_field,
        paths_or_escapes="." in reading.column or reading.quoting in ("spark", "escaped"),
    )


def _is_worth_compressing(inventory: Inventory, input_bytes: int) -> bool:
    """Return True if a job needs to save memory or bandwidth, even though it will be slower.

    Compression halves the traffic and the size of every replica and archive, but can cost a sixth
    of the speed. Hosts that share a machine have no traffic to save, so their threshold is higher.
    """
    if input_bytes < COMPRESSED_BYTES:
        return False
    if inventory.cluster.connection == "ssh" or isinstance(inventory.redis.max_memory, int):
        return True
    limit = min(LOCAL_BYTES, LOCAL_MEMORY_SHARE * free_memory())
    return input_bytes * len(inventory.redis_hosts) >= limit


def _workers(inventory: Inventory, number: int) -> list[str]:
    """Pick ``number`` workers round-robin across the hosts, and return their names.

    If ``number`` is 0, the job uses all workers.
    """
    counts = {host.name: inventory.workers_of(host).per_host for host in inventory.hosts}
    names = [
        f"{host}/worker-{index}"
        for index in range(max(counts.values(), default=0))
        for host in counts
        if index < counts[host]
    ]
    return names[:number] if number else names


class Submission:
    """A job and its files, encoded for the hosts (see wc/jobs/submission.py).

    A list of millions of files takes seconds to encode, so each host's list is encoded only once.
    """

    def __init__(self, spec: JobSpec, shares: Mapping[str, list[Row]], listed: float = 0) -> None:
        self.spec = spec
        self._shares: dict[str, dict[str, str]] = {}
        for origin, rows in shares.items():
            share = {"files": rows, "share": files_per_split(rows, spec.reading, spec.tasks)}
            if spec.tasks:  # a map task starts a process, which takes as long as mapping 100 kB
                share["shared_bytes"] = spec.split_bytes
            if listed:
                share["listed"] = listed
            self._shares[origin] = {key: json.dumps(value) for key, value in share.items()}

    def request(self, origin: str) -> str:
        # With shared files, a host may have to adopt splits from a host it has never reached.
        others = [name for name in self._shares if name != origin and self.spec.shared]
        peers = _object({name: _object(self._shares[name]) for name in others})
        return _object({**self._shares[origin], "spec": self.spec.to_json(), "peers": peers})


def _object(members: Mapping[str, str]) -> str:
    """Build a JSON object from values that are already JSON-encoded."""
    return "{" + ", ".join(f"{json.dumps(key)}: {text}" for key, text in members.items()) + "}"


def prepare(
    cluster: JobHosts, job: Submission, origins: Iterable[str]
) -> dict[str, PrepareReply | HostError]:
    """Store a job durably on the given hosts without starting it, and return each response."""
    hosts = map(cluster.inventory.host, origins)
    return cluster.on_all(
        lambda h: cluster.call(h, PrepareJob(submission=job.request(h.name))), hosts
    )


def _prepare_all(
    cluster: JobHosts, job: Submission, origins: Iterable[str], names: job_lookup.Names | None
) -> None:
    """Store a job on the given hosts. Raises HostError on failure.

    Hosts that were unreachable during the name lookup go first. One of them may already have
    started a job with the same name, which must not be overwritten on the other hosts.
    """
    if names and names.unreachable:
        results_or_raise(prepare(cluster, job, names.unreachable))
    results_or_raise(prepare(cluster, job, origins))


def activation(spec: JobSpec) -> ActivateJob:
    """Return the request that starts a prepared job. It is safe to send more than once."""
    return ActivateJob(job=spec.name, created=spec.created)
