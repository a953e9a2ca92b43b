"""The model of a job. Splits from retracted files are left out of all of its numbers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Literal, TypedDict

from faultline.cluster.wc_client.repair_records import HostRepair
from faultline.cluster.wc_client.replica_drift import Links
from faultline_common.files.redaction import without_passwords
from wc.crdt.comparison import Comparison
from wc.protocol.host_state import HostState, JobFacts, SolutionFacts
from wc.protocol.job_progress import INCIDENTS, HostProgress, Outcome, SplitError, StreamFacts

#: A job's state is one of these when it has finished. Until then, the state is a Phase.
ENDED = ("complete", "incomplete")
#: The step of a stream that is still sending. Displays recognize it, and word it in their own way.
STREAM_END = "the end of the stream (now: fab end-stream)"


class StateSummary(TypedDict):
    """The keys that describe a job's state in the results of `status`, `top` and `count`."""

    #: `enqueueing`, `counting`, `converging` or `publishing` while the job runs, and then
    #: `complete`, or `incomplete` if splits failed, files were dropped or a solution miscounted.
    state: str
    #: True if every split was counted, and a host has saved the result on its disk. With
    #: `durability = "none"`, the result does not have to be saved.
    complete: bool
    #: True if the job has finished, whether or not it is complete.
    ended: bool
    #: What the job is waiting for, as messages. Empty once it has finished.
    waits_for: list[str]
    #: The error for each host that is unreachable or whose Redis is down.
    unreachable: dict[str, str]
    #: The state as it is shown to people, such as `counting` or `streaming for 5 of 60 s`.
    headline: str
    #: True if the job cannot finish until you run `fab read-repair`.
    needs_repair: bool
    #: True if the result is saved on a host's disk, and would survive a crash of every host. None
    #: if the hosts do not report this, as for a solution.
    saved: bool | None


