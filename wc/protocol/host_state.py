"""What a host reports about its replica and about a job on that replica.

The TypedDicts are also rows in the result of `fab status`, which passes them on unchanged.
"""

from typing import Literal, NamedTuple, TypedDict

from msgspec import Struct, field

from wc.protocol.job_progress import (
    Outcome,
    RecentCopy,
    RepairTotal,
    Sample,
    SplitError,
    StreamFacts,
)


class CheckpointFacts(TypedDict):
    """A checkpoint that a host has taken or attempted."""

    #: When it started, as a Unix time.
    at: float
    #: How long it took.
    milliseconds: float
    #: How long Redis was blocked.
    fork_milliseconds: float
    #: The size of the checkpoint.
    bytes: int
    #: Why it failed, or an empty string.
    error: str
    #: The age of the checkpoint.
    seconds_ago: float


class RepairFigures(TypedDict):
    """The work that background repair has done."""

    #: The number of splits that were compared.
    compared: int
    #: The number of splits that were found missing.
    missing: int
    #: The number of splits that were copied.
    copied: int
    #: The number of splits that the rate limit postponed.
    dropped: int
    #: The number of bytes that were fetched from the replicas.
    bytes: int
    #: How long the comparing and copying took.
    seconds: float


class RepairStats(RepairFigures):
    """The totals of a host's background repair since it started."""

    #: When the totals were saved, as a Unix time.
    at: float
    #: The number of rounds so far.
    rounds: int
    #: The round after which the totals were saved.
    last: RepairFigures


class RaftFacts(TypedDict):
    """A Raft cluster, as its leader sees it."""

    #: The host of the leader.
    leader: str
    #: The current term.
    term: int
    #: The state of each host's node.
    nodes: dict[str, str]


class RedisFacts(TypedDict):
    """The Redis server behind a replica. With Sentinel or Raft, this is the primary or leader."""

    #: The version of Redis.
    version: str
    #: The number of seconds since the server started.
    uptime: int
    #: The memory in use, in bytes.
    memory: int
    #: The number of connected clients.
    clients: int
    #: The Unix time of the latest checkpoint.
    last_save: int
    #: The server's role, such as `master`. With Raft, it is `leader`.
    role: str
    #: The Raft cluster, or None without Raft.
    raft: RaftFacts | None


#: A server's role is "unknown" while the primary, which lists the replicas, is unreachable.
ServerRole = Literal["primary", "replica", "away", "unknown"]


class ServerFacts(TypedDict):
    """One of the servers that Sentinel manages."""

    #: The host that the server runs on.
    host: str
    #: The server's role. It is `away` if it is unreachable, and `unknown` if no primary responds.
    role: ServerRole
    #: How many bytes a replica is behind the primary. None for the other roles.
    lag: int | None
    #: True if the host's Sentinel is responding.
    sentinel: bool


class ErrorFacts(TypedDict):
    """How often one kind of error has occurred, and the message and age of the latest one."""

    #: The number of errors.
    count: int
    #: The message of the latest error.
    text: str
    #: The age of the latest error.
    seconds_ago: float


class DamageFacts(TypedDict):
    """Damage to the files of a host."""

    #: The name of the host.
    host: str
    #: What is damaged, and what has been done about it, in whole sentences.
    text: str
    #: The command that repairs it, or an empty string if it is repaired automatically.
    command: str


class OriginFacts(Struct, kw_only=True):
    """The state of one host's splits on one replica.

    Most fields give the number of splits in a particular state. The other fields are:

    - ``total``: the number of splits in the manifest, or None until the manifest is sealed (marked
      as fully enqueued).
    - ``revision``: the sealed manifest's revision.
    - ``retracted_total``: the number of splits that the sealed manifest retracts.
    - ``high``: the highest sequence number enqueued on this replica.
    - ``copied_revision``: the revision of the stored manifest, or -1 if there is none.
    - ``through``: the sequence number of the last compacted split.
    - ``lost``: the number of applied or retracted splits whose counts are missing.
    """

    total: int | None
    revision: int = 0
    retracted_total: int = 0
    high: int = 0
    copied_revision: int = -1
    applied: int
    retracted: int = 0
    retracted_unapplied: int = 0
    dead: int = 0
    through: int = field(default=0, name="folded")
    digest: str = ""
    lost: int = 0

    @property
    def sealed_revision(self) -> int:
        """The sealed manifest's revision, or -1 if none has been sealed."""
        return -1 if self.total is None else self.revision

    @property
    def live_total(self) -> int | None:
        """The number of splits that are not retracted, or None if the total is not yet known."""
        return None if self.total is None else self.total - self.retracted_total

    @property
    def live_applied(self) -> int:
        """The number of splits that this replica has applied and not retracted."""
        return self.applied - (self.retracted - self.retracted_unapplied)

    @property
    def unsettled(self) -> int:
        """The number of outstanding splits, or 0 if the total is not yet known.

        Splits that have been applied, retracted or marked as failed are no longer outstanding.
        """
        done = self.applied - self.lost + self.dead + self.retracted_unapplied
        return max(0, (self.total or 0) - done)

    @property
    def settled(self) -> bool:
        """True if no splits or retractions are pending and no counts have been lost."""
        if self.total is None or self.unsettled or self.lost:
            return False
        return self.retracted >= self.retracted_total


