"""Ask the hosts about a job, and combine their answers into the state that all commands show.

Each host reports on its replica and driver in reply to ReadState. The slowest part of the job
determines the overall state. Splits from retracted files are left out of all numbers, even if they
had already been counted.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TypedDict

from faultline.cluster.jobs.progress import pending_steps
from faultline.cluster.jobs.progress.incidents import total_losses
from faultline.cluster.jobs.progress.pending_steps import STREAM_END
from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from provision.inventory.schema import Host
from wc.protocol.replies import (
    HostState,
    JobFacts,
    OriginFacts,
    Phase,
    RecentCopy,
    SplitError,
    StreamFacts,
    blank_state,
)
from wc.requests.job_requests import ReadState

#: A job's state is one of these when it has finished. Until then, the state is a Phase.
ENDED = ("complete", "incomplete")
#: How many seconds a server's reported uptime may fall short. Redis rounds it down, and the hosts
#: were read a moment ago.
UPTIME_MARGIN_SECONDS = 3


class OriginCounts(TypedDict):
    """The progress of the splits that one host queues, not counting retracted splits."""

    #: The number of splits, or None until the host has queued all of them.
    total: int | None
    #: The number of splits that have been counted.
    applied: int
    #: The number of splits that have failed.
    dead: int


class StateSummary(TypedDict):
    """The keys that describe a job's state in the results of `status`, `top` and `count`."""

    #: `enqueueing`, `counting`, `converging` or `publishing` while the job runs, and then
    #: `complete`, or `incomplete` if splits failed, files were dropped or a solution miscounted.
    state: str
    #: True if the job has finished and every split was counted.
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
    #: if the hosts run a version that does not report this.
    saved: bool | None


@dataclass(frozen=True)
class JobState:
    """A job's status across all replicas. `job_state` computes it from the hosts' answers."""

    name: str
    state: str
    """The job's Phase while it runs, and then one of ENDED."""
    waits_for: tuple[str, ...]
    """Pending steps, each worded to follow "waiting for". Empty once the job has finished."""
    origins: dict[str, OriginCounts]
    """Each origin's splits, according to the replica that is most up to date about them."""
    dead: dict[str, SplitError]
    """The error for each failed split."""
    silent: dict[str, str]
    """The error for each host that is unreachable or whose Redis server is down."""
    missing: dict[str, int] = field(default_factory=dict)
    """The number of splits that each replica is missing compared with the other replicas."""
    manual_repair: bool = False
    needs_repair: bool = False
    """True if the job cannot finish until the user runs read-repair (the first pending step)."""
    stream: StreamFacts | None = None
    saved: bool | None = None
    """True if any host has saved the result on disk, or None if no host reports this."""
    cut_off: tuple[str, ...] = ()
    """The hosts that cannot reach their replica, which another host has read in their place."""
    answers: Mapping[str, HostState] = field(default_factory=dict, repr=False, compare=False)
    """What each host said. The properties derive the figures that few commands need from this."""

    @property
    def headline(self) -> str:
        """A short, human-readable description of the state."""
        if not self.stream or STREAM_END not in self.waits_for:
            return state_label(self.state, self.saved)

        passed = self.stream["passed"]
        if duration := self.stream["seconds"]:
            return f"streaming for {passed:.0f} of {duration:g} s"
        return f"streaming for {passed:.0f} s"

    @property
    def ended(self) -> bool:
        return self.state in ENDED

    @property
    def complete(self) -> bool:
        return self.state == "complete"

    @property
    def total(self) -> int | None:
        """The number of splits, or None until every origin has queued all of its splits."""
        total = 0
        for origin in self.origins.values():
            if origin["total"] is None:
                return None
            total += origin["total"]
        return total

    @property
    def applied(self) -> int:
        """The number of splits that have been counted."""
        return sum(origin["applied"] for origin in self.origins.values())

    @property
    def reports(self) -> dict[str, JobFacts]:
        """The report of each host that has the job."""
        return facts_of(self.name, self.answers)

    @property
    def created(self) -> float:
        """When the job was created, as a Unix time."""
        return _first_report(self.reports)["created"]

    @property
    def distinct_words(self) -> int | None:
        """The number of distinct words, or None until the results are published."""
        extents = [report["extent"] for report in self.reports.values()]
        return max((extent["distinct"] for extent in extents if extent), default=None)

    @property
    def stats(self) -> dict[str, int]:
        """The total numbers of takeovers, duplicates and so on."""
        # Each replica only keeps statistics for its own host's queue.
        host_stats = [report["stats"] for report in self.reports.values()]
        return {key: sum(stats.get(key, 0) for stats in host_stats) for key in host_stats[0]}

    @property
    def losses(self) -> dict[str, int]:
        """How many splits were recounted, and how many were copied, after Redis lost data."""
        return total_losses(self.reports.values())

    @property
    def repairs(self) -> list[replica_drift.HostRepair]:
        return replica_drift.host_repairs(self.reports)

    @property
    def latest_copies(self) -> list[RecentCopy]:
        """What the latest repair copied."""
        return replica_drift.latest_copies(self.reports)

    @property
    def is_disputed(self) -> bool:
        """True if replicas with the same splits have different counts."""
        return replica_drift.is_disputed(self.reports)

    @property
    def restarted_replicas(self) -> list[str]:
        """The replicas whose Redis has restarted since the job was created."""
        restarted = []
        for host, answer in self.answers.items():
            if server := answer["redis"]:
                job_age = time.time() - self.created
                if server["uptime"] + UPTIME_MARGIN_SECONDS < job_age:
                    restarted.append(host)
        return restarted

    @property
    def splits_by_replica(self) -> dict[str, replica_drift.Dots]:
        """Which splits each replica has, for the replicas whose splits could be read."""
        reports = self.reports
        splits: dict[str, replica_drift.Dots] = {}
        for host, answer in self.answers.items():
            if not answer["reachable"] or answer.get("error"):
                continue
            if host not in reports:  # it does not know the job, for example after a wipe
                splits[host] = {"dots": {}}
            elif "dots" in reports[host]:
                splits[host] = reports[host]
        return splits

    @property
    def lost_files(self) -> int:
        """How many files a solution has acknowledged although no replica has their counts."""
        is_solution = any("solution" in report for report in self.reports.values())
        if not is_solution:
            return 0
        if len(self.splits_by_replica) < len(self.answers):  # an unread replica may have them
            return 0
        return replica_drift.count_lost(self.reports)

    @property
    def miscounted_replicas(self) -> list[str]:
        """The replicas of a solution whose counts are not the sum of the files that they have."""
        return [
            host
            for host, report in self.reports.items()
            if "solution" in report and report["solution"]["is_wrong"]
        ]

    def figures(self) -> StateSummary:
        """Return the keys that describe this state in a command's result."""
        return {
            "state": self.state,
            "complete": self.complete,
            "ended": self.ended,
            "waits_for": list(self.waits_for),
            "unreachable": self.silent,
            "headline": self.headline,
            "needs_repair": self.needs_repair,
            "saved": self.saved,
        }


