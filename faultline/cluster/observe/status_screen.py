"""Lay out the cluster's status as a summary that can fit on one screen.

The answer comes first: the job, faults, replicas and workers. Processes are only listed if they are
not running or have restarted. If the output is too tall, the longest sections are truncated.
status_details.py has the tables that `--all` adds.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.incidents import format_incidents
from faultline.cluster.jobs.progress.job_state import STREAM_END, format_wait
from faultline.cluster.observe import health
from faultline.cluster.observe.cluster_status import HostStatus, Status
from faultline.cluster.observe.health import Finding, condition
from faultline.cluster.observe.job_details import JobDetails
from faultline.cluster.wc_client import split_rows
from faultline.cluster.wc_client.repair_records import repair_texts
from faultline_common.reporting.formats import columns, format_list, format_not_ready, format_times
from faultline_common.reporting.output import folded, with_program_name
from wc.protocol.host_state import RaftFacts, ServerFacts

#: The maximum number of pending steps to show on one screen.
SHOWN_STEPS = 3
#: The maximum number of failed splits to show on one screen.
SHOWN_FAILURES = 2
#: The number of lines reserved for the command and the next prompt.
PROMPT_LINES = 2
#: The fewest lines that a section is shortened to: its first line, and a note that there are more.
MIN_SECTION_LINES = 2
#: The other sections are shortened to this many lines before the replicas lose any.
SHORT_SECTION_LINES = 3
COLORS = {"good": "green", "warning": "yellow", "bad": "red"}


class Line(NamedTuple):
    """A line of the status, and its style in rich's notation."""

    text: str = ""
    style: str = ""


def one_screen(status: Status, height: int = 24) -> list[Line]:
    """Fit the summary on a screen of ``height`` lines."""
    sections = _sections(status, is_short=True, has_details=False)
    room = height - PROMPT_LINES
    heights = _section_heights(sections, room)
    shortened = [_truncate(lines, heights[name]) for name, lines in sections.items()]

    with_gaps = separated(shortened)
    return with_gaps if len(with_gaps) <= room else [line for line in with_gaps if line.text]


def summary(status: Status, *, has_details: bool = False) -> list[Line]:
    """Return the whole summary. ``has_details`` means that the tables of `--all` follow it."""
    return separated(_sections(status, is_short=False, has_details=has_details).values())


def separated(sections: Iterable[list[Line]]) -> list[Line]:
    """Join sections with a blank line between them."""
    return [line for section in sections if section for line in (Line(), *section)][1:]


def _section_heights(sections: Mapping[str, list[Line]], room: int) -> dict[str, int]:
    """Decide how many lines each section gets, by shortening the tallest until all of them fit."""
    heights = {name: len(lines) for name, lines in sections.items()}
    while sum(heights.values()) > room:
        # The replicas matter most, so they are spared for as long as any other section is long.
        candidates = [name for name in heights if heights[name] > MIN_SECTION_LINES]
        others = [name for name in candidates if name != "replicas"]
        long_others = [name for name in others if heights[name] > SHORT_SECTION_LINES]
        if not candidates:
            break

        tallest = max(long_others or candidates, key=lambda name: heights[name])
        heights[tallest] -= 1
    return heights


def _truncate(lines: list[Line], height: int) -> list[Line]:
    """Shorten a list to ``height`` lines, the last of which says how many were left out."""
    if len(lines) <= height:
        return lines

    kept = lines[: height - 1]
    return [*kept, Line(f"  and {len(lines) - len(kept)} more (see `fab status --all`)", "dim")]


def _sections(status: Status, *, is_short: bool, has_details: bool) -> dict[str, list[Line]]:
    """Return the lines of each section that has anything to say."""
    explanation = f"{status['explanation']} {status['latest_repair']}" if status["job"] else ""
    sections = {
        "job": _job_section(status, is_short=is_short),
        "solution": [line for problem in status["problems"] for line in _wrap(problem, "red")],
        "faults": _fault_section(status),
        "damage": [
            line for item in health.damage(status) for line in _wrap(item.text, COLORS[item.level])
        ],
        "replicas": replica_table(status),
        "explanation": _wrap(explanation),
        "workers": _worker_table(status, is_short=is_short),
        "processes": _host_warnings(status) + _process_summary(status, has_details=has_details),
    }
    return {name: lines for name, lines in sections.items() if lines}


def _colored(findings: Iterable[Finding], indent: str = "") -> list[Line]:
    return [Line(indent + finding.text, COLORS[finding.level]) for finding in findings]


