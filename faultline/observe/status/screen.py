"""Summarize the cluster's status, on one terminal screen if required.

The answer comes first: the job, faults, replicas and workers. Processes are only listed if they are
down or have restarted. If the output is too tall, the longest sections are truncated.
"""

from __future__ import annotations

import shutil
import sys
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from faultline.jobs.progress import workers
from faultline.jobs.progress.job_results import events
from faultline.jobs.state.job_state import format_wait
from faultline.observe.status.explanation import explain
from faultline.observe.status.gathering import ReplicaStatus, Status
from faultline.observe.status.headline import headline, line
from faultline.observe.status.tables import role_label
from faultline.wc_client import split_rows
from faultline.wc_client.drift import latest_repair_text, repair_texts
from provision.reporting.formats import (
    columns,
    format_list,
    format_not_ready,
    format_times,
    short_digest,
)
from provision.reporting.output import folded, with_program_name

#: The maximum number of pending steps and of failed splits to show on one screen.
SHOWN_REASONS, SHOWN_FAILURES = 3, 2
#: The number of lines reserved for the command and the next prompt.
PROMPT_LINES = 2
NO_SUPERVISORD = "supervisord is not running. Run `fab provision`."


def render(status: Status, height: int = 24) -> RenderableType:
    """Fit the summary on a screen of ``height`` lines."""
    parts = _sections(status, is_short=True)
    room, sizes = height - PROMPT_LINES, {name: len(lines) for name, lines in parts.items()}
    while sum(sizes.values()) > room and (long := [name for name in sizes if sizes[name] > 2]):
        # The replicas matter most, so first shorten the other sections to three lines.
        others = [name for name in long if name != "replicas" and sizes[name] > 3]
        sizes[max(others or long, key=sizes.__getitem__)] -= 1
    has_gaps, screen = sum(sizes.values()) + len(parts) - 1 <= room, list[Text]()
    for name, lines in parts.items():
        if screen and has_gaps:
            screen.append(Text())
        screen += _first(lines, sizes[name])
    for text in screen:
        text.no_wrap, text.overflow = True, "ellipsis"
    return Group(*screen)


def summary(status: Status) -> list[Text]:
    """Return the lines of the summary, without truncating anything."""
    parts = _sections(status, is_short=False).values()
    return [text for lines in parts for text in (Text(), *lines)][1:]


def _sections(status: Status, *, is_short: bool) -> dict[str, list[Text]]:
    sections = {
        "job": _job(status, is_short),
        "faults": _faults(status),
        "replicas": _replicas(status),
        "explanation": _explanation(status),
        "workers": _workers(status, is_short),
        "processes": _problems(status) + _processes(status),
    }
    return {name: lines for name, lines in sections.items() if lines}


def _first(lines: list[Text], size: int) -> list[Text]:
    if len(lines) <= size:
        return lines
    more = f"  and {len(lines) - size + 1} more (see `fab status --all`)"
    return [*lines[: size - 1], line(more, "dim")]


def _job(status: Status, is_short: bool) -> list[Text]:
    lines = [headline(status)]
    if status.get("planning"):
        lines.append(line(f"planning a job: {status['planning']:,} files so far"))
    if job := status["job"]:
        # The explanation under the replicas already says which splits need a read repair.
        is_explained = job["needs_repair"] and any(job["missing"].values())
        steps = [line(f"  {format_wait(step)}") for step in job["waits_for"][is_explained:]]
        dead = [
            line(f"  split {s} failed: {why['error']}", "red") for s, why in job["dead"].items()
        ]
        lines += _first(steps, SHOWN_REASONS) if is_short else steps
        lines += _first(dead, SHOWN_FAILURES) if is_short else dead
        adoptions = repair_texts([row for row in job["repairs"] if row["action"] == "adopted"])
        past = ("; ".join(adoptions), events(job["stats"], job["losses"]))
        lines += [line(f"  {text}") for text in past if text]
    return lines


def _replicas(status: Status) -> list[Text]:
    """Format a table with each replica's figures and its row of splits."""
    if not status["replicas"]:
        return []
    rows = status["job"]["rows"] if status["job"] else None
    drawn = rows["replicas"] if rows else {}
    table = [["replica", "splits", "missing", "digest", split_rows.heading(rows) if rows else ""]]
    styles = ["bold"]
    for name, replica in status["replicas"].items():
        row, problem = drawn.get(name), replica["refuses"] or replica["error"]
        texts = [] if row is None else [split_rows.text(row)]
        if problem:
            texts.append(f"{'error' if replica['reachable'] else 'unreachable'}: {problem}")
        table.append([name, *_figures(replica, row), "  ".join(texts)])
        styles.append("red" if problem else "yellow" if replica["missing"] else "")
    lines = list(map(line, columns(table, "<>><<"), styles))
    if rows and (key := split_rows.key(drawn.values(), rows["per_box"])):
        lines.append(line(key, "dim"))
    if servers := [f"{server['host']} {role_label(server)}" for server in status["servers"]]:
        lines.append(line(f"servers: {', '.join(servers)}"))
    redis = (replica["redis"] or {} for replica in status["replicas"].values())
    return lines + [_raft_line(server["raft"]) for server in redis if server.get("raft")]