class SolutionFacts(Struct, kw_only=True):
    """The progress of a solution on one host (see faultline/course/solution/host/requests.py)."""

    #: How many of the host's files have been added, and how many have been acknowledged.
    added: int
    acknowledged: int
    #: True if the queue has any unread or pending entries.
    has_work: bool
    #: For how many seconds it has made no progress.
    stalled: float
    began: bool
    finished: bool
    #: True if the replica's checksum matches a serial count of all added files.
    is_exact: bool = False
    #: True if its checksum is known to differ from that of the files that it has.
    is_wrong: bool = False
    top: list[tuple[str, int]] = []


class JobFacts(Struct, kw_only=True):
    """The state of a job, according to one host's replica and driver."""

    name: str
    created: float
    origins: dict[str, OriginFacts]
    digest: str = ""
    published: bool = False
    #: This host's statistics, and its copy of every host's (wc/jobs/incident_log.py).
    stats: dict[str, int] = {}
    shared_stats: dict[str, int] = {}
    #: The failed splits, by ID.
    dead: dict[str, SplitError] = {}
    outcome: Outcome | None = None
    has_ever_ended: bool = False
    #: True if the host has restored the job from a replica, and so lacks its earlier logs.
    is_restored: bool = False
    manual_repair: bool = False
    shared: bool = False
    stream: StreamFacts | None = None
    losses: dict[str, int] = {}
    #: How many words are published (wc/backends/backend_types.py).
    extent: dict[str, int] | None = None
    #: Why the driver or workers are waiting.
    troubles: dict[str, str] = {}
    #: Whether this host has saved the result on disk, or None if it does not save results.
    saved: bool | None = None
    #: What all repairs on this host copied, and what the latest one copied
    #: (wc/jobs/repair_logs.py). The job list leaves these out.
    repairs: list[RepairTotal] = []
    copies: list[RecentCopy] = []
    #: For each host, a bitmap of the splits that have been applied or retracted. If any are
    #: retracted, they have a second bitmap under "HOST/retracted", and those that were never
    #: applied are also under "HOST/unapplied". The bitmaps are zlib-compressed and Base64-encoded.
    #: None if Redis is out of memory, and for the published jobs in the job list.
    dots: dict[str, str] | None = None
    #: The same bitmaps, read slightly earlier.
    earlier_dots: dict[str, str] | None = None
    #: The count of the dashboard's word in the splits in `dots`, or None if it is not known yet.
    counts: dict[str, int | None] = {}
    #: Set if the job runs on a student's solution, in which each file is a split. `dots` then has
    #: the files that were counted more than once under "HOST/twice".
    solution: SolutionFacts | None = None
    #: True if the job was counted under other rules (wc/jobs/spec.py).
    other_rules: bool = False


class ListedJob(JobFacts, kw_only=True):
    """An entry in the job list."""

    #: The job's size on the replica, in bytes.
    memory: int
    #: The input that is assigned to this host.
    files: int
    bytes: int
    #: The same two numbers for each host that took part in the job, but no longer has a replica.
    former: dict[str, tuple[int, int]]
    #: The Unix time at which an update last found nothing to change, or 0.
    confirmed: float


class Work(NamedTuple):
    """Statistics for one batch of splits, or for several batches combined.

    ``ended`` is the Unix time at which the batch finished. It is 0 for combined batches.
    """

    job: str
    ended: float = 0.0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    splits: int = 0
    bytes: int = 0


class HostState(Struct, kw_only=True):
    """The state of a host's replica and of the requested (or latest) job."""

    reachable: bool = False
    #: Why the replica could not be read.
    error: str = ""
    #: Why the replica rejects writes.
    refuses: str = ""
    job: JobFacts | None = None
    host: str = ""
    replica: str = ""
    kernel: str | None = None
    redis: RedisFacts | None = None
    #: The servers that make up the replica, if Sentinel manages it.
    servers: list[ServerFacts] = []
    repair: RepairStats | None = None
    #: The reason for each job that could not be parsed.
    unreadable: dict[str, str] = {}
    #: The recent checkpoints, oldest first.
    checkpoints: list[CheckpointFacts] = []
    #: The errors that this host got, by replica and kind (wc/backends/error_counts.py).
    errors: dict[str, dict[str, ErrorFacts]] = {}
    #: The number of files scanned so far, if a job is being planned.
    planning: int | None = None
    #: A short checksum of each job that has any splits on the replica. None if there are no other
    #: replicas to compare it with.
    digests: dict[str, str] | None = None
    #: The latest exception or hang in each of a solution's processes.
    problems: dict[str, str] = {}
    damage: list[DamageFacts] = []
    #: Each worker's log. Only sent on request.
    work: dict[str, list[Work]] = {}
    #: The driver's latest measurement of a running job. Only sent on request.
    sample: Sample | None = None


def has_sentinel_majority(servers: list[ServerFacts]) -> bool:
    """Return True if the host that listed these servers reached most of their Sentinels."""
    reached = [server for server in servers if server["sentinel"]]
    return len(reached) > len(servers) / 2