@dataclass(frozen=True)
class JobState:
    """A job's status across all hosts. The slowest part of the job determines its ``state``."""

    name: str
    state: str
    """The job's Phase while it runs, and then one of ENDED."""
    origins: Mapping[str, HostProgress]
    """The progress of each host's splits. Only the drivers report bytes and samples."""
    outcomes: Mapping[str, Outcome] = field(default_factory=dict)
    """The outcome of each host that has finished the job."""
    silent: Mapping[str, str] = field(default_factory=dict)
    """The error for each host that is unreachable or whose Redis server is down."""
    troubles: Mapping[str, str] = field(default_factory=dict)
    """Why drivers and workers are blocked, by process or replica."""
    stream: StreamFacts | None = None

    # The remaining fields stay empty unless the replicas were asked.
    answers: Mapping[str, HostState] = field(default_factory=dict, repr=False)
    reports: Mapping[str, JobFacts] = field(default_factory=dict, repr=False)
    """The part of each answer that is about this job, if the host has the job."""
    comparison: Comparison = field(default_factory=Comparison, repr=False)
    links: Links = field(default_factory=dict)
    waits_for: tuple[str, ...] = ()
    """Pending steps, each worded to follow "waiting for". Empty once the job has finished."""
    needs_repair: bool = False
    """True if the job cannot finish until the user runs read-repair (the first pending step)."""
    is_known_saved: bool = False
    """True if a host has saved the result since it reported its outcome."""

    @property
    def headline(self) -> str:
        """A short, human-readable description of the state."""
        if self.is_stopped:
            return f"{self.state} (other rules)"
        if self.ended:
            return f"{self.state} (not saved)" if self.saved is False else self.state
        if self.stream and STREAM_END in self.waits_for:
            limit = f" of {self.stream['seconds']:g}" if self.stream["seconds"] else ""
            return f"streaming for {self.stream['passed']:.0f}{limit} s"
        if self.stream and self.state == "enqueueing":
            return "ending the stream" if self.stream["stopped"] else "streaming"
        return self.state

    @property
    def ended(self) -> bool:
        return self.state in ENDED

    @property
    def complete(self) -> bool:
        return self.state == "complete"

    @property
    def is_stopped(self) -> bool:
        """True if the job is not complete, and other rules keep it from counting any more."""
        has_other_rules = any(report.other_rules for report in self.reports.values())
        return has_other_rules and not self.complete

    @property
    def total(self) -> int | None:
        """The number of splits, or None until that of every origin is known."""
        is_known = all(share.splits is not None for share in self.origins.values())
        return self.known_splits if is_known else None

    @property
    def known_splits(self) -> int:
        return sum(share.splits or 0 for share in self.origins.values())

    @property
    def applied(self) -> int:
        """The number of splits that have been counted."""
        return sum(share.applied or 0 for share in self.origins.values())

    @property
    def settled(self) -> int:
        """The number of splits that have been counted or have failed."""
        return self.applied + sum(share.dead or 0 for share in self.origins.values())

    @property
    def known_bytes(self) -> int:
        return sum(share.bytes or 0 for share in self.origins.values())

    @property
    def counted_bytes(self) -> int:
        return sum(share.counted or 0 for share in self.origins.values())

    @property
    def _records(self) -> Mapping[str, JobFacts | Outcome]:
        """The most recent record of what has happened on each host."""
        return self.reports or self.outcomes

    @property
    def dead(self) -> dict[str, SplitError]:
        """The error for each failed split. Several hosts may report the same split."""
        return {
            split: _without_passwords(error)
            for record in self._records.values()
            for split, error in record.dead.items()
        }

    @property
    def failed(self) -> int:
        """The number of failed splits, including those whose errors no reachable host has."""
        return max(len(self.dead), self.settled - self.applied)

    @property
    def stats(self) -> dict[str, int]:
        """The total numbers of takeovers, duplicates and so on."""
        return dict.fromkeys(INCIDENTS, 0) | self._total("stats")

    @property
    def losses(self) -> dict[str, int]:
        """How many splits were recounted, and how many were copied, after Redis lost data."""
        return {"recounted": 0, "copied": 0, **self._total("losses")}

    def _total(self, group: Literal["stats", "losses"]) -> Counter[str]:
        """Add up the hosts' statistics. The copies stand in for hosts that are lost or replaced."""
        highest = Counter[str]()
        for host, record in self._records.items():
            own = record.stats if group == "stats" else record.losses
            highest |= Counter({f"{host}/{group}/{name}": count for name, count in own.items()})
            highest |= Counter(record.shared_stats)

        totals = Counter[str]()
        for key, count in highest.items():
            _host, its_group, name = key.split("/")
            if its_group == group:
                totals[name] += count
        return totals

    @property
    def repairs(self) -> list[HostRepair]:
        return [
            HostRepair(host=host, **repair)
            for host, record in self._records.items()
            for repair in record.repairs
        ]

    @property
    def saved(self) -> bool | None:
        """True if any host has saved the result on disk, or None if no host reports this."""
        if self.is_known_saved:
            return True
        by_host = {record.saved for record in self._records.values()} - {None}
        return any(by_host) if by_host else None

    @property
    def awaits_saving(self) -> bool:
        """True if all that keeps a finished job from being complete is that no disk has it yet."""
        are_results_saved = any(outcome.saved is not None for outcome in self.outcomes.values())
        return are_results_saved and not self.saved and final_state(self) == "complete"

    @property
    def revision(self) -> int | None:
        """The latest revision that any host has finished, if there is one."""
        return max((outcome.revision for outcome in self.outcomes.values()), default=None)

    @property
    def extent(self) -> dict[str, int] | None:
        """How many words are published (see Outcome), or None until the latest revision's are."""
        extents = [outcome.published for outcome in self.outcomes.values()]
        return next(filter(None, extents), None)

    @property
    def shed(self) -> int:
        """How many files a finished stream dropped."""
        return sum(outcome.shed for outcome in self.outcomes.values())

    @property
    def unsent(self) -> int:
        """How many files a finished stream did not have time to send."""
        return sum(outcome.unsent for outcome in self.outcomes.values())

    @property
    def away(self) -> list[str]:
        """The hosts that have not finished the job, because they were or are unavailable."""
        away = {host for outcome in self.outcomes.values() for host in outcome.away}
        return sorted((away | self.silent.keys()) - self.outcomes.keys())

    @property
    def has_retractions(self) -> bool:
        """True if any splits may have been retracted."""
        if self.comparison.readings:
            return bool(self.comparison.union.retracted)
        return bool(self.shed or (self.revision and not self.stream))

    @property
    def manual_repair(self) -> bool:
        return any(report.manual_repair for report in self.reports.values())

    @property
    def substitutes(self) -> dict[str, str]:
        """The host that read the shared replica, for each host that could not read it itself."""
        readers = {host: self.answers[host].host for host in self.reports}
        return {host: reader for host, reader in readers.items() if reader not in ("", host)}

    @property
    def solutions(self) -> dict[str, SolutionFacts]:
        """Each driver's progress, if the job runs on a student's solution."""
        reports = self.reports.items()
        return {host: report.solution for host, report in reports if report.solution}

    @property
    def unit(self) -> str:
        """What the replicas are made of."""
        return "file" if self.solutions else "split"

    @property
    def miscounted_replicas(self) -> list[str]:
        """The replicas of a solution whose counts are not the sum of the files that they have."""
        return [host for host, solution in self.solutions.items() if solution.is_wrong]

    @property
    def lost_files(self) -> int:
        """How many files a solution has acknowledged although no replica has their counts."""
        return len(self.comparison.lost) if self.solutions else 0

    def figures(self) -> StateSummary:
        """Return the keys that describe this state in a command's result."""
        return {
            "state": self.state,
            "complete": self.complete,
            "ended": self.ended,
            "waits_for": list(self.waits_for),
            "unreachable": dict(self.silent),
            "headline": self.headline,
            "needs_repair": self.needs_repair,
            "saved": self.saved,
        }


