"""Format the cluster's full status as tables."""

from __future__ import annotations

import sys
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from faultline.jobs.progress import workers
from faultline.jobs.progress.job_results import events
from faultline.jobs.state.job_state import format_wait
from faultline.observe.status.error_counts import error_lines
from faultline.observe.status.gathering import HostStatus, JobStatus, ReplicaStatus, Status
from faultline.wc_client.drift import repair_texts
from provision.reporting.formats import (
    format_age,
    format_checkpoint,
    format_list,
    format_not_ready,
    format_size,
    plural,
    short_digest,
)
from provision.reporting.output import with_program_name

STYLES = {"RUNNING": "green", "STARTING": "yellow", "BACKOFF": "yellow"}
NO_SUPERVISORD = "supervisord is not running. Run `fab provision`."


def render(status: Status) -> RenderableType:
    """Render the hosts, replicas, job and faults, followed by a summary line."""
    parts: list[RenderableType] = [_hosts(status)]
    if status["replicas"]:
        parts.append(_replicas(status))
    parts += digest_note(status) + raft_lines(status)
    if status["servers"]:
        parts.append(_servers(status["servers"]))
    if status["repair"]:
        parts.append(_repair(status["repair"]))
    parts += [_text(checkpoint_line(host, kept)) for host, kept in status["checkpoints"].items()]
    if status["planning"]:
        parts.append(_text(f"planning a job: {status['planning']:,} files so far"))
    if status["job"]:
        parts.append(_job(status["job"]))
        parts += map(_text, repair_texts(status["job"]["repairs"]))
    parts += map(_text, workers.lines(status["workers"], sys.stdout))
    if status["faults"]:
        parts.append(_faults(status["faults"]))
    parts += vanished_lines(status)
    if any(not reached for row in status["reachability"].values() for reached in row.values()):
        who = "worker" if status["replicas"] else "host"
        parts.append(_reachability(who, status["reachability"]))
        parts.append(_text("A link that is very slow is also shown as `no`.", style="dim"))
    slow = [name for name, host in status["hosts"].items() if host.get("kernel") == "python"]
    if slow:
        parts.append(
            _text(
                f"The workers on {format_list(slow)} are using the slower pure-Python word"
                " counter. Run `fab doctor` to see why."
            )
        )
    parts += [_text(line) for line in error_lines(status)]
    parts += [_text(reason, style="red") for reason in status["unreadable"].values()]
    parts += unreachable_warning(status)
    parts.append(verdict(status))
    return Group(*parts)


def unreachable_warning(status: Status) -> list[Text]:
    """If any hosts did not respond, warn that the status may be incomplete."""
    silent = [name for name, host in status["hosts"].items() if host["error"]]
    text = (
        f"No response from {format_list(silent)}. Some faults and blocked links may not be shown."
    )
    return [_text(text, style="red")] if silent else []


def _text(text: str, style: str = "") -> Text:
    return Text(with_program_name(text), style)


def _table(title: str, *columns: str) -> Table:
    table = Table(title=title, title_justify="left")
    for column in columns:
        table.add_column(column)
    return table


def _hosts(status: Status) -> Table:
    table = _table(f"cluster {status['cluster']}", "host", "address", "process", "state", "uptime")
    table.add_column("restarts", justify="right")
    for name, host in status["hosts"].items():
        first = (name, host["address"])
        if not host["processes"]:
            reason = host["error"] or NO_SUPERVISORD
            is_idle = host["idle"] and not host["error"]
            text = _text("no programs") if is_idle else _text(reason, style="red")
            table.add_row(*first, "", text, "", "")
        for process in host["processes"]:
            state = _text(process["state"], style=STYLES.get(process["state"], "red"))
            if process["detail"]:
                state.append(f" {process['detail']}", style="dim")
            elif why := host["not_ready"].get(process["name"]):
                state = _text(f"not ready: {format_not_ready(why)}", style="red")
            table.add_row(
                *first, process["name"], state, process["uptime"], str(process["restarts"])
            )
            first = ("", "")
        table.add_section()
    return table


def _replicas(status: Status) -> Table:
    table = _table(
        "replicas", "replica", "redis", "memory", "splits", "missing", "digest", "published"
    )
    for name, replica in status["replicas"].items():
        redis = replica["redis"] or {}
        if not replica["reachable"]:
            table.add_row(name, _text(f"unreachable: {replica['error']}", style="red"))
            continue
        role = redis.get("role", "")
        role = "" if role == "master" else role  # independent replicas all have this role
        if reason := replica["refuses"] or replica["error"]:  # shown in an extra row
            table.add_row(name, _text(f"error: {reason}", style="red"))
        table.add_row(
            name,
            f"{redis.get('version', '?')} {role}".strip(),
            format_size(redis.get("memory", 0)),
            splits(replica),
            missing(replica),
            short_digest(replica["digest"]),
            published(replica),
        )
    return table


def digest_note(status: Status) -> list[Text]:
    """Explain why the digests differ, if no replica is missing a split."""
    note = "The digests differ because new splits arrived while the hosts were read."
    return [_text(note, "dim")] if status.get("in_step") and not status["converged"] else []


def raft_lines(status: Status) -> list[Text]:
    """Show the leader and any unavailable nodes for each replica that is a Raft cluster."""
    servers = [replica["redis"] or {} for replica in status["replicas"].values()]
    return [_raft_line(server["raft"]) for server in servers if server.get("raft")]