def state_label(state: str, saved: bool | None) -> str:
    """Format a job's state for display, pointing out a result that a crash could still lose."""
    return f"{state} (not saved)" if state in ENDED and saved is False else state


def format_wait(step: str) -> str:
    """Format one of a job's pending steps for display."""
    if step == STREAM_END:
        return "waiting for the stream to end (run `fab end-stream` to end it now)"
    return f"waiting for {step}"


# Asking the hosts.


def ask(cluster: JobHosts, name: str, hosts: Iterable[Host] | None = None) -> dict[str, HostState]:
    """Fetch a job's state from the given hosts, or from all replica hosts by default.

    An empty ``name`` selects the latest job. If the job seems to need a read repair, the hosts are
    asked again to confirm it.
    """
    if hosts is None:
        hosts = cluster.inventory.replicas
    answers = ask_once(cluster, name, list(hosts))

    state = job_state(name or latest(answers.values()), answers)
    if state and state.needs_repair:
        return recheck(cluster, answers)
    return answers


def recheck(cluster: JobHosts, answers: Mapping[str, HostState]) -> dict[str, HostState]:
    """Ask the hosts again, to tell missing splits from commits that were still in flight.

    Hosts are not read at the same moment, so a replica can seem to be behind just because it was
    read first. A split only counts as missing if it is still absent from the second reading.
    """
    name = latest(answers.values())
    earlier_reports = facts_of(name, answers)
    hosts = [cluster.inventory.host(host) for host in earlier_reports]
    new_answers = {**answers, **ask_once(cluster, name, hosts)}

    for host, report in facts_of(name, new_answers).items():
        report["earlier_dots"] = earlier_reports[host].get("dots", {})
    return new_answers


def ask_once(cluster: JobHosts, name: str, hosts: Iterable[Host]) -> dict[str, HostState]:
    """Fetch a job's state from each host. Commits that are in flight may appear to be missing."""
    results = cluster.call_each(hosts, ReadState(job=name))
    return {
        host: unanswered(answer) if isinstance(answer, HostError) else answer
        for host, answer in results.items()
    }


