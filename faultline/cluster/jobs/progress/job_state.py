"""Determine a job's state and what it is waiting for. All commands share this logic.

Each host reports on its replica and driver in reply to ReadState. The slowest part of the
job determines the overall state. Splits from retracted files are left out of all numbers, even if
they had already been counted. `losses` and `events` summarize what went wrong along the way.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any, TypedDict

from faultline.cluster.wc_client import replica_drift
from faultline.cluster.wc_client.job_hosts import Answer, HostError, JobHosts
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from provision.inventory.schema import Host
from wc.protocol.replies import (
    COUNTING_PHASES,
    HostState,
    JobFacts,
    OriginFacts,
    Phase,
    StreamFacts,
    blank_state,
)
from wc.requests.job_requests import ReadState

#: A job's state is one of these when it has finished. Until then, the state is a Phase.
ENDED = ("complete", "incomplete")
STREAM_END = "the end of the stream (now: fab end-stream)"


class StateFigures(TypedDict):
    """The fields of JobState that appear in JSON output."""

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
    """A job's state across all replicas.

    - ``total`` and ``applied``: numbers of splits. ``total`` is None until it is known.
    - ``origins``: {"total", "applied", "dead"} for each origin, from the most up-to-date replica.
    - ``dead``: the error for each failed split.
    - ``silent``: the error for each host that is unreachable or whose Redis server is down.
    """

    name: str
    state: str
    waits_for: tuple[str, ...]
    """Pending steps, each worded to follow "waiting for". Empty once the job has finished."""
    origins: dict[str, dict[str, Any]]
    dead: dict[str, Any]
    silent: dict[str, str]
    missing: dict[str, int] = field(default_factory=dict)
    """The number of splits that each replica is missing compared with the other replicas."""
    manual_repair: bool = False
    needs_repair: bool = False
    """True if the job cannot finish until the user runs read-repair (the first pending step)."""
    stream: StreamFacts | None = None
    saved: bool | None = None
    cut_off: tuple[str, ...] = ()
    """The hosts that cannot reach their replica, which another host has read in their place."""

    @property
    def headline(self) -> str:
        """A short, human-readable description of the state."""
        if not (self.stream and STREAM_END in self.waits_for):
            return state_label(self.state, self.saved)
        length = f" of {self.stream['seconds']:g}" if self.stream["seconds"] else ""
        return f"streaming for {self.stream['passed']:.0f}{length} s"

    @property
    def ended(self) -> bool:
        return self.state in ENDED

    @property
    def complete(self) -> bool:
        return self.state == "complete"

    def figures(self) -> StateFigures:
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

    @property
    def total(self) -> int | None:
        totals = [origin["total"] for origin in self.origins.values()]
        return None if None in totals else sum(totals)

    @property
    def applied(self) -> int:
        return sum(origin["applied"] for origin in self.origins.values())


def state_label(state: str, saved: bool | None) -> str:
    """Format a job's state for display, pointing out a result that a crash could still lose."""
    return f"{state} (not saved)" if state in ENDED and saved is False else state


def format_wait(step: str) -> str:
    """Format one of a job's pending steps for display."""
    if step == STREAM_END:
        return "waiting for the stream to end (run `fab end-stream` to end it now)"
    return f"waiting for {step}"


def is_wait_for_replica(step: str, host: str) -> bool:
    """Return True if a pending step reports that drivers cannot use the replica on ``host``."""
    return step.startswith(f"replica {host}: ")


def ask(cluster: JobHosts, name: str, hosts: Iterable[Host] | None = None) -> dict[str, HostState]:
    """Fetch a job's state from the given hosts, or from all replica hosts by default."""
    selected = list(cluster.inventory.replicas if hosts is None else hosts)
    answers = ask_once(cluster, name, selected)
    state = job_state(name or latest(answers.values()), answers)
    return recheck(cluster, answers) if state and state.needs_repair else answers


def recheck(cluster: JobHosts, answers: Mapping[str, HostState]) -> dict[str, HostState]:
    """Ask the hosts again, to tell missing splits from commits that were still in flight.

    Hosts are not read at the same moment, so a replica can seem to be behind just because it was
    read first. A split only counts as missing if it is still absent from the second reading.
    """
    name = latest(answers.values())
    later = dict(answers)
    earlier = facts_of(name, answers)
    later |= ask_once(cluster, name, map(cluster.inventory.host, earlier))
    for host, job in facts_of(name, later).items():
        job["earlier_dots"] = earlier[host].get("dots", {})
    return later


