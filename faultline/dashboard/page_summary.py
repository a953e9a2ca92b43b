"""Choose the sentences of `fab status` that the page shows, and the button that it suggests."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TypedDict

from faultline.cluster.observe import health
from faultline.cluster.observe.cluster_status import Status, reader_of
from faultline.cluster.observe.job_details import JobDetails
from faultline.dashboard.elections import RaftSummary

#: Figures normally arrive every second. Older ones than this are out of date.
FRESH_SECONDS = 3
#: The maximum number of problems to list below the header. Every failed split is one.
MAX_PROBLEMS = 20


class PageSummary(TypedDict):
    """Everything that the page says about the state of the cluster."""

    #: The worst problem, or a statement that all is well.
    health: str
    level: health.Level
    other_problems: list[str]
    job_line: str
    missing_figures: str
    fault_lines: list[str]
    #: The condition of each process, such as "running" or "paused", by host and name.
    conditions: dict[str, dict[str, str]]
    #: The command that is the obvious next step, if there is one.
    next_step: str | None


def summarize(
    status: Status, ages: Mapping[str, float], pending: Collection[str], raft: RaftSummary | None
) -> PageSummary:
    """Summarize a status, given the ages of the hosts' snapshots and the hosts yet to send one."""
    findings = [*health.findings(status), *_outdated_figures(status, ages, raft)]
    problems = [finding for finding in findings if finding.level == "bad"]
    headline = problems[0] if problems else health.health(status)

    other_problems = [problem.text for problem in problems[1:]]
    if (excess := len(other_problems) - MAX_PROBLEMS) > 0:
        other_problems[MAX_PROBLEMS:] = [f"and {excess:,} more (see `fab status --all`)"]

    conditions = {
        name: {process["name"]: health.condition(process) for process in host["processes"]}
        for name, host in status["hosts"].items()
    }
    return PageSummary(
        health=headline.text,
        level=headline.level,
        other_problems=other_problems,
        job_line=health.job_line(status),
        missing_figures=" ".join(health.missing_figures(status)),
        fault_lines=[fault.text for fault in health.fault_lines(status)],
        conditions=conditions,
        next_step=_next_step(status, pending, is_well=not problems),
    )


def _outdated_figures(
    status: Status, ages: Mapping[str, float], raft: RaftSummary | None
) -> list[health.Finding]:
    """Report a shared replica's silence. Its last figures stay while the hosts seek a leader."""
    if raft and (not raft["leader"] or raft["age"] > FRESH_SECONDS):
        return [health.Finding("bad", "no Raft leader is answering")]

    is_silent = any(ages[reader_of(status, name)] > FRESH_SECONDS for name in status["replicas"])
    if is_silent and (raft or status["servers"]):
        return [health.Finding("bad", "the replica is not answering")]
    return []


def _next_step(status: Status, pending: Collection[str], *, is_well: bool) -> str | None:
    down = {name for name, host in status["hosts"].items() if health.why_down(host)}
    # Provisioning does not help a host that has yet to answer, or that a fault has taken down.
    faulty_hosts = {fault["host"] for fault in status["faults"]}
    if down.difference(pending, faulty_hosts):
        return "provision"

    job = status["job"]
    is_reachable = not health.unreachable_replicas(status)
    if not job and status["replicas"] and is_reachable:
        return "start-job"
    if any("cuts-off" in fault["traits"] for fault in status["faults"]):
        return "heal"
    if not job or down or not is_reachable or health.blocked_links(status):
        return None
    return _next_step_for_job(job, can_partition=is_well and len(status["hosts"]) > 1)


def _next_step_for_job(job: JobDetails, *, can_partition: bool) -> str | None:
    """Return the next step if every host is up and connected."""
    if job["repair"] == "manual" and any(job["missing"].values()):
        return "read-repair"
    return "partition" if can_partition and not job["ended"] else None