def _wrap(text: str, style: str = "") -> list[Line]:
    """Wrap text to the width of the terminal."""
    wrapped = folded(with_program_name(text), shutil.get_terminal_size().columns)
    return [Line(line, style) for line in wrapped.splitlines()]


# The job.


def _job_section(status: Status, *, is_short: bool) -> list[Line]:
    """Show the job's state, what it is waiting for, and what has gone wrong so far."""
    lines = [Line(health.headline(status), COLORS[health.health(status).level])]
    lines += _colored(health.idle_roles(status), "  ")
    if status["planning"]:
        lines.append(Line(f"planning a job: {status['planning']:,} files so far"))

    job = status["job"]
    if not job:
        return lines

    steps = [Line(f"  {format_wait(step)}") for step in _unexplained_steps(status, job)]
    failures = _colored(health.failed_splits(status), "  ") if job["dead"] else []
    lines += _truncate(steps, SHOWN_STEPS) if is_short else steps
    lines += _truncate(failures, SHOWN_FAILURES) if is_short else failures

    if adoptions := [repair for repair in job["repairs"] if repair["action"] == "adopted"]:
        lines.append(Line(f"  {'; '.join(repair_texts(adoptions))}"))
    if incidents := format_incidents(job["stats"], job["losses"]):
        lines.append(Line(f"  {incidents}"))
    return lines + [Line(f"  {sentence}") for sentence in health.missing_figures(status)]


def _unexplained_steps(status: Status, job: JobDetails) -> list[str]:
    """Return the job's pending steps, except for those that the rest of the screen explains."""
    steps = job["waits_for"]

    # A read repair is always the first step, and the explanation says which splits need it.
    if job["needs_repair"] and any(job["missing"].values()):
        steps = steps[1:]

    # The headline says when a stream with a time limit ends.
    if job["stream"] and job["stream"]["seconds"]:
        steps = [step for step in steps if step != STREAM_END]

    # The table shows what each replica has yet to receive, and the section on faults lists the
    # blocked links, which explain the wait for their destinations.
    explained = [f"{host} to receive " for host, missing in job["missing"].items() if missing]
    for _, destination in health.blocked_links(status):
        explained += [f"replica {destination}: ", f"origin {destination}: "]
    return [step for step in steps if not step.startswith(tuple(explained))]


def _fault_section(status: Status) -> list[Line]:
    lines = _colored(health.fault_lines(status))
    if links := health.blocked_links(status):
        listed = ", ".join(f"{source} to {destination}" for source, destination in links)
        lines.insert(0, Line(f"blocked or very slow links: {listed}", "red"))
    return lines


# The replicas.


def replica_table(status: Status) -> list[Line]:
    """Format a table with each replica's figures and its row of splits."""
    if not status["replicas"]:
        return []

    job = status["job"]
    count_headings = [f"{status['unit']}s", "missing"]
    if status["solution"]:
        count_headings.append("twice")
    table = [["replica", *count_headings, "digest", split_rows.heading(job["rows"]) if job else ""]]
    styles = ["bold"]
    for name, replica in status["replicas"].items():
        table.append(_replica_cells(status, name))
        if replica["refuses"] or replica["error"] or replica["twice"]:
            styles.append("red")
        else:
            styles.append("yellow" if replica["missing"] else "")

    alignment = "<" + ">" * len(count_headings) + "<<"
    lines = [Line(*line) for line in zip(columns(table, alignment), styles, strict=True)]
    if job:
        rows = job["rows"]
        if legend := split_rows.legend(rows["replicas"].values(), rows["per_box"], status["unit"]):
            lines.append(Line(legend, "dim"))

    if servers := status["servers"]:
        roles = ", ".join(f"{server['host']} {role_label(server)}" for server in servers)
        lines.append(Line(f"servers: {roles}"))
    for replica in status["replicas"].values():
        if replica["redis"] and (raft := replica["redis"]["raft"]):
            lines.append(_raft_line(raft))
    return lines


def _replica_cells(status: Status, name: str) -> list[str]:
    """Return the cells of one replica's line in the table."""
    replica = status["replicas"][name]
    job = status["job"]
    row = job["rows"]["replicas"].get(name) if job else None

    digest = replica["short_digest"]
    notes = []
    if row is not None:
        counts = [f"{replica['splits']:,}", f"{replica['missing']:,}"]
        notes.append(split_rows.draw_row(row))
    elif not replica["reachable"] or (replica["error"] and not replica["digest"]):
        counts = ["?", "?"]
        digest = "?"
    else:  # The replica responded, but did not say which splits it has.
        counts = [f"{replica['applied']:,}", "-"]

    if status["solution"]:
        counts.append("-" if replica["twice"] is None else f"{replica['twice']:,}")
    if problem := replica["refuses"] or replica["error"]:
        notes.append(f"{'error' if replica['reachable'] else 'unreachable'}: {problem}")
    return [name, *counts, digest, "  ".join(notes)]