def ask_once(cluster: JobHosts, name: str, hosts: Iterable[Host]) -> dict[str, HostState]:
    """Fetch a job's state from each host. Commits that are in flight may appear to be missing."""
    results = cluster.call_each(hosts, ReadState(job=name))
    return {
        host: unanswered(answer) if isinstance(answer, HostError) else answer
        for host, answer in results.items()
    }


def latest(answers: Iterable[HostState]) -> str:
    """Return the name of the newest job in the hosts' responses, or an empty string."""
    jobs = [answer["job"] for answer in answers if answer["job"]]
    newest = max(jobs, key=lambda job: job["created"], default=None)
    return newest["name"] if newest else ""


def unanswered(error: HostError) -> HostState:
    """Return a placeholder state for a host that did not respond."""
    return blank_state() | {"error": error.reason}


def facts_of(name: str, answers: Mapping[str, HostState]) -> dict[str, JobFacts]:
    """Extract a job's details from each host's response, skipping hosts without the job."""
    jobs = {host: answer["job"] for host, answer in answers.items()}
    return {host: job for host, job in jobs.items() if job and job["name"] == name}


def job_state(name: str, answers: Mapping[str, HostState]) -> JobState | None:
    """Compute a job's state from the hosts' responses. Returns None if no replica has the job."""
    if not (jobs := facts_of(name, answers)):
        return None
    origins = next(iter(jobs.values()))["origins"]
    silent = {
        host: answer.get("error") or "no reason given"
        for host, answer in answers.items()
        if not answer["reachable"]
    }
    if "solution" in next(iter(jobs.values())):
        return _of_solution(name, jobs, silent, len(answers))
    best = {o: max((job["origins"][o] for job in jobs.values()), key=_progress) for o in origins}
    unaware = [host for host in origins if host in answers and host not in jobs.keys() | silent]
    dead = {dot: error for job in jobs.values() for dot, error in job["dead"].items()}
    shed = any(job["outcome"] and job["outcome"].get("shed") for job in jobs.values())
    # The errors are read after the totals, so a retry may have cleared them in between.
    has_failed = dead or shed or any(origin["dead"] for origin in best.values())
    state, reasons = "incomplete" if has_failed else "complete", []
    streams = [job["stream"] for job in jobs.values() if job["stream"]]
    stream = min(streams, key=lambda one: one["stopped"], default=None)
    unsent, is_revised = _not_enqueued(best), any(o["revision"] for o in best.values())
    if unsent and stream and not stream["stopped"] and not is_revised:
        unsent = [STREAM_END]
    cut_off = tuple(host for host in jobs if answers[host]["host"] not in ("", host))
    steps: dict[Phase, list[str]] = {
        "enqueueing": unsent,
        "counting": _not_counted(best),
        "converging": _not_equal(jobs, best, unaware),
        "publishing": _not_ended(jobs, cut_off),
    }
    for phase, pending in steps.items():
        if pending:
            state = phase
            reasons = [*pending, *silent_steps(silent), *_blocked_steps(answers, jobs, silent)]
            reasons += [f"{host}, which runs the driver, to reach the replica" for host in cut_off]
            break
    missing = replica_drift.missing(jobs)
    is_manual = any(job["manual_repair"] for job in jobs.values())
    manual_steps = _manual_steps(jobs, missing, silent, state) if is_manual and reasons else []
    return JobState(
        name,
        state,
        (*manual_steps, *reasons),
        {host: _live(origin) for host, origin in best.items()},
        dead,
        silent,
        missing,
        is_manual,
        bool(manual_steps),
        stream,
        max((job["saved"] for job in jobs.values() if job["saved"] is not None), default=None),
        cut_off,
    )


