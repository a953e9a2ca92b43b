"""Types for the JSON replies that hosts send to the controller.

A key is only NotRequired if its absence has a meaning. The job specification is defined in
wc/jobs/spec.py.
"""

from __future__ import annotations

from typing import Literal, NotRequired, Required, TypedDict

#: The phases of a job on one host, in order. A job goes from "enqueueing" to "publishing". It is
#: "waiting" until there is progress to report, and "unreachable" while Redis is not responding.
Phase = Literal[
    "waiting",
    "unreachable",
    "enqueueing",
    "counting",
    "converging",
    "publishing",
    "done",
    "deleted",
]
#: The phases in which some splits have not been counted yet.
COUNTING_PHASES: tuple[Phase, ...] = ("enqueueing", "counting")


class SplitError(TypedDict, total=False):
    """Why a split failed. Only `error` is always present."""

    #: The error message.
    error: Required[str]
    #: The file that the split is part of.
    path: str
    #: Where the split starts in that file, in bytes.
    offset: int
    #: The size of the split in bytes.
    length: int
    #: The worker that reported the error.
    worker: str
    #: When the worker reported it, as a Unix time.
    at: float
    #: The host that queued the split. If no worker reported an error, Redis gives this, `seq` and
    #: `task` instead.
    origin: str
    #: The number of the split among those from that host.
    seq: int
    #: The split's entry in the queue.
    task: str
    #: The number of times that the failed splits had been retried, if any.
    attempt: int


class RepairTotal(TypedDict):
    """How many splits a process has copied to a replica, or that it adopted a host's splits.

    ``action`` is "copied" or "adopted". For an adoption, ``replica`` is the unreachable host.
    """

    process: str
    action: str
    replica: str
    splits: int


class RecentCopy(TypedDict):
    """How many splits a process copied from one replica to another, in a host's latest repair."""

    #: The process that copied the splits.
    process: str
    #: The replica that had the splits, or an empty string for a host's archive of compacted splits.
    source: str
    #: The replica that received them.
    replica: str
    #: The number of splits.
    splits: int
    #: The number of seconds since they were copied.
    seconds_ago: float


class Completion(TypedDict):
    """When a job finished on a host. The times are Unix timestamps.

    - ``counted``: when the totals became available, before they were published.
    - ``away``: the unreachable hosts that the job did not wait for.
    - ``began``: when the revision started. Revision 0 starts when the job is created.
    """

    counted: float
    ended: float
    away: list[str]
    began: NotRequired[float]


class FirstCompletion(TypedDict, total=False):
    """The first `Completion` of a revision. It is empty if the host has lost its disk since."""

    counted: float
    ended: float
    away: list[str]
    began: float


class CombinedNotes(TypedDict, total=False):
    """The JSON form of RecordNotes in wc/jobs/input_findings.py, which leaves out empty values."""

    records: int
    missing: int


class OutcomeNotes(TypedDict):
    """The part of an outcome that comes from wc/replication/record_notes.py."""

    notes: NotRequired[CombinedNotes]


class Outcome(Completion, OutcomeNotes):
    """What a driver records when a job finishes on its host (wc/driver/job_loop.py).

    - ``splits``, ``files``, ``bytes``: the size of this host's input.
    - ``first``: when the revision first finished. A job finishes again if it is republished.
    - ``complete``: whether all of the input was counted.
    - ``dead``: the failed splits by ID, including those in ``mixed``.
    - ``mixed``: the files that were replaced while they were being counted.
    - ``state``: the digest of the published counts.
    - ``published``: how many words are published (Extent in wc/backends/backend_types.py).
    - ``seconds``: how long the driver worked on the job.
    - ``shed``, ``unsent``: how many of a stream's inputs were dropped, and how many were never due.
    - ``saved``: whether the result was on disk when the job finished, if the host saves results.
    """

    origin: str
    splits: int
    bytes: int
    first: FirstCompletion
    job: str
    revision: int
    complete: bool
    dead: dict[str, SplitError]
    mixed: dict[str, SplitError]
    files: int
    stats: dict[str, int]
    losses: dict[str, int]
    repairs: list[RepairTotal]
    state: str
    published: dict[str, int] | None
    seconds: float
    latency_median: float | None
    latency_max: float | None
    shed: NotRequired[int]
    unsent: NotRequired[int]
    saved: NotRequired[bool]


