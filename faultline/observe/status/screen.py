"""Fit the cluster's status on one terminal screen.

The sections that change most come first: the job, replicas, workers and faults. Processes are only
listed if they are down or have restarted. If the output is too tall, the longest sections are
truncated.
"""

from __future__ import annotations

from rich.console import Group, RenderableType
from rich.text import Text

from faultline.jobs.progress import workers
from faultline.jobs.progress.job_results import events
from faultline.jobs.state.job_state import format_wait
from faultline.observe.status import tables
from faultline.observe.status.gathering import Status
from faultline.wc_client.drift import repair_texts
from provision.reporting.formats import (
    columns,
    format_not_ready,
    format_size,
    format_times,
    short_digest,
)
from provision.reporting.output import with_program_name

#: The maximum number of pending steps to show.
SHOWN_REASONS = 3
#: The number of lines reserved for the command and the next prompt.
PROMPT_LINES = 2


def render(status: Status, height: int = 24) -> RenderableType:
    sections = (_job, _replicas, _workers, _faults, _problems, _processes)
    parts = [lines for section in sections if (lines := section(status))]
    room, sizes = height - PROMPT_LINES, [len(lines) for lines in parts]
    while sum(sizes) > room and max(sizes) > 2:
        sizes[sizes.index(max(sizes))] -= 1
    gaps, screen = min(3, len(parts) - 1, room - sum(sizes)), []
    for number, (lines, size) in enumerate(zip(parts, sizes, strict=True)):
        screen += _first(lines, size)
        if number < gaps:
            screen.append(Text())
    for line in screen:
        line.no_wrap, line.overflow = True, "ellipsis"
    return Group(*screen)


def _line(text: str, style: str = "") -> Text:
    return Text(with_program_name(text).replace("\n", " "), style)


def _first(lines: list[Text], size: int) -> list[Text]:
    if len(lines) <= size:
        return lines
    more = f"  and {len(lines) - size + 1} more (see `fab status --all`)"
    return [*lines[: size - 1], _line(more, "dim")]


def _job(status: Status) -> list[Text]:
    lines = [tables.headline(status)]
    if status.get("planning"):
        lines.append(_line(f"planning a job: {status['planning']:,} files so far"))
    if job := status["job"]:
        lines += _first([_line(f"  {format_wait(s)}") for s in job["waits_for"]], SHOWN_REASONS)
        dead = [f"split {dot} failed: {why['error']}" for dot, why in job["dead"].items()]
        lines += _first([_line(f"  {text}", "red") for text in dead], 2)
        past = [
            "; ".join(repair_texts(job.get("repairs", ()))),
            events(job["stats"], job["losses"]),
        ]
        lines += [_line(f"  {text}") for text in past if text]
    return lines


def _replicas(status: Status) -> list[Text]:
    rows, styles = [["replica", "splits", "missing", "digest", "memory", ""]], ["bold"]
    for name, replica in status["replicas"].items():
        figures, problem = ["?"] * 4, replica["refuses"] or replica["error"]
        if replica["reachable"]:
            digest = short_digest(replica["digest"])
            memory = format_size((replica["redis"] or {}).get("memory", 0))
            figures = [tables.splits(replica), tables.missing(replica), digest, memory]
        kind = "error" if replica["reachable"] else "unreachable"
        rows.append([name, *figures, f"{kind}: {problem}" if problem else ""])
        styles.append("red" if problem else "yellow" if replica.get("missing") else "")
    lines = list(map(_line, columns(rows, "<>><><"), styles)) if status["replicas"] else []
    if servers := [f"{server['host']} {tables.role_label(server)}" for server in status["servers"]]:
        lines.append(_line(f"servers: {', '.join(servers)}"))
    return lines + tables.digest_note(status) + tables.raft_lines(status)


def _workers(status: Status) -> list[Text]:
    found = sorted(status.get("workers", ()), key=lambda worker: not worker["faults"])
    styles = ["bold", *("yellow" if worker["faults"] else "" for worker in found)]
    return list(map(_line, workers.lines(found), styles))


def _faults(status: Status) -> list[Text]:
    """Format one line per fault. A partition gets a single line that covers all its hosts."""
    rows: dict[str, tuple[str, list[str]]] = {}
    for fault in status["faults"]:
        left = "stale" if fault["stale"] else f"{fault['seconds_left']:.0f} s left"
        target, text = f"{fault['host']} {fault['target']}", fault["text"]
        if fault["target"] == fault.get("id"):
            target, text = fault["id"], f"{fault['host']}: {text}"
        rows.setdefault(fault.get("id", target), (f"{target} ({left})", []))[1].append(text)
    active = [_line(f"{what}: {'; '.join(texts)}", "yellow") for what, texts in rows.values()]
    return tables.vanished_lines(status) + active


def _problems(status: Status) -> list[Text]:
    matrix = status["reachability"].items()
    cuts = [f"{a} to {b}" for a, row in matrix for b, reached in row.items() if not reached]
    texts = [f"blocked or very slow links: {', '.join(cuts)}"] if cuts else []
    errors = {host: kept[-1]["error"] for host, kept in status["checkpoints"].items()}
    texts += [f"checkpoint failed on {host}: {error}" for host, error in errors.items() if error]
    texts += status["unreadable"].values()
    return tables.unreachable_warning(status) + [_line(text, "red") for text in texts]


def _processes(status: Status) -> list[Text]:
    """Summarize the processes on each host, or report on one line that all are running."""
    lines = []
    for name, host in status["hosts"].items():
        processes = host["processes"]
        running = [p for p in processes if p["state"] == "RUNNING"]
        texts = [f"{p['name']} {p['state']}" for p in processes if p not in running]
        texts += [
            f"{p['name']} restarted {format_times(p['restarts'])}"
            for p in processes
            if p["restarts"]
        ]
        texts += [
            f"{p} not ready: {format_not_ready(why)}"
            for p, why in host.get("not_ready", {}).items()
        ]
        if host["error"] or not (processes or host.get("idle")):
            reason = host["error"] or tables.NO_SUPERVISORD
            lines.append(_line(f"{name}: {reason}", "red"))
        elif not status["replicas"]:
            texts += [f"{p['name']} running (uptime {p['uptime']})" for p in running]
            lines.append(_line(f"{name} {host['address']}: {', '.join(texts) or 'no programs'}"))
        elif texts:
            lines.append(_line(f"{name}: {len(running)} running, {', '.join(texts)}"))
    return lines or [_line("All processes are running. See `fab status --all` for details.", "dim")]
