"""Say in words how the cluster is doing, for the screen, the exit code and the dashboard.

Every sentence is a function of the rows in one `Status`, so it cannot contradict their tables.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from faultline.cluster.observe.cluster_status import FaultFacts, HostStatus, Status
from faultline.cluster.observe.job_details import JobDetails
from faultline_common.reporting.formats import format_list, format_not_ready
from faultline_common.wording import plural
from provision.agent.snapshot import ProcessFacts

Level = Literal["bad", "warning", "good"]
#: The command that gets a process in each condition going again.
REMEDIES = {"paused": "fab resume", "stopped": "fab start"}


class Finding(NamedTuple):
    """A statement about the cluster. If it is an error, `fab status` exits with code 1."""

    level: Level
    text: str
    is_error: bool = False


def health(status: Status) -> Finding:
    """Return the worst thing that is wrong with the cluster, or else say that all is well."""
    if problems := findings(status):
        return problems[0]
    if not status["replicas"]:
        return Finding("good", programs_line(status))
    if status["converged"]:
        return Finding("good", "all replicas are identical")
    return Finding("good", f"the replicas are keeping up with new {status['unit']}s")


def findings(status: Status) -> list[Finding]:
    """List everything that is wrong, with the worst first and each cause ahead of its symptoms."""
    problems = [
        *_unreachable(status),
        *wrong_counts(status),
        *(Finding("bad", problem, is_error=True) for problem in status["problems"]),
        *failed_splits(status),
        *damage(status),
        *idle_roles(status),
        *_refusing_replicas(status),
        *host_warnings(status),
        *_unready_programs(status),
        *_differing_replicas(status),
        *(fault for fault in fault_lines(status) if fault.level == "bad"),
    ]
    distinct = dict.fromkeys(problems)  # a host and its replica may have the same error
    return sorted(distinct, key=lambda finding: finding.level != "bad")


# The hosts and their processes.


def why_down(host: HostStatus) -> str:
    """Say why a host is unreachable or has none of its processes, or return "" if it is up."""
    if not host["error"] and not host["processes"] and not host["idle"]:
        return "No processes are running. Run `fab provision`."
    return host["error"]


def condition(process: ProcessFacts) -> str:
    """Return "running", "paused", or another of supervisord's states, such as "starting"."""
    return "paused" if process["paused"] else process["state"].lower()


def programs_line(status: Status) -> str:
    """Say which of the user's programs are not ready, or that all of them are."""
    not_ready = []
    for name, host in status["hosts"].items():
        idle = [process["name"] for process in host["processes"] if condition(process) != "running"]
        not_ready += [f"{name} {program}" for program in sorted({*idle, *host["not_ready"]})]
        if why_down(host):
            not_ready.append(f"all programs on {name}")
    return f"not ready: {', '.join(not_ready)}" if not_ready else "all programs are ready"


def _unreachable(status: Status) -> Iterator[Finding]:
    for name, host in status["hosts"].items():
        if reason := why_down(host):
            yield Finding("bad", f"{name}: {reason}", is_error=True)

    for name, replica in status["replicas"].items():
        if replica["error"] or not replica["reachable"]:
            # A solution's replica can be reachable although its code has failed.
            is_error = not replica["reachable"] or bool(status["solution"])
            reason = replica["error"] or "The replica is unreachable."
            yield Finding("bad", f"{name}: {reason}", is_error)


def _unready_programs(status: Status) -> Iterator[Finding]:
    for name, host in status["hosts"].items():
        for program, reason in host["not_ready"].items():
            text = f"{name} {program} is not ready: {format_not_ready(reason)}"
            yield Finding("bad", text, is_error=True)

        for process in host["processes"]:
            if condition(process) != "running":
                # The word count can do without some of its processes.
                level: Level = "warning" if status["replicas"] else "bad"
                state = "failing" if _is_failing(process) else condition(process)
                yield Finding(level, f"{name} {process['name']} is {state}")


def _is_failing(process: ProcessFacts) -> bool:
    return condition(process) not in ("paused", "starting", "stopping", "stopped")


def idle_roles(status: Status) -> Iterator[Finding]:
    """Report it if no worker or no driver is running, in which case no job can make progress."""
    hosts = status["hosts"].values()
    if not status["replicas"] or any(host["error"] for host in hosts):
        return  # an unreachable host may be running both

    processes = [process for host in hosts for process in host["processes"]]
    for role in ("worker", "driver"):
        conditions = {
            condition(process) for process in processes if process["name"].partition("-")[0] == role
        }
        if conditions and conditions.isdisjoint(("running", "starting")):
            remedies = [f"`{REMEDIES[state]}`" for state in REMEDIES if state in conditions]
            advice = f"Run {' or '.join(remedies)}." if remedies else "Run `fab logs` to see why."
            yield Finding("bad", f"No {role} is running. {advice}")


def host_warnings(status: Status) -> Iterator[Finding]:
    """Report failed checkpoints and unreadable jobs."""
    for name, checkpoints in status["checkpoints"].items():
        if error := checkpoints[-1]["error"]:
            yield Finding("bad", f"checkpoint failed on {name}: {error}")
    for reason in status["unreadable"].values():
        yield Finding("bad", reason)


def damage(status: Status) -> Iterator[Finding]:
    """Report damaged files, starting with those that need the user to run a command."""
    for item in sorted(status["damage"], key=lambda item: not item["command"]):
        text = f"{item['host']}: {item['text']}"
        if item["command"]:
            yield Finding("bad", f"{text} Run `{item['command']}`.", is_error=True)
        else:
            yield Finding("warning", text)


# The job and its replicas.


