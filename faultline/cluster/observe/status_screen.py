"""Format the cluster's status as a summary that can fit on one screen.

The answer comes first: the job, faults, replicas and workers. Processes are only listed if they are
down or have restarted. If the output is too tall, the longest sections are truncated.
status_details.py has the tables that `--all` adds.
"""

from __future__ import annotations

import shutil
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from rich.console import Group, RenderableType
from rich.text import Text

from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.incidents import format_incidents
from faultline.cluster.jobs.progress.job_state import STREAM_END, format_wait
from faultline.cluster.observe.cluster_status import (
    HostStatus,
    ReplicaStatus,
    Status,
    format_damage,
    is_down,
    unreachable_replicas,
)
from faultline.cluster.observe.job_details import JobDetails
from faultline.cluster.wc_client import split_rows
from faultline.cluster.wc_client.repair_records import repair_texts
from faultline_common.reporting.formats import columns, format_list, format_not_ready, format_times
from faultline_common.reporting.output import folded, with_program_name
from faultline_common.wording import plural
from wc.protocol.host_state import FaultFacts, RaftFacts, ServerFacts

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
NO_SUPERVISORD = "supervisord is not running. Run `fab provision`."


class Link(NamedTuple):
    """A network connection from one host to another."""

    source: str
    destination: str


def render(status: Status, height: int = 24) -> RenderableType:
    """Fit the summary on a screen of ``height`` lines."""
    sections = _sections(status, is_short=True)
    room = height - PROMPT_LINES
    heights = _section_heights(sections, room)
    gap_count = len(sections) - 1
    has_room_for_gaps = sum(heights.values()) + gap_count <= room

    screen: list[Text] = []
    for name, lines in sections.items():
        if screen and has_room_for_gaps:
            screen.append(Text())
        screen += _truncate(lines, heights[name])

    for line in screen:
        line.no_wrap = True
        line.overflow = "ellipsis"
    return Group(*screen)


def _section_heights(sections: Mapping[str, list[Text]], room: int) -> dict[str, int]:
    """Decide how many lines each section gets, by shortening the tallest until all of them fit."""
    heights = {name: len(lines) for name, lines in sections.items()}
    while sum(heights.values()) > room:
        candidates = _sections_to_shorten(heights)
        if not candidates:
            break

        tallest = max(candidates, key=lambda name: heights[name])
        heights[tallest] -= 1
    return heights


def _sections_to_shorten(heights: Mapping[str, int]) -> list[str]:
    """Return the sections that may lose a line next.

    The replicas matter most, so they are spared for as long as any other section is long.
    """
    long_sections = [name for name in heights if heights[name] > SHORT_SECTION_LINES]
    if long_others := [name for name in long_sections if name != "replicas"]:
        return long_others
    return [name for name in heights if heights[name] > MIN_SECTION_LINES]


def summary(status: Status) -> list[Text]:
    """Return the lines of the summary, without truncating anything."""
    lines: list[Text] = []
    for section in _sections(status, is_short=False).values():
        if lines:
            lines.append(Text())
        lines += section
    return lines


def _sections(status: Status, *, is_short: bool) -> dict[str, list[Text]]:
    """Return the lines of each section that has anything to say."""
    sections = {
        "job": _job_section(status, is_short=is_short),
        "solution": _solution_section(status),
        "faults": _fault_section(status),
        "damage": _damage_section(status),
        "replicas": replica_table(status),
        "explanation": _explanation_section(status),
        "workers": _worker_table(status, is_short=is_short),
        "processes": _host_warnings(status) + _process_summary(status),
    }
    return {name: lines for name, lines in sections.items() if lines}


def screen_line(text: str, style: str = "") -> Text:
    """Return one line of the status."""
    return Text(with_program_name(text).replace("\n", " "), style)


def _paragraph(text: str, style: str = "") -> list[Text]:
    """Wrap text to the width of the terminal."""
    wrapped = folded(with_program_name(text), shutil.get_terminal_size().columns)
    return [screen_line(line, style) for line in wrapped.splitlines()]


