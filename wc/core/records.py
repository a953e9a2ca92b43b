"""The answers of hosts, as hosts write them and the controller reads them, in JSON.

A host of an earlier version leaves out the keys that are NotRequired. A job's specification is in
wc/jobs/spec.py.
"""

from __future__ import annotations

from typing import Any, NotRequired, TypedDict


class OriginFacts(TypedDict):
    """One origin's splits on a replica: the fields of OriginStatus (wc/crdt/status.py)."""

    total: int | None
    applied: int
    dead: int
    folded: int
    settled: bool
    revision: NotRequired[int]
    retracted: NotRequired[int]
    retracted_total: NotRequired[int]
    retracted_unapplied: NotRequired[int]
    digest: NotRequired[str]


class StreamFacts(TypedDict):
    """Seconds that have ``passed``; ``seconds``: the length, or 0; ``stopped`` by end-stream."""

    passed: float
    seconds: float
    stopped: bool


class JobFacts(TypedDict):
    """A job as a replica and its host's driver have it.

    ``dead``: {dot: {"error"}}. ``extent``: how many words are published (wc/backends/api.py).
    ``troubles``: why the driver and workers wait. ``dots``: by origin, the bitmap of applied or
    retracted ones, compressed by zlib, in Base64; ``earlier_dots``: the same a moment before.
    """

    name: str
    created: float
    origins: dict[str, OriginFacts]
    stats: dict[str, int]
    digest: str
    published: bool
    dead: dict[str, dict[str, Any]]
    outcome: NotRequired[dict[str, Any] | None]
    has_ever_ended: NotRequired[bool]
    manual_repair: NotRequired[bool]
    shared: NotRequired[bool]
    stream: NotRequired[StreamFacts | None]
    losses: NotRequired[dict[str, int]]
    extent: NotRequired[dict[str, int] | None]
    troubles: NotRequired[dict[str, str]]
    repairs: NotRequired[list[dict[str, Any]]]
    dots: NotRequired[dict[str, str]]
    earlier_dots: NotRequired[dict[str, str]]


class ListedJob(JobFacts):
    """``memory``: bytes in the replica. ``files`` and ``bytes``: this origin's input."""

    memory: int
    files: int
    bytes: int


class HostState(TypedDict):
    """A host's replica, and the named or latest job there.

    ``error``: why it is not ``reachable``. ``refuses``: why it takes no writes, or "". ``servers``:
    those that form the replica, if there are several. ``repair``: what background repair did
    (wc/replication/repair_stats.py). ``unreadable``: {job: reason}. ``checkpoints``: the latest,
    newest last. ``errors``: failures of the host's processes with each replica, by kind
    (wc/backends/error_counts.py). ``planning``: number of files that a planning has seen.
    """

    reachable: bool
    job: JobFacts | None
    error: NotRequired[str]
    host: NotRequired[str]
    replica: NotRequired[str]
    kernel: NotRequired[str]
    refuses: NotRequired[str]
    redis: NotRequired[dict[str, Any] | None]
    servers: NotRequired[list[dict[str, Any]]]
    repair: NotRequired[dict[str, Any] | None]
    unreadable: NotRequired[dict[str, str]]
    checkpoints: NotRequired[list[dict[str, Any]]]
    errors: NotRequired[dict[str, Any]]
    planning: NotRequired[int | None]


class Snapshot(TypedDict):
    """All that `status` and the dashboard show of a host (provision/agent/snapshot.py).

    ``starts``: lines of supervisord's log about restarts. ``not_ready``: {program: reason}.
    ``reaches``: the result of each probe. ``work``: the workers' logs. ``row``: the driver's latest
    measurement. ``log``: new lines of all logs.
    """

    at: float
    processes: list[dict[str, Any]]
    starts: list[str]
    not_ready: dict[str, str]
    faults: list[dict[str, Any]]
    past_faults: list[dict[str, Any]]
    reaches: dict[str, str]
    state: HostState
    work: dict[str, Any] | None
    row: dict[str, Any]
    log: list[str]


class Side(TypedDict):
    """A replica before or after a repair: its ``splits``, and its ``count`` of one ``word``."""

    splits: int
    word: str | None
    count: int | None
    digest: str


class RepairResult(TypedDict):
    """The result of a read repair.

    ``compared``, ``missing``, ``copied`` and ``left`` are numbers of dots; missing and copied count
    a dot once for each replica, and targets still lack those that are left. ``lost``: dots whose
    counts a replica had lost. ``uncounted``: splits that are on no replica yet.

    ``converged``: all replicas answered, have equal digests, and lost nothing that must be counted
    again. ``agreed``: sources and targets answered, and have equal digests. ``refused``: {replica:
    reason} of those that answered a call with an error. ``disputed``: "JOB ORIGIN/seq" of each
    disputed dot; ``disputed_bases``: {"job", "origin", "input"} of those inside bases. ``before``
    and ``after``: {job: {replica: side}} of the latest jobs that differed, or of the latest job.
    """

    jobs: list[str]
    compared: int
    missing: int
    copied: int
    left: int
    bytes: int
    rounds: int
    seconds: float
    converged: bool
    agreed: bool
    reached: list[str]
    unreachable: list[str]
    lost: NotRequired[int]
    uncounted: NotRequired[int]
    refused: NotRequired[dict[str, str]]
    disputed: NotRequired[list[str]]
    disputed_bases: NotRequired[list[dict[str, str]]]
    before: NotRequired[dict[str, dict[str, Side]]]
    after: NotRequired[dict[str, dict[str, Side]]]


class Words(TypedDict):
    """``words`` with their counts on the replica of ``host``. ``applied`` and ``total`` are numbers
    of splits that are not retracted; total is None until all manifests are sealed."""

    job: str
    complete: bool
    applied: int
    total: int | None
    words: list[tuple[str, int]]
    host: NotRequired[str]
    tokenizer: NotRequired[str]
    repair: NotRequired[RepairResult]


class TopWords(Words):
    """The most frequent words, with the replica's ``digest``; earlier versions send none."""

    digest: NotRequired[str]
