"""Types for the JSON replies that hosts send to the controller.

A key is only NotRequired if its absence has a meaning. faultline/wc_client/old_hosts.py fills in
the keys that older hosts leave out. The job specification is defined in wc/jobs/spec.py.
"""

from __future__ import annotations

from typing import Any, Literal, NotRequired, TypedDict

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


class HostProgress(TypedDict, total=False):
    """The progress of one host's share of a job, excluding retracted files.

    Every record has a phase. The numbers are left out while they are unknown.

    - ``origin``: the host's name.
    - ``splits``, ``bytes``: the total size of the input.
    - ``applied``, ``dead``: the numbers of counted and permanently failed splits.
    - ``counted``, ``inputs``: the numbers of bytes and inputs counted so far.
    - ``troubles``: why the driver or workers are waiting.
    - ``sample``: the driver's latest measurement (wc/stream/recorder.py).
    - ``error``: why the host or its Redis is unreachable.
    - ``outcome``: what the driver recorded when the job finished (wc/driver/job_loop.py).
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
    sample: dict[str, Any] | None
    error: str
    outcome: dict[str, Any]


class OriginFacts(TypedDict):
    """The state of one host's splits on a replica. See OriginStatus in wc/crdt/status.py."""

    total: int | None
    applied: int
    dead: int
    folded: int
    settled: bool
    revision: int
    retracted: int
    retracted_total: int
    retracted_unapplied: int
    digest: str


class StreamFacts(TypedDict):
    """A stream's progress.

    ``passed`` is the elapsed time and ``seconds`` is the planned duration, or 0 if there is none.
    ``stopped`` is True after `fab end-stream`.
    """

    passed: float
    seconds: float
    stopped: bool


class JobFacts(TypedDict):
    """The state of a job, according to one host's replica and driver.

    - ``dead``: the failed splits, as {split ID: {"error": message}}.
    - ``extent``: how many words are published (wc/backends/backend_types.py).
    - ``troubles``: why the driver or workers are waiting.
    - ``repairs``, ``copies``: what all repairs on this host copied, and what the latest one copied
      (wc/jobs/repair_logs.py). The job list leaves these out, as well as the following keys.
    - ``dots``: for each host, a bitmap of the splits that have been applied or retracted. If any
      are retracted, they have a second bitmap under "HOST/retracted". The bitmaps are
      zlib-compressed and Base64-encoded. Left out if Redis is out of memory.
    - ``earlier_dots``: the same bitmaps, read slightly earlier.
    - ``counts``: the count of the dashboard's word in the splits in ``dots``, or None if that count
      is not known yet.
    """

    name: str
    created: float
    origins: dict[str, OriginFacts]
    stats: dict[str, int]
    digest: str
    published: bool
    dead: dict[str, dict[str, Any]]
    outcome: dict[str, Any] | None
    has_ever_ended: bool
    manual_repair: bool
    shared: bool
    stream: StreamFacts | None
    losses: dict[str, int]
    extent: dict[str, int] | None
    troubles: dict[str, str]
    repairs: NotRequired[list[dict[str, Any]]]
    copies: NotRequired[list[dict[str, Any]]]
    dots: NotRequired[dict[str, str]]
    earlier_dots: NotRequired[dict[str, str]]
    counts: NotRequired[dict[str, int | None]]


class ListedJob(JobFacts):
    """An entry in the job list.

    ``memory`` is the job's size on the replica in bytes. ``files`` and ``bytes`` describe the input
    assigned to this host.
    """

    memory: int
    files: int
    bytes: int


class HostState(TypedDict):
    """The state of a host's replica and of the requested (or latest) job.

    - ``error``: why the replica is unreachable.
    - ``refuses``: why the replica rejects writes, or "" if it accepts them.
    - ``servers``: the servers that make up the replica, if there are several.
    - ``repair``: background repair statistics (wc/replication/anti_entropy.py).
    - ``unreadable``: jobs that could not be parsed, as {job: reason}.
    - ``checkpoints``: recent checkpoints, oldest first.
    - ``errors``: errors seen by this host, by replica and kind (wc/backends/error_counts.py).
    - ``planning``: the number of files scanned so far, if a job is being planned.
    """

    reachable: bool
    job: JobFacts | None
    error: NotRequired[str]
    host: str
    replica: str
    kernel: str | None
    refuses: str
    redis: dict[str, Any] | None
    servers: list[dict[str, Any]]
    repair: dict[str, Any] | None
    unreadable: dict[str, str]
    checkpoints: list[dict[str, Any]]
    errors: dict[str, Any]
    planning: int | None


