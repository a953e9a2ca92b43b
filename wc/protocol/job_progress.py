"""What a driver records about its share of a job, and sends to the controller as it is.

The TypedDicts are also parts of commands' results or of recorded runs.
"""

from typing import Any, Literal, Required, TypedDict

from msgspec import Struct, field

from wc.protocol.replies import CopiedSplits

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
#: The statistics that every job has (wc/jobs/incident_log.py).
INCIDENTS = ("takeovers", "speculations", "duplicates", "failures", "wasted_ms")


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


class RecentCopy(CopiedSplits):
    """How many splits a process copied from one replica to another, in a host's latest repair."""

    #: The process that copied the splits.
    process: str
    #: The number of seconds since they were copied.
    seconds_ago: float


class Completion(Struct, kw_only=True):
    """When a job finished on a host. The times are Unix timestamps, or 0 if they are unknown."""

    #: When the revision started. It is 0 for revision 0, which starts when the job is created.
    began: float = 0.0
    #: When the totals became available, before they were published.
    counted: float = 0.0
    ended: float = 0.0
    #: The unreachable hosts that the job did not wait for.
    away: list[str] = []


class Outcome(Completion, kw_only=True):
    """What a driver records when a job finishes on its host (wc/driver/job_loop.py).

    For a job that was restored from a replica, only the revision of its earlier outcome is known.
    """

    revision: int = 0
    job: str = ""
    origin: str = ""
    #: When the revision first finished. A job finishes again if it is republished.
    first: Completion = field(default_factory=Completion)
    #: True if all of the input was counted.
    complete: bool = False
    #: The size of this host's input.
    splits: int = 0
    files: int = 0
    bytes: int = 0
    #: The failed splits by ID, including those in `mixed`.
    dead: dict[str, SplitError] = {}
    #: The files that were replaced while they were being counted.
    mixed: dict[str, SplitError] = {}
    #: How many of a stream's inputs were dropped, and how many were never due.
    shed: int = 0
    unsent: int = 0
    #: This host's statistics, and its copy of every host's (wc/jobs/incident_log.py).
    stats: dict[str, int] = {}
    losses: dict[str, int] = {}
    shared_stats: dict[str, int] = {}
    repairs: list[RepairTotal] = []
    #: The JSON form of RecordNotes (wc/jobs/input_findings.py), if the job reads records.
    notes: dict[str, Any] | None = None
    #: The digest of the published counts.
    state: str = ""
    #: How many words are published (Extent in wc/backends/backend_types.py).
    published: dict[str, int] | None = None
    #: Whether the result was on disk when the job finished, or None if the host saves no results.
    saved: bool | None = None
    #: How long the driver worked on the job.
    seconds: float = 0.0
    latency_median: float | None = None
    latency_max: float | None = None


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
      number of inputs}}.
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


class HostProgress(Struct, kw_only=True, omit_defaults=True):
    """The progress of the splits that one host queues, excluding retracted files.

    The numbers are None while they are unknown.
    """

    phase: Phase
    origin: str = ""
    #: The total size of the input.
    splits: int | None = None
    bytes: int | None = None
    #: How many splits have been counted, and how many have failed permanently.
    applied: int | None = None
    dead: int | None = None
    #: How many bytes and inputs have been counted.
    counted: int | None = None
    inputs: int | None = None
    #: The driver's latest measurement.
    sample: Sample | None = None
    #: Why the driver or workers are waiting.
    troubles: dict[str, str] = {}
    #: True if the host has no space to finish the job.
    is_disk_full: bool = False
    #: Why the host or its Redis is unreachable.
    error: str = ""
    outcome: Outcome | None = None

    def fill_in(self, earlier: "HostProgress") -> None:
        """Take the values that this record lacks, as when Redis is down, from an earlier one."""
        for name in self.__struct_fields__:
            if getattr(self, name) is None:
                setattr(self, name, getattr(earlier, name))


class StreamFacts(TypedDict):
    """A stream's progress."""

    #: The number of seconds since the stream started.
    passed: float
    #: The planned duration in seconds, or 0 if there is none.
    seconds: float
    #: True if the stream has stopped sending, for example after `fab end-stream`.
    stopped: bool
