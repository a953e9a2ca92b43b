"""Types for the JSON replies that hosts send to the controller.

A key is only NotRequired if its absence has a meaning. The job specification is defined in
wc/jobs/spec.py.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict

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