def _truncate(lines: list[Text], height: int) -> list[Text]:
    """Shorten a list to ``height`` lines, the last of which says how many were left out."""
    if len(lines) <= height:
        return lines

    kept = lines[: height - 1]
    note = f"  and {len(lines) - len(kept)} more (see `fab status --all`)"
    return [*kept, screen_line(note, "dim")]


# The job.


def _job_section(status: Status, *, is_short: bool) -> list[Text]:
    """Show the job's state, what it is waiting for, and what has gone wrong so far."""
    lines = [_headline(status)]
    if status["planning"]:
        lines.append(screen_line(f"planning a job: {status['planning']:,} files so far"))

    job = status["job"]
    if not job:
        return lines

    steps = [screen_line(f"  {format_wait(step)}") for step in _unexplained_steps(status, job)]
    failures = [
        screen_line(f"  split {split} failed: {failure['error']}", "red")
        for split, failure in job["dead"].items()
    ]
    if is_short:
        steps = _truncate(steps, SHOWN_STEPS)
        failures = _truncate(failures, SHOWN_FAILURES)
    return lines + steps + failures + _incident_lines(job)


def _incident_lines(job: JobDetails) -> list[Text]:
    """Report any adopted splits, takeovers, duplicates and losses."""
    lines = []
    adoptions = [repair for repair in job["repairs"] if repair["action"] == "adopted"]
    if adoptions:
        lines.append(screen_line(f"  {'; '.join(repair_texts(adoptions))}"))
    if incidents := format_incidents(job["stats"], job["losses"]):
        unknown = f" (not counting {format_list(job['unreachable'])})" if job["unreachable"] else ""
        lines.append(screen_line(f"  {incidents}{unknown}"))
    return lines


def _unexplained_steps(status: Status, job: JobDetails) -> list[str]:
    """Return the job's pending steps, except for those that the rest of the screen explains."""
    steps = job["waits_for"]

    # A read repair is always the first step, and the explanation says which splits need it.
    if job["needs_repair"] and any(job["missing"].values()):
        steps = steps[1:]

    # The headline says when a stream with a time limit ends.
    if STREAM_END in steps and job["stream"] and job["stream"]["seconds"]:
        steps = [step for step in steps if step != STREAM_END]

    # The table shows what each replica has yet to receive, and the section on faults lists the
    # blocked links, which explain the wait for their destinations.
    explained = [f"{host} to receive " for host, missing in job["missing"].items() if missing]
    for link in blocked_links(status):
        explained += [f"replica {link.destination}: ", f"origin {link.destination}: "]
    return [step for step in steps if not step.startswith(tuple(explained))]


def _headline(status: Status) -> Text:
    """Return a one-line summary of either the job and its replicas or the user's programs."""
    if not status["replicas"]:
        return _readiness_headline(status["hosts"])

    job = status["job"]
    if job is None:
        return _headline_without_job(status)

    if job["total"] is None:
        splits = plural(job["applied"], status["unit"])
    else:
        splits = f"{job['applied']:,} of {plural(job['total'], status['unit'])}"

    headline = screen_line(f"{job['name']}: {job['headline']}, {splits} applied, ")
    return headline.append(_replica_health(status, job))


def _headline_without_job(status: Status) -> Text:
    unreachable = unreachable_replicas(status)
    if not unreachable:
        return screen_line("No jobs yet. Start one with `fab start-job`.")
    if len(unreachable) == len(status["replicas"]):
        return screen_line("No replica is reachable, so the job status is unknown.", "red")

    hosts = format_list(unreachable)
    return screen_line(f"No jobs on the reachable hosts. {hosts} did not respond.")


def _replica_health(status: Status, job: JobDetails) -> Text:
    """Say in a few colored words how the replicas compare, putting wrong counts first."""
    if any(replica["twice"] for replica in status["replicas"].values()):
        return Text("some counted twice", "red")
    if job["lost"] or job["miscounted"]:
        return Text("wrong counts", "red")

    is_keeping_up = status["in_step"]  # only true while the job is still counting
    have_same_counts = status["converged"]
    if not is_keeping_up and not have_same_counts:
        return Text(_why_not_converged(status), "yellow")
    if status["other_differing_jobs"]:
        return Text("but other jobs differ", "yellow")
    if not is_keeping_up:
        return Text("replicas converged", "green")
    return Text("replicas in sync" if have_same_counts else "replicas keeping up", "green")


