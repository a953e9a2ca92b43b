"""The details that `fab status --all` adds after the summary."""

from __future__ import annotations

from typing import Any

from rich.text import Text

from cgroups.common.wording import plural
from faultline.observe.status.error_counts import error_lines
from faultline.observe.status.gathering import ReplicaStatus, Status
from faultline.observe.status.headline import line
from faultline.wc_client.drift import repair_texts
from provision.reporting.formats import columns, format_age, format_checkpoint, format_size


def details(status: Status) -> list[Text]:
    """Return the lines of all details, with a blank line before each section."""
    sections = (_job, _reachability, _redis, _servers, _upkeep, _processes)
    return [text for section in sections if (lines := section(status)) for text in (Text(), *lines)]


def _table(heading: list[str], rows: list[list[str]], sides: str) -> list[Text]:
    first, *rest = columns([heading, *rows], sides)
    return [line(first, "bold"), *map(line, rest)] if rows else []


def _job(status: Status) -> list[Text]:
    if not (job := status["job"]):
        return []
    rows = [
        [
            name,
            "enqueueing" if o["total"] is None else f"{o['total']:,}",
            f"{o['applied']:,}",
            f"{o['dead']:,}",
        ]
        for name, o in job["origins"].items()
    ]
    table = _table(["queued by", "splits", "applied", "failed"], rows, "<>>>")
    return table + [line(text) for text in repair_texts(job["repairs"])]


def _reachability(status: Status) -> list[Text]:
    matrix = status["reachability"]
    if all(reached for row in matrix.values() for reached in row.values()):
        return []
    names = list(dict.fromkeys(name for row in matrix.values() for name in row))
    rows = [[a, *("yes" if row.get(b) else "no" for b in names)] for a, row in matrix.items()]
    source = "from workers on" if status["replicas"] else "from"
    table = _table([source, *(f"to {name}" for name in names)], rows, "<" * (1 + len(names)))
    return [*table, line("A link that is very slow is also shown as `no`.", "dim")]


def _redis(status: Status) -> list[Text]:
    rows = []
    for name, replica in status["replicas"].items():
        if replica["reachable"] and (redis := replica["redis"]):
            role = "" if redis["role"] == "master" else redis["role"]  # all independent replicas
            version = f"{redis['version']} {role}".strip()
            rows.append([name, version, format_size(redis["memory"]), published(replica)])
    return _table(["replica", "redis", "memory", "published"], rows, "<<><")


def _servers(status: Status) -> list[Text]:
    rows = [
        [
            server["host"],
            role_label(server),
            "-" if server["lag"] is None else format_size(server["lag"]),
            "up" if server["sentinel"] else "unreachable",
        ]
        for server in status["servers"]
    ]
    return _table(["server", "role", "lag", "sentinel"], rows, "<<><")


def _upkeep(status: Status) -> list[Text]:
    """Report on background repair, checkpoints and recent errors."""
    texts = [checkpoint_line(host, kept) for host, kept in status["checkpoints"].items()]
    repair = [_repair(status["repair"])] if status["repair"] else []
    return repair + [line(text) for text in texts + error_lines(status)]


def _processes(status: Status) -> list[Text]:
    rows = [
        [
            name,
            host["address"],
            p["name"],
            p["uptime"],
            str(p["restarts"]),
            f"{p['state']} {p['detail']}",
        ]
        for name, host in status["hosts"].items()
        for p in host["processes"]
    ]
    heading = [f"cluster {status['cluster']}", "address", "process", "uptime", "restarts", "state"]
    return _table(heading, rows, "<<<>><")


def role_label(server: dict[str, Any]) -> str:
    """Return a Redis server's role for display."""
    return "unreachable" if server["role"] == "away" else str(server["role"])


def published(replica: ReplicaStatus) -> str:
    extent = replica["extent"]
    if replica["published"] and extent and extent["words"] < extent["distinct"]:
        return f"{extent['words']:,} of {extent['distinct']:,}"
    return "yes" if replica["published"] else "no"


def _repair(repairs: dict[str, dict[str, Any]]) -> Text:
    """Describe how much data each host's background repair process has copied so far."""
    text = line("background repair: ")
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