class RedisUsage(TypedDict):
    """A Redis server's memory use in bytes, and an ID that changes when the server restarts."""

    id: str
    memory: int


class ReplicaProgress(TypedDict, total=False):
    """A job's digest on a replica, and the number of splits that it has from each host."""

    digest: str
    applied: dict[str, int]


class Sample(TypedDict, total=False):
    """One of the measurements that a driver takes every second (wc/driver/recorder.py).

    - ``at``: the Unix time.
    - ``due``, ``injected``, ``shed``: running totals of the inputs that were due, sent and dropped.
      In a job that is not a stream, each split is one input.
    - ``in_flight``: the number of inputs that have been sent but not counted.
    - ``waited``: for how many seconds sending has been blocked, in total.
    - ``trouble``: why sending is blocked now, or "".
    - ``committed``, ``bytes``: the numbers of inputs and bytes counted so far.
    - ``workers``: each worker's PID.
    - ``work``: the bytes that each worker has counted for the job, and the seconds that took.
    - ``memory``: the memory that the "driver" and the "workers" use, in bytes.
    - ``redis``: None if Redis is unreachable, in which case the next three keys are left out.
    - ``oldest``: the age of the oldest split in flight, in seconds.
    - ``stats``: some of the job's statistics, such as "takeovers".
    - ``latency``: a stream's latencies since the previous sample, as {stage: {microseconds:
      number of inputs}}. JSON turns the microseconds into strings.
    - ``replica``: the last known state of the local replica.
    """

    at: float
    host: str
    due: int
    injected: int
    shed: int
    in_flight: int
    waited: float
    trouble: str
    committed: int
    bytes: int
    workers: dict[str, int]
    work: dict[str, tuple[int, float]]
    memory: dict[str, int]
    redis: RedisUsage | None
    oldest: float
    stats: dict[str, int]
    latency: dict[str, dict[int, int]]
    replica: ReplicaProgress


class HostProgress(TypedDict, total=False):
    """The progress of one host's share of a job, excluding retracted files.

    Every record has a phase. The numbers are left out while they are unknown.

    - ``origin``: the host's name.
    - ``splits``, ``bytes``: the total size of the input.
    - ``applied``, ``dead``: the numbers of counted and permanently failed splits.
    - ``counted``, ``inputs``: the numbers of bytes and inputs counted so far.
    - ``troubles``: why the driver or workers are waiting.
    - ``is_disk_full``: True if the host has no space to finish the job.
    - ``sample``: the driver's latest measurement (wc/driver/recorder.py).
    - ``error``: why the host or its Redis is unreachable.
    - ``outcome``: what the driver recorded when the job finished.
    """

    origin: str
    phase: Phase
    splits: int
    bytes: int
    applied: int
    dead: int
    counted: int
    inputs: int
    troubles: dict[str, str]
    is_disk_full: bool
    sample: Sample | None
    error: str
    outcome: Outcome


class StreamFacts(TypedDict):
    """A stream's progress."""

    #: The number of seconds since the stream started.
    passed: float
    #: The planned duration in seconds, or 0 if there is none.
    seconds: float
    #: True if the stream has stopped sending, for example after `fab end-stream`.
    stopped: bool


#: One of a stream's time windows (wc/stream/windows.py). "from" and "to" are in seconds since the
#: stream started. The other numbers count the inputs that are included, were late or are missing.
Window = TypedDict(
    "Window",
    {
        "from": float,
        "to": float,
        "inputs": int,
        "late": int,
        "missing": int,
        "words": list[tuple[str, int]],
    },
)


class Side(TypedDict):
    """A summary of a job on one replica, before or after a repair."""

    #: The number of splits that the replica has.
    splits: int
    #: A frequent word that serves as a sample, or None if none was found.
    word: str | None
    #: The replica's count of that word, or None if it could not be determined cheaply.
    count: int | None
    #: A checksum of the replica's counts. Replicas with the same counts have the same digest.
    digest: str
    #: The number of splits that the replica lists although it has lost their counts.
    lost: int


class CopiedSplits(TypedDict):
    """The splits that a repair copied from one replica to another."""

    #: The replica that had the splits, or an empty string for a host's archive of compacted splits.
    source: str
    #: The replica that received them.
    replica: str
    #: The number of splits.
    splits: int