def _why_not_converged(status: Status) -> str:
    if unreachable := unreachable_replicas(status):
        return f"{format_list(unreachable)} unreachable"
    if unreadable := [name for name, replica in status["replicas"].items() if replica["error"]]:
        return f"{format_list(unreadable)} unreadable"
    return "replicas differ"


def _readiness_headline(hosts: Mapping[str, HostStatus]) -> Text:
    """Summarize readiness for a cluster that only runs user programs."""
    not_ready = []
    for name, host in hosts.items():
        not_ready += [f"{name} {program}" for program in host["not_ready"]]
    not_ready += [f"all programs on {name}" for name, host in hosts.items() if is_down(host)]

    if not_ready:
        return screen_line(f"not ready: {', '.join(not_ready)}", "red")
    return screen_line("all programs are ready", "green")


def _solution_section(status: Status) -> list[Text]:
    """Show the exceptions and hangs in a solution's code."""
    return [line for problem in status["problems"] for line in _paragraph(problem, "red")]


# The faults.


def _fault_section(status: Status) -> list[Text]:
    """List the faults that ended early, the blocked links, and the active faults."""
    lines = [
        screen_line(f"{fault['host']}: {fault['id']} ended early: {fault['reason']}", "red")
        for fault in status["vanished"]
    ]
    if links := blocked_links(status):
        listed = ", ".join(f"{link.source} to {link.destination}" for link in links)
        lines.append(screen_line(f"blocked or very slow links: {listed}", "red"))

    # A partition has an entry for each of its hosts, but only gets one line.
    entries_by_fault = defaultdict(list)
    for entry in status["faults"]:
        entries_by_fault[entry["id"]].append(entry)
    return lines + [_fault_line(entries) for entries in entries_by_fault.values()]


def _fault_line(entries: Sequence[FaultFacts]) -> Text:
    """Describe an active fault, given its entry from each host that it is on."""
    fault = entries[0]
    if "heal_error" in fault:
        remaining = f"could not be healed, run `fab heal --only {fault['id']}`"
    elif fault["stale"]:
        remaining = "stale, run `fab provision`"
    else:
        remaining = f"{fault['seconds_left']:.0f} s left"

    # A fault that is not aimed at a particular process has its own ID as its target.
    if fault["target"] == fault["id"]:
        subject = fault["id"]
        effects = [f"{entry['host']}: {entry['text']}" for entry in entries]
    else:
        subject = f"{fault['host']} {fault['target']}"
        effects = [entry["text"] for entry in entries]

    return screen_line(f"{subject} ({remaining}): {'; '.join(effects)}", "yellow")


def _damage_section(status: Status) -> list[Text]:
    """Report damaged files, starting with those that need the user to run a command."""
    lines = []
    for damage in sorted(status["damage"], key=lambda damage: not damage["command"]):
        lines += _paragraph(format_damage(damage), "red" if damage["command"] else "yellow")
    return lines


def blocked_links(status: Status) -> list[Link]:
    """Return the links on which a connection failed."""
    return [
        Link(source, destination)
        for source, reached in status["reachability"].items()
        for destination, is_reached in reached.items()
        if not is_reached
    ]


# The replicas.


def replica_table(status: Status) -> list[Text]:
    """Format a table with each replica's figures and its row of splits."""
    if not status["replicas"]:
        return []

    lines = _aligned_replica_lines(status)
    if job := status["job"]:
        rows = job["rows"]
        legend = split_rows.legend(rows["replicas"].values(), rows["per_box"], status["unit"])
        if legend:
            lines.append(screen_line(legend, "dim"))
    return lines + _server_lines(status)