def blank_state() -> HostState:
    """Return the state of a host about which nothing is known yet."""
    return {
        "host": "",
        "replica": "",
        "kernel": None,
        "reachable": False,
        "refuses": "",
        "redis": None,
        "servers": [],
        "repair": None,
        "unreadable": {},
        "checkpoints": [],
        "errors": {},
        "job": None,
        "planning": None,
    }


class Snapshot(TypedDict):
    """The host data shown by `fab status` and the dashboard (see provision/agent/snapshot.py).

    - ``starts``: the supervisord log lines about restarts.
    - ``not_ready``: programs that are not ready, as {program: reason}.
    - ``reaches``: the result of each connectivity probe.
    - ``work``: the workers' activity logs.
    - ``row``: the driver's latest measurement.
    - ``log``: new lines from all logs.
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
    """A summary of a replica before or after repair, including the count of one sample word."""

    splits: int
    word: str | None
    count: int | None
    digest: str


class RepairResult(TypedDict):
    """The result of a read repair.

    - ``compared``: the number of splits compared.
    - ``missing``, ``copied``: how many splits were missing and how many were copied, across all
      replicas.
    - ``left``: the number of splits that are still missing from the target replicas.
    - ``newer``: the number of splits that were counted while the command ran and had not reached
      every replica yet. They are left out of ``after``, ``converged`` and ``agreed``.
    - ``lost``: the number of splits whose counts a replica had lost.
    - ``uncounted``: the number of splits that are not on any replica yet.
    - ``converged``: whether all replicas reported the same digest and nothing needs recounting.
    - ``agreed``: whether all source and target replicas reported the same digest.
    - ``refused``: the replicas that returned an error, as {replica: reason}.
    - ``disputed``: splits whose counts differ between replicas, as "JOB ORIGIN/seq".
    - ``disputed_bases``: differences that involve compacted splits, as {"job", "origin", "input"}.
    - ``before``, ``after``: summaries of the replicas, as {job: {replica: Side}}. They cover the
      most recent jobs whose replicas differed, or the latest job if there were no differences.
    - ``dots_before``, ``dots_after``: the splits that those summaries describe, as {job: {replica:
      dots}} (see JobFacts).
    - ``copies``: where the copied splits came from and went, as {"source", "replica", "splits"}.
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
    newer: int
    lost: int
    uncounted: int
    refused: dict[str, str]
    disputed: list[str]
    disputed_bases: list[dict[str, str]]
    before: dict[str, dict[str, Side]]
    after: dict[str, dict[str, Side]]
    dots_before: dict[str, dict[str, dict[str, str]]]
    dots_after: dict[str, dict[str, dict[str, str]]]
    copies: list[dict[str, Any]]


class Words(TypedDict):
    """Words and their counts, read from one host's replica.

    ``applied`` is the number of splits included so far, and ``total`` is the number of splits in
    the job. Both exclude retracted splits. ``total`` is None until every host has finalized its
    input file list.
    """

    job: str
    complete: bool
    applied: int
    total: int | None
    words: list[tuple[str, int]]
    host: NotRequired[str]
    tokenizer: NotRequired[str]
    repair: NotRequired[RepairResult]


class TopWords(Words):
    """A replica's most frequent words and its digest, which is None if it is unknown."""

    digest: str | None


class ExportReply(TypedDict):
    """A state file's contents. ``without_deltas`` lists the jobs that could not be exported."""

    replica: str
    jobs: list[str]
    dots: int
    bytes: int
    without_deltas: list[str]


class ImportedSplits(TypedDict):
    """How many of a state file's splits were merged or left out, and each job's digest."""

    copied: int
    left: int
    digests: dict[str, str]


class ImportReply(TypedDict):
    jobs: list[str]
    targets: dict[str, ImportedSplits]


class RecountReply(TypedDict):
    """The size of a recount. ``words`` counts distinct words, and ``tokens`` counts all of them."""

    files: int
    bytes: int
    words: int
    tokens: NotRequired[int]


class ComparisonReply(TypedDict):
    """How a replica's counts compare with the expected counts.

    - ``merged``: the number of words in the sum of the per-split counts, or None if the job does
      not store counts per split.
    - ``published``: the number of published words.
    - ``different``: the number of differences.
    - ``differences``: the first few, as [source, word, expected, found]. If the source is "extent",
      a field name takes the place of the word.
    """

    merged: int | None
    published: int
    different: int
    differences: list[Any]
    host: NotRequired[str]