def _figures(replica: ReplicaStatus, row: split_rows.Row | None) -> list[str]:
    """Format a replica's splits, missing splits and digest."""
    digest = short_digest(replica["digest"])
    if row is not None:
        totals = split_rows.totals_of(row)
        counted = totals["held"] + totals["missing_retraction"]
        return [f"{counted:,}", f"{replica['missing']:,}", digest]
    if not replica["reachable"] or (replica["error"] and not replica["digest"]):
        return ["?"] * 3
    return [f"{replica['applied']:,}", "-", digest]


def _raft_line(raft: dict[str, Any]) -> Text:
    away = {n: s for n, s in raft["nodes"].items() if s not in ("leads", "connected")}
    text = line(f"raft: leader {raft['leader']}, term {raft['term']}, ")
    if not away:
        return text.append(f"all {len(raft['nodes'])} nodes connected")
    listed = ", ".join(f"{name} ({state})" for name, state in away.items())
    return text.append(f"{len(away)} of {len(raft['nodes'])} nodes unavailable: {listed}", "red")


def _explanation(status: Status) -> list[Text]:
    if not (job := status["job"]):
        return []
    text = with_program_name(f"{explain(status)} {latest_repair_text(job['copies'])}")
    return [line(part) for part in folded(text, shutil.get_terminal_size().columns).splitlines()]


def _workers(status: Status, is_short: bool) -> list[Text]:
    found = sorted(status.get("workers", ()), key=lambda worker: not worker["faults"])
    texts = workers.lines(found, None if is_short else sys.stdout)
    slowed = tuple(f"{one['host']} {one['name']} " for one in found if one["faults"])
    return [
        line(text, "yellow" if text.startswith((*slowed, " ")) else "" if number else "bold")
        for number, text in enumerate(texts)
    ]


def _faults(status: Status) -> list[Text]:
    """Format one line per fault. A partition gets a single line that covers all its hosts."""
    rows: dict[str, tuple[str, list[str]]] = {}
    for fault in status["faults"]:
        left = (
            "stale, run `fab provision`"
            if fault["stale"]
            else f"{fault['seconds_left']:.0f} s left"
        )
        target, text = f"{fault['host']} {fault['target']}", fault["text"]
        if fault["target"] == fault.get("id"):
            target, text = fault["id"], f"{fault['host']}: {text}"
        rows.setdefault(fault.get("id", target), (f"{target} ({left})", []))[1].append(text)
    active = [line(f"{what}: {'; '.join(texts)}", "yellow") for what, texts in rows.values()]
    ended = [
        line(f"{one['host']}: {one['id']} ended early: {one['reason']}", "red")
        for one in status.get("vanished", ())
    ]
    matrix = status["reachability"].items()
    cuts = [f"{a} to {b}" for a, row in matrix for b, reached in row.items() if not reached]
    links = [line(f"blocked or very slow links: {', '.join(cuts)}", "red")] if cuts else []
    return ended + links + active


def _problems(status: Status) -> list[Text]:
    hosts, texts = status["hosts"].items(), []
    if silent := format_list(name for name, host in hosts if host["error"]):
        texts.append(f"No response from {silent}. Some faults and blocked links may not be shown.")
    errors = {host: kept[-1]["error"] for host, kept in status["checkpoints"].items()}
    texts += [f"checkpoint failed on {host}: {error}" for host, error in errors.items() if error]
    texts += status["unreadable"].values()
    lines = [line(text, "red") for text in texts]
    if slow := format_list(name for name, host in hosts if host.get("kernel") == "python"):
        text = f"The workers on {slow} are using the slower pure-Python word counter."
        lines += [line(text), line("Run `fab doctor` to see why.")]
    return lines


def _processes(status: Status) -> list[Text]:
    """List the hosts whose processes need attention, or say on one line that all are running."""
    lines, restarts = [], list[str]()
    for name, host in status["hosts"].items():
        processes = host["processes"]
        running = [p for p in processes if p["state"] == "RUNNING"]
        texts = [f"{p['name']} {p['state']}" for p in processes if p not in running]
        texts += [
            f"{p} not ready: {format_not_ready(why)}"
            for p, why in host.get("not_ready", {}).items()
        ]
        restarted = [
            f"{p['name']} restarted {format_times(p['restarts'])}"
            for p in processes
            if p["restarts"]
        ]
        restarts += (f"{name} {text}" for text in restarted)
        if host["error"] or not (processes or host.get("idle")):
            lines.append(line(f"{name}: {host['error'] or NO_SUPERVISORD}", "red"))
        elif not status["replicas"]:
            texts += restarted + [f"{p['name']} running (uptime {p['uptime']})" for p in running]
            lines.append(line(f"{name} {host['address']}: {', '.join(texts) or 'no programs'}"))
        elif texts:
            lines.append(line(f"{name}: {len(running)} running, {', '.join(texts + restarted)}"))
    total = sum(len(host["processes"]) for host in status["hosts"].values())
    if len(restarts) > 1:
        restarts = [f"{len(restarts)} have restarted"]
    healthy = "; ".join([f"All {total} processes are running", *restarts])
    return lines or [line(f"{healthy} (see `fab status --all`).", "dim")]
