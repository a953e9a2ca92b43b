"""Inspect the cluster after a chaos run, and delete the run's jobs."""

from __future__ import annotations

import time
from collections.abc import Callable, Container, Iterable, Mapping
from typing import Any, TypeVar, cast

from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.past_faults import WHILE_FULL, exit_lines
from faultline.history.operation import OK, UNKNOWN
from faultline.history.recording import History
from faultline.tasks.command import Error
from faultline_common.reporting.exit_codes import FAILED, CommandError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener
from faultline_common.wording import sentence

A = TypeVar("A")
CHANGED_BEFORE = "already differed from its provisioned state, so fault cleanup cannot be checked"


def even_if_failed(command: Callable[..., A], **options: Any) -> A:
    """Return a command's result even if it exits with code 1. Other errors propagate."""
    try:
        return command(**options)
    except Error as error:
        if error.exit_code != FAILED:
            raise
        return cast(A, error.answer)


def record(history: History, kind: str, of: str, found: Any = None, error: object = "") -> None:
    """Add a finding to the history. If there is an ``error``, its result is unknown."""
    with history.operation("work", kind, of) as outcome:
        outcome.result, outcome.value = (UNKNOWN, error) if error else (OK, found)


def changed_hosts(cluster: CoreCluster, listener: Listener) -> set[str]:
    """Return the hosts that `fab provision` would change, and warn about each one."""
    hosts = even_if_failed(cluster.provision, check=True)["hosts"]
    changed = {name for name, state in hosts.items() if state["changed"]}
    for name in sorted(changed):
        listener.warn(f"{name} {CHANGED_BEFORE}. Run `fab provision` first.")
    return changed


def look(cluster: CoreCluster, history: History, changed_before: Container[str]) -> None:
    """Check each host for leftover faults and configuration changes, and record the results."""
    try:
        status = even_if_failed(cluster.status)
        hosts = even_if_failed(cluster.provision, check=True)["hosts"]
    except Error as error:
        record(history, "settled", "cluster", error=str(error))
        return
    for name, state in hosts.items():
        problem = state.get("error") or (name in status["hosts"] and status["hosts"][name]["error"])
        if not problem and name in changed_before:
            problem = CHANGED_BEFORE
        faults = [fault["text"] for fault in status["faults"] if fault["host"] == name]
        found = [f"{name}: a fault is still active ({text})" for text in faults]
        if state["changed"]:
            found.append(f"{name}: no longer in its provisioned state")
        record(history, "settled", name, found, problem)


def await_programs(cluster: CoreCluster, history: History, hosts: Iterable[str]) -> None:
    """Wait for the user's programs on ``hosts`` to become ready, and record any failures."""
    try:
        answer = even_if_failed(cluster.wait_ready)
    except Error as error:
        errors = error.answer.get("errors") or dict.fromkeys(hosts, str(error))
        answer = {"ready": False, "not_ready": error.answer.get("not_ready", {}), "errors": errors}
    for name in hosts:
        found = [
            f"{name}: {program} is not ready: {format_not_ready(why)}"
            for program, why in answer["not_ready"].get(name, {}).items()
        ]
        record(history, "ready", name, found, answer["errors"].get(name))


def find_exits(cluster: CoreCluster, history: History, hosts: Iterable[str]) -> None:
    """Record any programs on ``hosts`` that exited unexpectedly during the run."""
    zero = time.time() - history.now()
    try:
        answer: Mapping[str, Any] = cluster.faults(last=history.now())
    except Error as error:
        unread = {"exits": [], "errors": dict.fromkeys(hosts, str(error))}
        answer = error.answer if "exits" in error.answer else unread
    for name in hosts:
        found = [
            f"{name}: {one['process']} {one['text']} at {one['at'] - zero:.1f} s"
            f" (see `fab logs --host {name} --process {one['process']}`)"
            for one in answer["exits"]
            if one["host"] == name
        ]
        record(history, "exits", name, found, answer["errors"].get(name))
    while_full = answer.get("exits_while_full", ())
    for text in exit_lines(while_full, lambda at: f"{at - zero:.1f} s", WHILE_FULL):
        record(history, "note", text)


def _jobs_of(cluster: CoreCluster, run: str) -> list[str]:
    jobs = even_if_failed(cluster.jobs)["jobs"]
    return [job["name"] for job in jobs if job["name"].startswith(f"{run}-")]


def require_no_jobs(cluster: CoreCluster, run: str) -> None:
    """Raise CommandError if `delete_jobs` would delete a job that existed before the run."""
    if names := _jobs_of(cluster, run):
        raise CommandError(
            f"Cannot name this run {run}, because job {names[0]} already exists. Run the command "
            "again to get a new name."
        )


def delete_jobs(cluster: CoreCluster, run: str, listener: Listener) -> None:
    """Delete all jobs that belong to a chaos run, and warn if any cannot be deleted."""
    try:
        names = _jobs_of(cluster, run)
    except Error as error:
        listener.warn(f"Could not delete the jobs named {run}-*. {error}")
        return
    for name in names:
        try:
            remove_job(cluster, name)
        except Error as error:
            listener.warn(f"Could not delete job {name}. {error}")


def remove_job(cluster: CoreCluster, name: str) -> None:
    """Delete a job, cancelling it if it is still running. Raises Error on failure."""
    try:
        even_if_failed(cluster.cancel_job, job=name)
    except Error:
        even_if_failed(cluster.delete_job, job=name)


def reason(answer: Mapping[str, Any]) -> str:
    """Extract the error message from a command's result, or return "" if there is none."""
    errors = [f"{error['target']}: {error['error']}" for error in answer.get("errors", ())]
    return " ".join(map(sentence, errors)) or str(answer.get("error", {}).get("message", ""))