def unanswered(error: HostError) -> HostState:
    """Return a placeholder state for a host that did not respond."""
    return blank_state() | {"error": error.reason}


def latest(answers: Iterable[HostState]) -> str:
    """Return the name of the newest job in the hosts' answers, or an empty string."""
    reports = [answer["job"] for answer in answers if answer["job"]]
    newest = max(reports, key=lambda report: report["created"], default=None)
    return newest["name"] if newest else ""


def facts_of(name: str, answers: Mapping[str, HostState]) -> dict[str, JobFacts]:
    """Return each host's report on a job, skipping the hosts that do not have the job."""
    reports = {}
    for host, answer in answers.items():
        report = answer["job"]
        if report and report["name"] == name:
            reports[host] = report
    return reports


# Combining their answers.


def job_state(name: str, answers: Mapping[str, HostState]) -> JobState | None:
    """Compute a job's state from the hosts' answers. Returns None if no replica has the job."""
    reports = facts_of(name, answers)
    if not reports:
        return None
    if "solution" in _first_report(reports):
        return _solution_state(name, answers, reports)

    job = _word_count_state(name, answers, reports)
    if job.manual_repair and not job.ended:
        return _with_manual_repair_step(job)
    return job


def _word_count_state(
    name: str, answers: Mapping[str, HostState], reports: Mapping[str, JobFacts]
) -> JobState:
    """Compute the state of a job that runs on faultline's own workers."""
    origins = _most_advanced_origins(reports)
    silent = _silent_hosts(answers)
    cut_off = _cut_off_hosts(answers, reports)

    phase, steps = _current_phase(answers, reports, origins)
    if steps:
        steps += pending_steps.to_respond(silent)
        steps += pending_steps.to_unblock(answers, reports, silent, cut_off)

    return JobState(
        name=name,
        state=_final_state(reports, origins) if phase == "done" else phase,
        waits_for=tuple(steps),
        origins={host: _without_retractions(origin) for host, origin in origins.items()},
        dead=_failed_splits(reports),
        silent=silent,
        missing=replica_drift.count_missing(reports),
        manual_repair=any(report["manual_repair"] for report in reports.values()),
        stream=_stream_progress(reports),
        saved=_is_saved(reports),
        cut_off=cut_off,
        answers=answers,
    )


def _current_phase(
    answers: Mapping[str, HostState],
    reports: Mapping[str, JobFacts],
    origins: Mapping[str, OriginFacts],
) -> tuple[Phase, list[str]]:
    """Return a job's earliest unfinished phase, and the steps that remain in that phase.

    The phase of a finished job is "done", which has no steps.
    """
    reachable = [host for host in origins if host in answers and answers[host]["reachable"]]
    without_job = [host for host in reachable if host not in reports]

    steps_by_phase: dict[Phase, list[str]] = {
        "enqueueing": pending_steps.to_enqueue(origins, _stream_progress(reports)),
        "counting": pending_steps.to_count(origins),
        "converging": pending_steps.to_converge(reports, origins, without_job),
        "publishing": pending_steps.to_publish(reports, _cut_off_hosts(answers, reports)),
    }
    for phase, steps in steps_by_phase.items():
        if steps:
            return phase, steps
    return "done", []


def _final_state(reports: Mapping[str, JobFacts], origins: Mapping[str, OriginFacts]) -> str:
    """Return "complete" for a finished job, or "incomplete" if any of its input was not counted."""
    if _failed_splits(reports):
        return "incomplete"

    # The errors are read after the totals, so a retry may have cleared them in between.
    if any(origin["dead"] for origin in origins.values()):
        return "incomplete"

    outcomes = [report["outcome"] for report in reports.values()]
    has_shed_files = any(outcome.get("shed") for outcome in outcomes if outcome)
    return "incomplete" if has_shed_files else "complete"


def _with_manual_repair_step(job: JobState) -> JobState:
    """Put `fab read-repair` first among a job's pending steps, if it cannot finish otherwise."""
    steps = pending_steps.to_repair_manually(job.reports, job.missing, job.silent, job.state)
    return replace(job, waits_for=(*steps, *job.waits_for), needs_repair=bool(steps))