def _aligned_replica_lines(status: Status) -> list[Text]:
    """Return the heading of the replica table, and a line for each replica."""
    job = status["job"]
    count_headings = [f"{status['unit']}s", "missing"]
    if status["solution"]:
        count_headings.append("twice")
    origin_names = split_rows.heading(job["rows"]) if job else ""

    table = [["replica", *count_headings, "digest", origin_names]]
    styles = ["bold"]
    for name, replica in status["replicas"].items():
        table.append(_replica_cells(status, name))
        styles.append(_replica_style(replica))

    alignment = "<" + ">" * len(count_headings) + "<<"
    lines = columns(table, alignment)
    return [screen_line(line, style) for line, style in zip(lines, styles, strict=True)]


def _replica_cells(status: Status, name: str) -> list[str]:
    """Return the cells of one replica's line in the table."""
    replica = status["replicas"][name]
    job = status["job"]
    row = job["rows"]["replicas"].get(name) if job else None
    is_unreadable = replica["error"] and not replica["digest"]

    if row is not None:
        splits = f"{replica['splits']:,}"
        missing = f"{replica['missing']:,}"
        digest = replica["short_digest"]
    elif not replica["reachable"] or is_unreadable:
        splits = missing = digest = "?"
    else:  # The replica responded, but did not say which splits it has.
        splits = f"{replica['applied']:,}"
        missing = "-"
        digest = replica["short_digest"]

    counts = [splits, missing]
    if status["solution"]:
        counts.append("-" if replica["twice"] is None else f"{replica['twice']:,}")
    return [name, *counts, digest, _boxes_and_error(replica, row)]


def _boxes_and_error(replica: ReplicaStatus, row: split_rows.Row | None) -> str:
    parts = []
    if row is not None:
        parts.append(split_rows.draw_row(row))
    if problem := replica["refuses"] or replica["error"]:
        label = "error" if replica["reachable"] else "unreachable"
        parts.append(f"{label}: {problem}")
    return "  ".join(parts)


def _replica_style(replica: ReplicaStatus) -> str:
    if replica["refuses"] or replica["error"] or replica["twice"]:
        return "red"
    return "yellow" if replica["missing"] else ""


def _server_lines(status: Status) -> list[Text]:
    """Describe the servers behind a replica that uses Sentinel or Raft."""
    lines = []
    if servers := status["servers"]:
        roles = ", ".join(f"{server['host']} {role_label(server)}" for server in servers)
        lines.append(screen_line(f"servers: {roles}"))

    for replica in status["replicas"].values():
        redis = replica["redis"]
        if redis and (raft := redis.get("raft")):
            lines.append(_raft_line(raft))
    return lines


def role_label(server: ServerFacts) -> str:
    """Return a Redis server's role for display."""
    return "unreachable" if server["role"] == "away" else server["role"]


def _raft_line(raft: RaftFacts) -> Text:
    """Name a Raft cluster's leader, and any nodes that it cannot reach."""
    nodes = raft["nodes"]
    unavailable = [
        f"{name} ({state})" for name, state in nodes.items() if state not in ("leads", "connected")
    ]

    line = screen_line(f"raft: leader {raft['leader']}, term {raft['term']}, ")
    if not unavailable:
        return line.append(f"all {len(nodes)} nodes connected")

    warning = f"{len(unavailable)} of {len(nodes)} nodes unavailable: {', '.join(unavailable)}"
    return line.append(warning, "red")


def _explanation_section(status: Status) -> list[Text]:
    """Explain how the replicas compare, and what the latest repair copied."""
    if not status["job"]:
        return []
    return _paragraph(f"{status['explanation']} {status['latest_repair']}")


# The workers and other processes.