def _of_solution(
    name: str, jobs: dict[str, JobFacts], silent: dict[str, str], replicas: int
) -> JobState:
    """Compute the state of a solution's job. It is complete only if every replica is exact."""
    read = {host: job for host, job in jobs.items() if "dots" in job}
    facts, missing = [job["solution"] for job in jobs.values()], replica_drift.missing(jobs)
    streams = [job["stream"] for job in jobs.values() if job["stream"]]
    stream = min(streams, key=lambda one: one["stopped"], default=None)
    is_beyond_repair = any(map(replica_drift.counted_twice, read.values())) or replica_drift.lost(
        read
    )
    holes = "" if is_beyond_repair else replica_drift.missing_text(missing, "file")
    steps = [f"`fab read-repair`: {holes}"] if holes else []
    if not all(one["finished"] for one in facts):
        left = sum(one["added"] - one["acknowledged"] for one in facts)
        counting = f"{plural(left, 'file')} to be counted" if left else "the solution to finish"
        steps.append(STREAM_END if stream and not stream["stopped"] else counting)
        state = "counting"
    elif len(read) == replicas and all(one["is_exact"] for one in facts):
        state = "complete"
    else:
        state = "converging" if holes or len(read) < replicas else "incomplete"
    origins = {}
    for origin in next(iter(jobs.values()))["origins"]:
        readings = [_live(job["origins"][origin]) for job in jobs.values()]
        origins[origin] = max(readings, key=itemgetter("applied"))
    steps += [f"the counts on {host} to be readable" for host in jobs if host not in read][:1]
    waits = (*steps, *silent_steps(silent))
    return JobState(name, state, waits, origins, {}, silent, missing, True, bool(holes), stream)


def silent_steps(silent: Mapping[str, str]) -> list[str]:
    """Return the pending step for each host that does not respond, given the hosts' errors."""
    return [f"{host} to respond: {reason}" for host, reason in silent.items()]


def _manual_steps(
    jobs: dict[str, JobFacts], missing: dict[str, int], silent: dict[str, str], state: str
) -> list[str]:
    """List what a job is waiting for if it cannot finish without `fab read-repair`."""
    if text := replica_drift.missing_text(missing):
        return [f"`fab read-repair`: {text}"]
    if state == "converging" and len({job["digest"] for job in jobs.values()}) > 1:
        return ["`fab read-repair`: the replicas differ"]
    if silent and state in COUNTING_PHASES and any(job["shared"] for job in jobs.values()):
        its = "its" if len(silent) == 1 else "their"
        return [
            f"{format_list(silent)} to return (or run `fab read-repair` to reassign {its} splits)"
        ]
    return []