def final_state(job: JobState) -> str:
    """Return "complete" for a finished job, or "incomplete" if any of its input was not counted."""
    return "incomplete" if job.failed or job.shed else "complete"


def format_wait(step: str) -> str:
    """Format one of a job's pending steps for display."""
    if step == STREAM_END:
        return "waiting for the stream to end (run `fab end-stream` to end it now)"
    return f"waiting for {step}"


def merge_troubles(
    troubles_by_host: Mapping[str, Mapping[str, str]], explained: Collection[str] = ()
) -> dict[str, str]:
    """Merge the hosts' reports of what is blocking a job, apart from the ``explained`` replicas.

    The result has one reason for each affected process, replica or origin (a host that queues
    splits). If a host appears as both a replica and an origin, it is only listed as an origin.
    """
    reasons_by_subject: dict[str, dict[str, str]] = {}
    for host, troubles in troubles_by_host.items():
        for subject, reason in troubles.items():
            reasons_by_subject.setdefault(subject, {})[host] = reason

    merged = {}
    for subject, reasons in reasons_by_subject.items():
        kind, _, name = subject.partition(" ")
        if kind == "replica" and (name in explained or f"origin {name}" in reasons_by_subject):
            continue

        # Prefer the affected host's own reason. During a partition, only the others have one.
        merged[subject] = reasons.get(name) or next(iter(reasons.values()))
        if kind in ("replica", "origin") and name not in reasons:
            observers = ", ".join(reasons)
            merged[subject] = f"{merged[subject].removesuffix('.')} (as seen from {observers})"
    return merged


def _without_passwords(error: SplitError) -> SplitError:
    """Hide the password of an input's URL, which a stored error may include."""
    redacted = error.copy()
    for key in ("error", "path"):
        if key in error:
            redacted[key] = without_passwords(error[key])
    return redacted