def _worker_table(status: Status, *, is_short: bool) -> list[Text]:
    """Format the workers' statistics. Workers with a fault come first, and are highlighted."""
    faulty = [worker for worker in status["workers"] if worker["faults"]]
    healthy = [worker for worker in status["workers"] if not worker["faults"]]

    # The short form has one line per worker, so it cuts off long faults instead of wrapping them.
    stream_to_fit = None if is_short else sys.stdout
    table = worker_statistics.lines(faulty + healthy, out=stream_to_fit)
    if not table:
        return []

    caption, heading, *rows = table
    faulty_prefixes = tuple(f"{worker['host']} {worker['name']} " for worker in faulty)
    lines = [screen_line(straggler, "bold yellow") for straggler in status["stragglers"]]
    lines += [screen_line(caption, "bold"), screen_line(heading, "bold")]
    for row in rows:
        is_faulty_worker = row.startswith(faulty_prefixes)
        is_rest_of_wrapped_fault = row.startswith(" ")
        style = "yellow" if is_faulty_worker or is_rest_of_wrapped_fault else ""
        lines.append(screen_line(row, style))
    return lines


def _host_warnings(status: Status) -> list[Text]:
    """Warn of silent hosts, failed checkpoints, unreadable jobs and slow word counters."""
    hosts = status["hosts"]
    errors = []
    if silent := format_list(name for name, host in hosts.items() if host["error"]):
        errors.append(f"No response from {silent}. Some faults and blocked links may not be shown.")

    for name, checkpoints in status["checkpoints"].items():
        if error := checkpoints[-1]["error"]:
            errors.append(f"checkpoint failed on {name}: {error}")

    errors += status["unreadable"].values()
    return [screen_line(error, "red") for error in errors] + _slow_counter_warning(hosts)


def _slow_counter_warning(hosts: Mapping[str, HostStatus]) -> list[Text]:
    names = format_list(name for name, host in hosts.items() if host.get("kernel") == "python")
    if not names:
        return []
    return [
        screen_line(f"The workers on {names} are using the slower pure-Python word counter."),
        screen_line("Run `fab doctor` to see why."),
    ]


def _process_summary(status: Status) -> list[Text]:
    """List the hosts whose processes need attention, or say on one line that all are running.

    A cluster without replicas only runs the user's programs, so all of its hosts are listed.
    """
    lines = []
    for name, host in status["hosts"].items():
        if is_down(host):
            lines.append(screen_line(f"{name}: {host['error'] or NO_SUPERVISORD}", "red"))
        elif not status["replicas"]:
            lines.append(_program_list(name, host))
        elif problems := _process_problems(host):
            running_count = sum(process["state"] == "RUNNING" for process in host["processes"])
            notes = ", ".join(problems + _restart_notes(host))
            lines.append(screen_line(f"{name}: {running_count} running, {notes}"))

    if not lines:
        return [_all_running_line(status["hosts"])]
    return lines


def _program_list(name: str, host: HostStatus) -> Text:
    """List all of a host's programs on one line, starting with those that have problems."""
    running = [
        f"{process['name']} running (uptime {process['uptime']})"
        for process in host["processes"]
        if process["state"] == "RUNNING"
    ]
    notes = _process_problems(host) + _restart_notes(host) + running
    return screen_line(f"{name} {host['address']}: {', '.join(notes) or 'no programs'}")


def _process_problems(host: HostStatus) -> list[str]:
    """Describe each of a host's processes that is not running or not ready."""
    problems = []
    for process in host["processes"]:
        if process["state"] != "RUNNING":
            problems.append(f"{process['name']} {process['state']}")

    for program, reason in host["not_ready"].items():
        problems.append(f"{program} not ready: {format_not_ready(reason)}")
    return problems


def _restart_notes(host: HostStatus) -> list[str]:
    return [
        f"{process['name']} restarted {format_times(process['restarts'])}"
        for process in host["processes"]
        if process["restarts"]
    ]


def _all_running_line(hosts: Mapping[str, HostStatus]) -> Text:
    """Say that all processes are running, and mention any that have restarted."""
    process_count = sum(len(host["processes"]) for host in hosts.values())
    restarts = [f"{name} {note}" for name, host in hosts.items() for note in _restart_notes(host)]

    text = f"All {process_count} processes are running"
    if len(restarts) == 1:
        text += f"; {restarts[0]}"
    elif restarts:
        text += f"; {len(restarts)} have restarted"
    return screen_line(f"{text} (see `fab status --all`).", "dim")
