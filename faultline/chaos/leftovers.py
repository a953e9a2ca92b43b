"""Remains of a chaos run on the cluster: faults in force, changed hosts, and jobs."""

from __future__ import annotations

import sys
from collections.abc import Container, Iterable

from faultline.control.cluster import Answer
from faultline.core_cluster import CoreCluster
from faultline.history.operation import UNKNOWN
from faultline.history.recording import History
from provision.exit_codes import CommandError
from provision.output import print_text

CHANGED_BEFORE = "was not as it was provisioned before the run, so what faults leave is not seen"


def changed_hosts(cluster: CoreCluster) -> set[str]:
    """Return the hosts that provisioning would change, with a warning for each."""
    hosts = cluster.run("provision", "--check", codes=(0, 1))["hosts"]
    changed = {name for name, state in hosts.items() if state["changed"]}
    for name in sorted(changed):
        print_text(f"{name} {CHANGED_BEFORE}: run `fab provision` first", sys.stderr)
    return changed


def look(cluster: CoreCluster, history: History, changed_before: Container[str]) -> None:
    """Record each host's faults in force, and whether provisioning would change the host."""
    status: Answer = {"hosts": {}, "faults": []}
    try:
        status = cluster.run("status", codes=(0, 1))
        hosts = cluster.run("provision", "--check", codes=(0, 1))["hosts"]
    except CommandError as error:
        hosts = {"cluster": {"error": str(error)}}
    for name, state in hosts.items():
        with history.operation("work", "settled", name) as outcome:
            problem = state.get("error") or status["hosts"].get(name, {}).get("error")
            if problem := problem or (name in changed_before and CHANGED_BEFORE):
                outcome.result, outcome.value = UNKNOWN, problem
                continue
            faults = [fault["text"] for fault in status["faults"] if fault["host"] == name]
            outcome.value = [f"{name}: {text} is still in force" for text in faults]
            if state["changed"]:
                outcome.value.append(f"{name}: is not as it was provisioned")


def await_programs(cluster: CoreCluster, history: History, hosts: Iterable[str]) -> None:
    """Wait for the user's own programs, and record which are not ready on each of these hosts."""
    answer = cluster.run("wait-ready", codes=(0, 1, 2))
    failed = answer.get("error", {}).get("message")
    for name in hosts:
        with history.operation("work", "ready", name) as outcome:
            if problem := failed or answer["errors"].get(name):
                outcome.result, outcome.value = UNKNOWN, problem
                continue
            reasons = answer["not_ready"].get(name, {}).items()
            outcome.value = [f"{name}: {program} is not ready: {why}" for program, why in reasons]


def delete_jobs(cluster: CoreCluster, run: str) -> None:
    """Delete all jobs of a run, also those that its commands have started. Name those that stay."""
    listing = cluster.run("jobs", codes=(0, 1, 2))
    if "error" in listing:
        print_text(f"the jobs {run}-* stay: {reason(listing)}", sys.stderr)
    for job in listing.get("jobs", ()):
        if not job["name"].startswith(f"{run}-"):
            continue
        for command in ("cancel-job", "delete-job"):  # for a running job; for an ended one
            answer = cluster.run(command, "--job", job["name"], codes=(0, 1, 2))
            if "error" not in answer:
                break
        else:
            print_text(f"job {job['name']} stays: {reason(answer)}", sys.stderr)


def reason(answer: Answer) -> str:
    """Return the reason why a command failed, or "" if its answer has none."""
    errors = [f"{error['target']}: {error['error']}" for error in answer.get("errors", ())]
    return "; ".join(errors) or str(answer.get("error", {}).get("message", ""))