def merge_wait_reasons(by_host: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Merge the hosts' reports of what is blocking a job.

    The result has one reason for each affected process, replica or origin (a host that queues
    splits). During a partition, a problem may only be visible from other hosts, so the reason says
    which hosts reported it. If a host appears as both a replica and an origin, it is only listed as
    an origin.
    """
    merged = {}
    for subject in dict.fromkeys(subject for troubles in by_host.values() for subject in troubles):
        hosts = [host for host, troubles in by_host.items() if subject in troubles]
        kind, _, name = subject.partition(" ")
        reason = by_host[name if name in hosts else hosts[0]][subject]
        is_local = name in hosts or kind not in ("replica", "origin")
        if not is_local:
            reason = f"{reason.removesuffix('.')} (as seen from {', '.join(hosts)})"
        merged[subject] = reason
    return {
        subject: reason
        for subject, reason in merged.items()
        if subject.replace("replica ", "origin ") not in merged.keys() - {subject}
    }


def _blocked_steps(
    answers: Mapping[str, HostState], jobs: dict[str, JobFacts], silent: dict[str, str]
) -> list[str]:
    """Describe each replica that rejects writes, and each blocked driver or worker."""
    refusing = {host: answer["refuses"] for host, answer in answers.items() if answer["refuses"]}
    reported = {f"replica {host}" for host in silent.keys() | refusing.keys()}
    troubles = merge_wait_reasons({host: job["troubles"] for host, job in jobs.items()})
    return [
        *(f"{host} to accept writes: {why}" for host, why in refusing.items()),
        *(f"{name}: {why}" for name, why in troubles.items() if name not in reported),
    ]


def _progress(origin: OriginFacts) -> tuple[int, int, int]:
    """Return a key for sorting a host's progress reports from oldest to newest.

    Reports are ordered by job revision, then by the number of splits that need no further work.
    """
    return origin["revision"], -1 if origin["total"] is None else 0, _settled(origin)


def _settled(origin: OriginFacts) -> int:
    return origin["applied"] + origin["dead"] + origin["retracted_unapplied"]


def _live(origin: OriginFacts) -> dict[str, Any]:
    """Return a host's total, applied and failed split counts, excluding retracted splits."""
    return {
        "total": None if origin["total"] is None else origin["total"] - origin["retracted_total"],
        "applied": max(0, origin["applied"] - origin["retracted"] + origin["retracted_unapplied"]),
        "dead": origin["dead"],
    }


def _not_enqueued(best: dict[str, OriginFacts]) -> list[str]:
    newest = max(origin["revision"] for origin in best.values())
    return [
        f"{name} to enqueue all its splits"
        if origin["total"] is None
        else f"{name} to pick up the latest changes to the job's files"
        for name, origin in best.items()
        if origin["total"] is None or origin["revision"] < newest
    ]


def _not_counted(best: dict[str, OriginFacts]) -> list[str]:
    return [
        f"{plural(origin['total'] - _settled(origin), 'split')} from {name} to be counted"
        for name, origin in best.items()
        if origin["total"] is not None and origin["total"] > _settled(origin)
    ]


def _not_equal(
    jobs: dict[str, JobFacts], best: dict[str, OriginFacts], unaware: list[str]
) -> list[str]:
    """Return a message for each replica that must catch up before the job can finish."""
    reasons = [f"{host} to receive the job" for host in unaware]
    left_out = {host for job in jobs.values() if job["outcome"] for host in job["outcome"]["away"]}
    for host, job in jobs.items():
        missing = []
        for name, origin in job["origins"].items():
            missing += _missing_from(name, origin, best[name])
        if missing:
            without = " (the other hosts finished without it)" if host in left_out else ""
            reasons.append(f"{host} to receive {format_list(missing)}{without}")
    if not reasons and len({job["digest"] for job in jobs.values()}) > 1:
        digests = {o: {job["origins"][o]["digest"] for job in jobs.values()} for o in best}
        disputed = [origin for origin, found in digests.items() if len(found) > 1]
        subject = (
            f"the counts from {format_list(disputed)}" if disputed else "which splits they have"
        )
        reasons.append(f"{format_list(jobs)} to agree on {subject} (see `fab read-repair`)")
    return reasons


def _missing_from(name: str, origin: OriginFacts, best: OriginFacts) -> list[str]:
    """Describe how far a replica is behind on the splits assigned to one host."""
    splits = _settled(best) - _settled(origin)
    retractions = max(best["retracted_total"], best["retracted"]) - origin["retracted"]
    missing = [plural(splits, "split")] if splits > 0 else []
    if retractions > 0:
        missing.append(plural(retractions, "retraction"))
    if origin["total"] != best["total"]:
        missing.append("the total split count")
    return [f"{part} from {name}" for part in missing]


def _not_ended(jobs: dict[str, JobFacts], cut_off: Collection[str]) -> list[str]:
    steps = []
    for host, job in jobs.items():
        if not job["published"]:
            steps.append(f"{host} to publish")
        elif host in cut_off:
            # Only the driver knows whether any files were left out, dropped or changed.
            steps.append(f"the driver on {host} to confirm that the counts are complete")
        elif host in job["origins"] and not job["outcome"]:
            steps.append(f"the driver on {host} to finish the job")
    return steps


def losses(hosts: Collection[JobFacts | Answer]) -> dict[str, int]:
    """Return how many splits had to be recounted or copied because Redis lost data."""
    return {kind: sum(host["losses"][kind] for host in hosts) for kind in ("recounted", "copied")}


def events(stats: Mapping[str, int], lost: Mapping[str, int]) -> str:
    """Summarize any takeovers, speculative copies, duplicates, failures and losses on one line."""
    numbers = {**stats, **lost}
    parts = [
        plural(numbers[key], singular, several)
        for key, singular, several in (
            ("takeovers", "split taken over", "splits taken over"),
            ("speculations", "speculative copy of a straggler", "speculative copies of stragglers"),
            ("duplicates", "duplicate discarded", "duplicates discarded"),
            ("failures", "failure", "failures"),
            ("recounted", "lost split recounted", "lost splits recounted"),
            ("copied", "split copied between replicas", "splits copied between replicas"),
        )
        if numbers.get(key)
    ]
    if stats.get("wasted_ms"):
        parts.append(f"{stats['wasted_ms'] / 1000:.1f} s of work wasted")
    return ", ".join(parts)