def _solution_state(
    name: str, answers: Mapping[str, HostState], reports: Mapping[str, JobFacts]
) -> JobState:
    """Compute the state of a job that runs on a student's solution."""
    silent = _silent_hosts(answers)
    stream = _stream_progress(reports)
    missing = replica_drift.count_missing(reports)
    needs_repair = any(missing.values()) and not _is_beyond_repair(reports)
    unreadable = [host for host, report in reports.items() if "dots" not in report]

    steps = []
    if needs_repair:
        steps.append(f"`fab read-repair`: {replica_drift.missing_text(missing, 'file')}")
    steps += pending_steps.to_finish_solution(reports, stream)
    if unreadable:
        steps.append(f"the counts on {unreadable[0]} to be readable")
    steps += pending_steps.to_respond(silent)

    return JobState(
        name=name,
        state=_solution_phase(reports, len(answers), needs_repair=needs_repair),
        waits_for=tuple(steps),
        origins=_solution_origins(reports),
        dead={},
        silent=silent,
        missing=missing,
        manual_repair=True,
        needs_repair=needs_repair,
        stream=stream,
        answers=answers,
    )


def _solution_phase(
    reports: Mapping[str, JobFacts], replica_count: int, *, needs_repair: bool
) -> str:
    """Return the phase of a job that runs on a student's solution."""
    solutions = [report["solution"] for report in reports.values()]
    if not all(solution["finished"] for solution in solutions):
        return "counting"

    readable_replicas = replica_drift.with_splits(reports)
    if len(readable_replicas) < replica_count:
        return "converging"

    if all(solution["is_exact"] for solution in solutions):
        return "complete"
    if needs_repair:
        return "converging"
    return "incomplete"


def _is_beyond_repair(reports: Mapping[str, JobFacts]) -> bool:
    """Return True if a solution has counted a file twice, or lost one on every replica."""
    readable = replica_drift.with_splits(reports)
    if any(replica_drift.count_duplicates(report) for report in readable.values()):
        return True
    return replica_drift.count_lost(readable) > 0


def _solution_origins(reports: Mapping[str, JobFacts]) -> dict[str, OriginCounts]:
    """Return each origin's figures from the replica that has counted the most of its files."""
    origins = {}
    for name in _first_report(reports)["origins"]:
        readings = [_without_retractions(report["origins"][name]) for report in reports.values()]
        origins[name] = max(readings, key=lambda reading: reading["applied"])
    return origins


def _first_report(reports: Mapping[str, JobFacts]) -> JobFacts:
    """Return one host's report, for the facts about a job that are the same on every host."""
    return next(iter(reports.values()))


def _most_advanced_origins(reports: Mapping[str, JobFacts]) -> dict[str, OriginFacts]:
    """Return each origin's figures from the replica that is most up to date about it."""

    def recency(origin: OriginFacts) -> tuple[int, bool, int]:
        is_fully_queued = origin["total"] is not None
        return origin["revision"], is_fully_queued, pending_steps.settled_splits(origin)

    origins = {}
    for name in _first_report(reports)["origins"]:
        readings = [report["origins"][name] for report in reports.values()]
        origins[name] = max(readings, key=recency)
    return origins


def _without_retractions(origin: OriginFacts) -> OriginCounts:
    """Return an origin's total, applied and failed splits, excluding retracted splits."""
    total = origin["total"]
    if total is not None:
        total -= origin["retracted_total"]

    retracted_after_counting = origin["retracted"] - origin["retracted_unapplied"]
    applied = max(0, origin["applied"] - retracted_after_counting)
    return {"total": total, "applied": applied, "dead": origin["dead"]}


def _silent_hosts(answers: Mapping[str, HostState]) -> dict[str, str]:
    return {
        host: answer.get("error") or "no reason given"
        for host, answer in answers.items()
        if not answer["reachable"]
    }


def _cut_off_hosts(
    answers: Mapping[str, HostState], reports: Mapping[str, JobFacts]
) -> tuple[str, ...]:
    """Return the hosts for which another host has answered."""
    cut_off = []
    for host in reports:
        answered_by = answers[host]["host"]  # empty if an old host did not give its name
        if answered_by and answered_by != host:
            cut_off.append(host)
    return tuple(cut_off)


def _failed_splits(reports: Mapping[str, JobFacts]) -> dict[str, SplitError]:
    errors: dict[str, SplitError] = {}
    for report in reports.values():
        errors |= report["dead"]
    return errors


def _stream_progress(reports: Mapping[str, JobFacts]) -> StreamFacts | None:
    """Return a stream's progress, preferring a host that is still sending."""
    streams = [report["stream"] for report in reports.values() if report["stream"]]
    return min(streams, key=lambda stream: stream["stopped"], default=None)


def _is_saved(reports: Mapping[str, JobFacts]) -> bool | None:
    """Return whether any host has saved the result, or None if no host reports this."""
    saved_by_host = [report["saved"] for report in reports.values() if report["saved"] is not None]
    return any(saved_by_host) if saved_by_host else None