class RepairReadings(TypedDict):
    """What a read repair found on the replicas."""

    #: The replicas before the repair, as `{job: {replica: summary}}`.
    before: dict[str, dict[str, Side]]
    #: The replicas after the repair, in the same form as `before`.
    after: dict[str, dict[str, Side]]
    #: Which splits each replica in `before` had, as `{job: {replica: {host: bitmap}}}`. Each bitmap
    #: covers the splits that one host queued, and is zlib-compressed and Base64-encoded. Retracted
    #: splits have a second bitmap under `HOST/retracted`, and those among them that the replica
    #: never applied have a third under `HOST/unapplied`.
    dots_before: dict[str, dict[str, dict[str, str]]]
    #: Which splits each replica in `after` has, in the same form as `dots_before`.
    dots_after: dict[str, dict[str, dict[str, str]]]
    #: How many splits each host has queued, not counting failed ones, as `{job: {host: number}}`.
    #: A host is left out until it has queued all of its splits.
    expected: dict[str, dict[str, int]]


class RepairCounts(TypedDict):
    """The figures that follow from the readings (see wc/crdt/repair_figures.py)."""

    #: The number of different splits that were compared, including retracted splits.
    compared: int
    #: The number of splits and retractions that were found missing, summed over the replicas.
    missing: int
    #: The number of splits and retractions that are still missing from the target replicas.
    left: int
    #: The number of splits whose counts a replica had lost.
    lost: int
    #: The number of splits that are not on any reachable replica yet.
    uncounted: int


class RepairResult(RepairCounts, RepairReadings):
    """The result of a read repair that one host ran."""

    #: The names of the jobs that were compared.
    jobs: list[str]
    #: The number of splits and retractions that were copied, summed over the replicas.
    copied: int
    #: The number of bytes that were fetched from the replicas.
    bytes: int
    #: How many times the replicas were compared, summed over the jobs.
    rounds: int
    #: How long the comparing and copying took, in seconds.
    seconds: float
    #: True if all replicas responded with the same counts and nothing needs to be recounted.
    converged: bool
    #: True if all source and target replicas responded with the same counts.
    agreed: bool
    #: The replicas that took part.
    reached: list[str]
    #: The source and target replicas that could not be reached.
    unreachable: list[str]
    #: The number of splits that were counted while the command ran and had not reached every
    #: replica yet. They are left out of `after`, `converged` and `agreed`.
    newer: int
    #: The reason for each replica that could not be read, even if it was not a source or a target.
    unread: dict[str, str]
    #: The error for each replica that was reached but returned one.
    refused: dict[str, str]
    #: The splits whose counts differ between replicas, each as `JOB HOST/NUMBER`. They are
    #: recounted automatically.
    disputed: list[str]
    #: Differences in splits that were already compacted, which only a new job can fix. Each has the
    #: `job`, its `input`, and the host that queued the splits as `origin`.
    disputed_bases: list[dict[str, str]]
    #: How many splits were copied between each pair of replicas.
    copies: list[CopiedSplits]


class Words(TypedDict):
    """Words and their counts, read from one host's replica."""

    #: The name of the job.
    job: str
    #: True if every split has been counted, so that the counts are final.
    complete: bool
    #: The number of splits that these counts include, not counting retracted splits.
    applied: int
    #: The number of splits in the job, not counting retracted splits. None until every host has
    #: queued all of its splits.
    total: int | None
    #: The words, as `[word, count]` pairs. `top` lists the most frequent word first.
    words: list[tuple[str, int]]
    #: The host that the counts were read from.
    host: NotRequired[str]
    #: The job's tokenizer, such as `whitespace` or `letters`. Only present for `count`.
    tokenizer: NotRequired[str]
    #: The result of the read repair that ran first. Only present with `repair`.
    repair: NotRequired[RepairResult]


class TopWords(Words):
    """A replica's most frequent words and its digest."""

    digest: str


class ExportReply(TypedDict):
    """A state file's contents.

    ``without_deltas`` lists the jobs that could not be exported, and ``partial`` lists the jobs for
    which the replica did not have all the counts yet.
    """

    replica: str
    jobs: list[str]
    dots: int
    bytes: int
    without_deltas: list[str]
    partial: list[str]


class ImportedSplits(TypedDict):
    """How many splits and retractions were merged or are still missing, and each job's digest."""

    copied: int
    left: int
    digests: dict[str, str]


class ImportReply(TypedDict):
    jobs: list[str]
    targets: dict[str, ImportedSplits]