def role_label(server: ServerFacts) -> str:
    """Return a Redis server's role for display."""
    return "unreachable" if server["role"] == "away" else server["role"]


def _raft_line(raft: RaftFacts) -> Line:
    """Name a Raft cluster's leader, and any nodes that it cannot reach."""
    nodes = raft["nodes"]
    unavailable = [
        f"{name} ({state})" for name, state in nodes.items() if state not in ("leads", "connected")
    ]
    leader = f"raft: leader {raft['leader']}, term {raft['term']}"
    if not unavailable:
        return Line(f"{leader}, all {len(nodes)} nodes connected")

    warning = f"{len(unavailable)} of {len(nodes)} nodes unavailable: {', '.join(unavailable)}"
    return Line(f"{leader}, {warning}", "red")


# The workers and other processes.


def _worker_table(status: Status, *, is_short: bool) -> list[Line]:
    """Format the workers' statistics. Stragglers and workers with a fault come first, in yellow."""
    stragglers = worker_statistics.slowest(status["workers"])
    notable = [worker for worker in status["workers"] if worker["faults"] or worker in stragglers]
    others = [worker for worker in status["workers"] if worker not in notable]

    # The short form has one line per worker, so it cuts off long faults instead of wrapping them.
    table = worker_statistics.lines(notable + others, out=None if is_short else sys.stdout)
    if not table:
        return []

    caption, heading, *rows = table
    first_other_row = len(rows) - len(others)
    return [
        *(Line(sentence, "bold yellow") for sentence in status["stragglers"]),
        Line(caption, "bold"),
        Line(heading, "bold"),
        *(Line(row, "yellow") for row in rows[:first_other_row]),
        *map(Line, rows[first_other_row:]),
    ]


def _host_warnings(status: Status) -> list[Line]:
    """Warn of silent hosts, failed checkpoints, unreadable jobs and slow word counters."""
    hosts = status["hosts"]
    lines = []
    if silent := format_list(name for name, host in hosts.items() if host["error"]):
        text = f"No response from {silent}. Some faults and blocked links may not be shown."
        lines.append(Line(text, "red"))
    lines += _colored(health.host_warnings(status))

    if slow := format_list(name for name, host in hosts.items() if host.get("kernel") == "python"):
        lines.append(Line(f"The workers on {slow} are using the slower pure-Python word counter."))
        lines.append(Line("Run `fab doctor` to see why."))
    return lines


def _process_summary(status: Status, *, has_details: bool) -> list[Line]:
    """List the hosts whose processes need attention, or say on one line that all are running.

    A cluster without replicas only runs the user's programs, so all of its hosts are listed.
    """
    hosts = status["hosts"]
    lines = []
    for name, host in hosts.items():
        problems = _process_problems(host)
        running = [process for process in host["processes"] if condition(process) == "running"]
        notes = problems + _restart_notes(host)
        if reason := health.why_down(host):
            lines.append(Line(f"{name}: {reason}", "red"))
        elif not status["replicas"]:
            notes += [
                f"{process['name']} running (uptime {process['uptime']})" for process in running
            ]
            lines.append(Line(f"{name} {host['address']}: {', '.join(notes) or 'no programs'}"))
        elif problems:
            lines.append(Line(f"{name}: {len(running)} running, {', '.join(notes)}"))
    if lines:
        return lines

    text = f"All {sum(len(host['processes']) for host in hosts.values())} processes are running"
    restarts = [f"{name} {note}" for name, host in hosts.items() for note in _restart_notes(host)]
    if restarts:
        text += f"; {restarts[0]}" if len(restarts) == 1 else f"; {len(restarts)} have restarted"
    return [Line(f"{text}." if has_details else f"{text} (see `fab status --all`).", "dim")]


def _process_problems(host: HostStatus) -> list[str]:
    """Describe each of a host's processes that is not running or not ready."""
    problems = [
        f"{process['name']} {condition(process).upper()}"
        for process in host["processes"]
        if condition(process) != "running"
    ]
    for program, reason in host["not_ready"].items():
        problems.append(f"{program} not ready: {format_not_ready(reason)}")
    return problems


def _restart_notes(host: HostStatus) -> list[str]:
    return [
        f"{process['name']} restarted {format_times(process['restarts'])}"
        for process in host["processes"]
        if process["restarts"]
    ]
