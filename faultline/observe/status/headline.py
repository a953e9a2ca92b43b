"""The first line of `fab status`."""

from __future__ import annotations

from rich.text import Text

from cgroups.common.wording import plural
from faultline.observe.status.gathering import HostStatus, Status
from provision.reporting.formats import format_list
from provision.reporting.output import with_program_name


def line(text: str, style: str = "") -> Text:
    """Return one line of the status."""
    return Text(with_program_name(text).replace("\n", " "), style)


def headline(status: Status) -> Text:
    """Return a one-line summary of either the job and its replicas or the user's programs."""
    if not status["replicas"]:
        return _readiness(status["hosts"])
    job = status["job"]
    silent = [name for name, replica in status["replicas"].items() if not replica["reachable"]]
    if job is None and len(silent) == len(status["replicas"]):
        return line("No replica is reachable, so the job status is unknown.", style="red")
    if job is None and silent:
        return line(f"No jobs on the reachable hosts. {format_list(silent)} did not respond.")
    if job is None:
        return line("No jobs yet. Start one with `fab start-job`.")
    splits = plural(job["applied"], "split")
    if job["total"] is not None:
        splits = f"{job['applied']:,} of {plural(job['total'], 'split')}"
    text = line(f"{job['name']}: {job.get('headline', job['state'])}, {splits} applied, ")
    if status["converged"] or status.get("in_step"):
        running = "in sync" if status["converged"] else "keeping up"
        word = running if status.get("in_step") else "converged"
        return text.append(f"replicas {word}", style="green")
    differ = f"{format_list(silent)} unreachable" if silent else "replicas differ"
    return text.append(differ, style="yellow")


def _readiness(hosts: dict[str, HostStatus]) -> Text:
    """Summarize readiness for a cluster that only runs user programs."""
    silent = [
        name
        for name, host in hosts.items()
        if host["error"] or not (host["processes"] or host["idle"])
    ]
    not_ready = [
        f"{name} {program}" for name, host in hosts.items() for program in host["not_ready"]
    ]
    if problems := [*not_ready, *(f"all programs on {name}" for name in silent)]:
        return line(f"not ready: {', '.join(problems)}", style="red")
    return line("all programs are ready", style="green")