def _raft_line(raft: dict[str, Any]) -> Text:
    away = {n: s for n, s in raft["nodes"].items() if s not in ("leads", "connected")}
    text = _text(f"raft: leader {raft['leader']}, term {raft['term']}, ")
    if not away:
        return text.append(f"all {len(raft['nodes'])} nodes connected")
    listed = ", ".join(f"{name} ({state})" for name, state in away.items())
    return text.append(f"{len(away)} of {len(raft['nodes'])} nodes unavailable: {listed}", "red")


def role_label(server: dict[str, Any]) -> str:
    """Return a Redis server's role for display."""
    return "unreachable" if server["role"] == "away" else str(server["role"])


def _servers(servers: list[dict[str, Any]]) -> Table:
    table = _table("Redis servers", "host", "role", "lag", "sentinel")
    for server in servers:
        role = _text(role_label(server), style="red" if server["role"] == "away" else "")
        behind = "-" if server["lag"] is None else format_size(server["lag"])
        sentinel = _text("up") if server["sentinel"] else _text("unreachable", style="red")
        table.add_row(server["host"], role, behind, sentinel)
    return table


def splits(replica: ReplicaStatus) -> str:
    """Format a replica's number of splits, which is unknown if an error hid the job."""
    return "?" if replica["error"] and not replica["digest"] else f"{replica['applied']:,}"


def missing(replica: ReplicaStatus) -> str:
    return "-" if replica.get("missing") is None else f"{replica['missing']:,}"


def published(replica: ReplicaStatus) -> str:
    extent = replica["extent"]
    if replica["published"] and extent and extent["words"] < extent["distinct"]:
        return f"{extent['words']:,} of {extent['distinct']:,}"
    return "yes" if replica["published"] else "no"


def _repair(repairs: dict[str, dict[str, Any]]) -> Text:
    """Describe how much data each host's background repair process has copied so far."""
    text = _text("background repair: ")
    parts = []
    for name, figures in repairs.items():
        if figures["missing"]:
            part = f"{name} copied {format_size(figures['bytes'])}"
            if figures["copied"]:  # zero if only compacted totals were copied
                part += f" ({plural(figures['copied'], 'split')})"
            if figures["dropped"]:
                part += f", deferred {figures['dropped']:,} to later rounds"
            parts.append(part)
    return text.append("; ".join(parts) or "nothing copied so far")


def checkpoint_line(host: str, history: list[dict[str, Any]]) -> str:
    """Describe a host's latest checkpoint and any recent checkpoint failures."""
    taken = [checkpoint for checkpoint in history if not checkpoint["error"]]
    failed = [checkpoint for checkpoint in history if checkpoint["error"]]
    parts = [
        f"checkpoint {format_age(taken[-1]['seconds_ago'])} ago, {format_checkpoint(taken[-1])}"
        if taken
        else "no checkpoint"
    ]
    if failed:
        age, error = format_age(failed[-1]["seconds_ago"]), failed[-1]["error"]
        parts.append(f"{len(failed)} of {len(history)} failed, most recently {age} ago: {error}")
    return f"{host}: {'; '.join(parts)}"


def _job(job: JobStatus) -> Table:
    table = Table(title=f"job {job['name']}", title_justify="left")
    for column in ("host", "splits", "applied", "failed"):
        table.add_column(column, justify="left" if column == "host" else "right")
    for name, origin in job["origins"].items():
        total = "enqueueing" if origin["total"] is None else f"{origin['total']:,}"
        table.add_row(name, total, f"{origin['applied']:,}", f"{origin['dead']:,}")
    return table


def _faults(faults: list[dict[str, Any]]) -> Table:
    table = _table("active faults", "host", "target", "fault")
    table.add_column("heals in", justify="right")
    for fault in faults:
        left = _text(f"{fault['seconds_left']:.0f} s")
        if fault["stale"]:
            left = _text("stale (run `fab provision`)", style="red")
        table.add_row(fault["host"], fault["target"], fault["text"], left)
    return table


def vanished_lines(status: Status) -> list[Text]:
    return [
        _text(f"{one['host']}: {one['id']} ended early: {one['reason']}", style="red")
        for one in status.get("vanished", ())
    ]


def _reachability(who: str, matrix: dict[str, dict[str, bool]]) -> Table:
    names = list(dict.fromkeys(name for row in matrix.values() for name in row))
    table = _table(f"{who} connectivity", "from", *names)
    for source, row in matrix.items():
        cells = (_text("yes") if row.get(name) else _text("no", style="red") for name in names)
        table.add_row(source, *cells)
    return table


def verdict(status: Status) -> Text:
    """Summarize the cluster's status, including any job incidents and pending steps."""
    text = headline(status)
    if job := status["job"]:
        if incidents := events(job["stats"], job["losses"]):
            text.append(f"; {incidents}")
        for reason in job["waits_for"]:
            text.append(with_program_name(f"\n  {format_wait(reason)}"))
    return text


def headline(status: Status) -> Text:
    """Return a one-line summary of either the job and its replicas or the user's programs."""
    if not status["replicas"]:
        return _readiness(status["hosts"])
    job = status["job"]
    silent = [name for name, replica in status["replicas"].items() if not replica["reachable"]]
    if job is None and len(silent) == len(status["replicas"]):
        return _text("No replica is reachable, so the job status is unknown.", style="red")
    if job is None and silent:
        return _text(f"No jobs on the reachable hosts. {format_list(silent)} did not respond.")
    if job is None:
        return _text("No jobs yet. Start one with `fab start-job`.")
    splits = plural(job["applied"], "split")
    if job["total"] is not None:
        splits = f"{job['applied']:,} of {plural(job['total'], 'split')}"
    text = _text(f"{job['name']}: {job.get('headline', job['state'])}, {splits} applied, ")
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
        return _text(f"not ready: {', '.join(problems)}", style="red")
    return _text("all programs are ready", style="green")