def job_line(status: Status) -> str:
    """Return a line such as "books: counting, 6 of 9 splits applied", or say that there is none."""
    job = status["job"]
    unit = status["unit"]
    if job and job["total"] is None:
        return f"{job['name']}: {job['headline']}, {plural(job['applied'], unit)} applied"
    if job:
        splits = f"{job['applied']:,} of {plural(job['total'] or 0, unit)}"
        return f"{job['name']}: {job['headline']}, {splits} applied"

    unreachable = unreachable_replicas(status)
    if not unreachable:
        return "No jobs yet. Start one with `fab start-job`."
    if len(unreachable) == len(status["replicas"]):
        return "No replica is reachable, so the job status is unknown."
    return f"No jobs on the reachable hosts. {format_list(unreachable)} did not respond."


def headline(status: Status) -> str:
    """Return a one-line summary of either the job and its replicas or the user's programs."""
    if job := status["job"]:
        return f"{job_line(status)}, {_replica_agreement(status, job)}"
    return job_line(status) if status["replicas"] else programs_line(status)


def missing_figures(status: Status) -> Iterator[str]:
    """Say which of the job's figures are known to be missing."""
    job = status["job"]
    if not job:
        return
    if hosts := format_list(job["missing_figures"]):
        yield f"Some of the job's figures from {hosts} are missing."

    if status["solution"]:  # its workers do not log their work
        return
    logged = sum(worker["splits"] for worker in status["workers"])
    if job["ended"] and status["workers"] and logged < job["applied"]:
        yield f"The workers' figures cover only {logged:,} of {plural(job['applied'], 'split')}."


def unreachable_replicas(status: Status) -> list[str]:
    """Return the replicas whose Redis did not respond."""
    return [name for name, replica in status["replicas"].items() if not replica["reachable"]]


def failed_splits(status: Status) -> Iterator[Finding]:
    """Report why each of the job's splits has failed, or else that the job is incomplete."""
    job = status["job"]
    if not job:
        return
    for split, failure in job["dead"].items():
        yield Finding("bad", f"split {split} of {job['name']} failed: {failure['error']}")
    if job["state"] == "incomplete" and not job["dead"]:
        yield Finding("bad", f"{job['name']} is incomplete")


def wrong_counts(status: Status) -> Iterator[Finding]:
    """Report what a solution has miscounted."""
    for name, replica in status["replicas"].items():
        if replica["twice"]:
            yield Finding("bad", f"{name} counted {plural(replica['twice'], status['unit'])} twice")

    job = status["job"]
    if job and (job["lost"] or job["miscounted"]):
        yield Finding("bad", "the counts are wrong")


def _refusing_replicas(status: Status) -> Iterator[Finding]:
    for name, replica in status["replicas"].items():
        if replica["refuses"]:
            yield Finding("bad", f"{name} rejects writes: {replica['refuses']}")


def _differing_replicas(status: Status) -> Iterator[Finding]:
    if not status["converged"] and not status["in_step"] and not _unread_replicas(status):
        yield Finding("bad", "the replicas differ")
    if status["other_differing_jobs"]:
        yield Finding("bad", "the replicas of other jobs differ")


def _replica_agreement(status: Status, job: JobDetails) -> str:
    """Say in a few words how the replicas compare, putting wrong counts first."""
    if any(replica["twice"] for replica in status["replicas"].values()):
        return "some counted twice"
    if job["lost"] or job["miscounted"]:
        return "wrong counts"
    if not status["in_step"] and not status["converged"]:
        return _unread_replicas(status) or "replicas differ"
    if status["other_differing_jobs"]:
        return "but other jobs differ"
    if not status["in_step"]:  # which only a job that is still counting can be
        return "replicas converged"
    return "replicas in sync" if status["converged"] else "replicas keeping up"


def _unread_replicas(status: Status) -> str:
    """Say which replicas could not be compared, or return "" if all of them were."""
    if unreachable := unreachable_replicas(status):
        return f"{format_list(unreachable)} unreachable"
    if unreadable := [name for name, replica in status["replicas"].items() if replica["error"]]:
        return f"{format_list(unreadable)} unreadable"
    return ""


# The faults.


def blocked_links(status: Status) -> list[tuple[str, str]]:
    """Return the source and the destination of each link on which a connection failed."""
    return [
        (source, destination)
        for source, reached in status["reachability"].items()
        for destination, is_reached in reached.items()
        if not is_reached
    ]


def fault_lines(status: Status) -> list[Finding]:
    """Describe each fault that has ended early or is active. Only those out of control are bad."""
    vanished = [
        Finding("bad", f"{fault['host']}: {fault['id']} ended early: {fault['reason']}")
        for fault in status["vanished"]
    ]

    # A partition has an entry for each of its hosts, but only gets one line.
    entries_by_fault = defaultdict(list)
    for entry in status["faults"]:
        entries_by_fault[entry["id"]].append(entry)
    return vanished + [_fault_line(entries) for entries in entries_by_fault.values()]


def _fault_line(entries: Sequence[FaultFacts]) -> Finding:
    """Describe an active fault, given its entry from each host that it is on."""
    fault = entries[0]
    level: Level = "bad"
    if any("heal_error" in entry for entry in entries):
        remaining = f"could not be healed, run `fab heal --only {fault['id']}`"
    elif any(entry["stale"] for entry in entries):
        remaining = "stale, run `fab provision`"
    else:
        level = "warning"
        remaining = "over" if fault["has_fired"] else f"{fault['seconds_left']:.0f} s left"

    # A fault that is not aimed at a particular process has its own ID as its target.
    if fault["target"] == fault["id"]:
        subject = fault["id"]
        effects = [f"{entry['host']}: {entry['text']}" for entry in entries]
    else:
        subject = f"{fault['host']} {fault['target']}"
        effects = [entry["text"] for entry in entries]
    return Finding(level, f"{subject} ({remaining}): {'; '.join(effects)}")
