"""Format the cluster's status: a summary that can fit on one screen, and the details for `--all`.

The answer comes first: the job, faults, replicas and workers. Processes are only listed if they are
down or have restarted. If the output is too tall, the longest sections are truncated.
"""

from __future__ import annotations

import shutil
import sys
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from faultline.cluster.jobs.progress import worker_statistics
from faultline.cluster.jobs.progress.job_state import (
    STREAM_END,
    events,
    format_wait,
    is_wait_for_replica,
)
from faultline.cluster.observe.cluster_status import (
    HostStatus,
    JobStatus,
    ReplicaStatus,
    Status,
    is_down,
)
from faultline.cluster.observe.drift_explanation import explain
from faultline.cluster.wc_client import split_rows
from faultline.cluster.wc_client.replica_drift import latest_repair_text, repair_texts
from faultline_common.reporting.formats import (
    columns,
    format_age,
    format_checkpoint,
    format_list,
    format_not_ready,
    format_size,
    format_times,
)
from faultline_common.reporting.output import folded, with_program_name
from faultline_common.wording import plural

#: The maximum number of pending steps and of failed splits to show on one screen.
SHOWN_REASONS, SHOWN_FAILURES = 3, 2
#: The number of lines reserved for the command and the next prompt.
PROMPT_LINES = 2
#: Errors older than this only appear in the JSON output.
ERROR_SECONDS = 60.0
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


def details(status: Status) -> list[Text]:
    """Return the lines that `--all` adds, with a blank line before each section."""
    sections = (_origins, _reachability, _redis, _servers, _upkeep, _process_table)
    return [text for section in sections if (lines := section(status)) for text in (Text(), *lines)]


def _line(text: str, style: str = "") -> Text:
    """Return one line of the status."""
    return Text(with_program_name(text).replace("\n", " "), style)


# The summary.


def _sections(status: Status, *, is_short: bool) -> dict[str, list[Text]]:
    sections = {
        "job": _job(status, is_short),
        "solution": [_line(part, "red") for text in status["problems"] for part in _wrapped(text)],
        "faults": _faults(status),
        "replicas": replica_table(status),
        "explanation": _explanation(status),
        "workers": _workers(status, is_short),
        "processes": _problems(status) + _processes(status),
    }
    return {name: lines for name, lines in sections.items() if lines}


def _first(lines: list[Text], size: int) -> list[Text]:
    if len(lines) <= size:
        return lines
    more = f"  and {len(lines) - size + 1} more (see `fab status --all`)"
    return [*lines[: size - 1], _line(more, "dim")]


def _job(status: Status, is_short: bool) -> list[Text]:
    lines = [_headline(status)]
    if status["planning"]:
        lines.append(_line(f"planning a job: {status['planning']:,} files so far"))
    if job := status["job"]:
        steps = [_line(f"  {format_wait(step)}") for step in _unexplained_steps(status, job)]
        dead = [
            _line(f"  split {s} failed: {why['error']}", "red") for s, why in job["dead"].items()
        ]
        lines += _first(steps, SHOWN_REASONS) if is_short else steps
        lines += _first(dead, SHOWN_FAILURES) if is_short else dead
        adoptions = repair_texts([row for row in job["repairs"] if row["action"] == "adopted"])
        past = ("; ".join(adoptions), events(job["stats"], job["losses"]))
        lines += [_line(f"  {text}") for text in past if text]
    return lines


def _unexplained_steps(status: Status, job: JobStatus) -> list[str]:
    """Return the job's pending steps, except for those that the rest of the screen explains."""
    steps = job["waits_for"]
    if job["needs_repair"] and any(job["missing"].values()):
        steps = steps[1:]  # the explanation says which splits need a read repair
    if STREAM_END in steps and job["stream"] and job["stream"]["seconds"]:
        steps = [step for step in steps if step != STREAM_END]  # the headline says when it ends
    for _, destination in _blocked_links(status):
        steps = [step for step in steps if not is_wait_for_replica(step, destination)]
    return steps


def _blocked_links(status: Status) -> list[tuple[str, str]]:
    """Return the source and destination of each connection that failed."""
    return [
        (source, destination)
        for source, row in status["reachability"].items()
        for destination, is_reached in row.items()
        if not is_reached
    ]


def _headline(status: Status) -> Text:
    """Return a one-line summary of either the job and its replicas or the user's programs."""
    if not status["replicas"]:
        return _readiness(status["hosts"])
    job = status["job"]
    silent = [name for name, replica in status["replicas"].items() if not replica["reachable"]]
    if job is None and len(silent) == len(status["replicas"]):
        return _line("No replica is reachable, so the job status is unknown.", style="red")
    if job is None:
        unsure = f"No jobs on the reachable hosts. {format_list(silent)} did not respond."
        return _line(unsure if silent else "No jobs yet. Start one with `fab start-job`.")
    splits = plural(job["applied"], status["unit"])
    if job["total"] is not None:
        splits = f"{job['applied']:,} of {plural(job['total'], status['unit'])}"
    text = _line(f"{job['name']}: {job['headline']}, {splits} applied, ")
    has_twice = any(replica["twice"] for replica in status["replicas"].values())
    if has_twice or job["lost"] or job["miscounted"]:
        return text.append("some counted twice" if has_twice else "wrong counts", style="red")
    if status["converged"] or status["in_step"]:
        running = "in sync" if status["converged"] else "keeping up"
        word = running if status["in_step"] else "converged"
        return text.append(f"replicas {word}", style="green")
    differ = f"{format_list(silent)} unreachable" if silent else "replicas differ"
    unread = [name for name, replica in status["replicas"].items() if replica["error"]]
    if unread and not silent:
        differ = f"{format_list(unread)} unreadable"
    return text.append(differ, style="yellow")


def _readiness(hosts: dict[str, HostStatus]) -> Text:
    """Summarize readiness for a cluster that only runs user programs."""
    silent = [name for name, host in hosts.items() if is_down(host)]
    not_ready = [
        f"{name} {program}" for name, host in hosts.items() for program in host["not_ready"]
    ]
    if problems := [*not_ready, *(f"all programs on {name}" for name in silent)]:
        return _line(f"not ready: {', '.join(problems)}", style="red")
    return _line("all programs are ready", style="green")


def replica_table(status: Status) -> list[Text]:
    """Format a table with each replica's figures and its row of splits."""
    if not status["replicas"]:
        return []
    rows = status["job"]["rows"] if status["job"] else None
    drawn = rows["replicas"] if rows else {}
    twice = ["twice"] if status["solution"] else []
    figures = [f"{status['unit']}s", "missing", *twice, "digest"]
    table = [["replica", *figures, split_rows.heading(rows) if rows else ""]]
    styles = ["bold"]
    for name, replica in status["replicas"].items():
        row, problem = drawn.get(name), replica["refuses"] or replica["error"]
        texts = [] if row is None else [split_rows.text(row)]
        if problem:
            texts.append(f"{'error' if replica['reachable'] else 'unreachable'}: {problem}")
        *counts, digest = _figures(replica, row)
        counts += ["-" if replica["twice"] is None else f"{replica['twice']:,}"] if twice else []
        table.append([name, *counts, digest, "  ".join(texts)])
        styles.append(
            "red" if problem or replica["twice"] else "yellow" if replica["missing"] else ""
        )
    lines = list(map(_line, columns(table, f"<{'>' * (len(figures) - 1)}<<"), styles))
    if rows and (key := split_rows.key(drawn.values(), rows["per_box"], status["unit"])):
        lines.append(_line(key, "dim"))
    if servers := [f"{server['host']} {_role_label(server)}" for server in status["servers"]]:
        lines.append(_line(f"servers: {', '.join(servers)}"))
    redis = (replica["redis"] or {} for replica in status["replicas"].values())
    return lines + [_raft_line(server["raft"]) for server in redis if server.get("raft")]


def _role_label(server: dict[str, Any]) -> str:
    """Return a Redis server's role for display."""
    return "unreachable" if server["role"] == "away" else str(server["role"])


def _figures(replica: ReplicaStatus, row: split_rows.Row | None) -> list[str]:
    """Format a replica's splits, missing splits and digest."""
    digest = replica["short_digest"]
    if row is not None:
        return [f"{split_rows.present(row):,}", f"{replica['missing']:,}", digest]
    if not replica["reachable"] or (replica["error"] and not replica["digest"]):
        return ["?"] * 3
    return [f"{replica['applied']:,}", "-", digest]


def _raft_line(raft: dict[str, Any]) -> Text:
    away = {n: s for n, s in raft["nodes"].items() if s not in ("leads", "connected")}
    text = _line(f"raft: leader {raft['leader']}, term {raft['term']}, ")
    if not away:
        return text.append(f"all {len(raft['nodes'])} nodes connected")
    listed = ", ".join(f"{name} ({state})" for name, state in away.items())
    return text.append(f"{len(away)} of {len(raft['nodes'])} nodes unavailable: {listed}", "red")


def _explanation(status: Status) -> list[Text]:
    if not (job := status["job"]):
        return []
    return [*map(_line, _wrapped(f"{explain(status)} {latest_repair_text(job['copies'])}"))]


def _wrapped(text: str) -> list[str]:
    return folded(with_program_name(text), shutil.get_terminal_size().columns).splitlines()


def _workers(status: Status, is_short: bool) -> list[Text]:
    found = sorted(status["workers"], key=lambda worker: not worker["faults"])
    texts = worker_statistics.lines(found, None if is_short else sys.stdout)
    slowed = tuple(f"{one['host']} {one['name']} " for one in found if one["faults"])
    return [
        _line(text, "yellow" if text.startswith((*slowed, " ")) else "" if number else "bold")
        for number, text in enumerate(texts)
    ]


def _faults(status: Status) -> list[Text]:
    """Format one line per fault. A partition gets a single line that covers all its hosts."""
    rows: dict[str, tuple[str, list[str]]] = {}
    for fault in status["faults"]:
        left = f"{fault['seconds_left']:.0f} s left"
        if fault["stale"]:
            left = "stale, run `fab provision`"
        target, text = f"{fault['host']} {fault['target']}", fault["text"]
        if fault["target"] == fault["id"]:
            target, text = fault["id"], f"{fault['host']}: {text}"
        rows.setdefault(fault["id"], (f"{target} ({left})", []))[1].append(text)
    active = [_line(f"{what}: {'; '.join(texts)}", "yellow") for what, texts in rows.values()]
    ended = [
        _line(f"{one['host']}: {one['id']} ended early: {one['reason']}", "red")
        for one in status["vanished"]
    ]
    cuts = [f"{source} to {destination}" for source, destination in _blocked_links(status)]
    links = [_line(f"blocked or very slow links: {', '.join(cuts)}", "red")] if cuts else []
    return ended + links + active


def _problems(status: Status) -> list[Text]:
    hosts, texts = status["hosts"].items(), []
    if silent := format_list(name for name, host in hosts if host["error"]):
        texts.append(f"No response from {silent}. Some faults and blocked links may not be shown.")
    errors = {host: kept[-1]["error"] for host, kept in status["checkpoints"].items()}
    texts += [f"checkpoint failed on {host}: {error}" for host, error in errors.items() if error]
    texts += status["unreadable"].values()
    lines = [_line(text, "red") for text in texts]
    if slow := format_list(name for name, host in hosts if host.get("kernel") == "python"):
        text = f"The workers on {slow} are using the slower pure-Python word counter."
        lines += [_line(text), _line("Run `fab doctor` to see why.")]
    return lines


def _processes(status: Status) -> list[Text]:
    """List the hosts whose processes need attention, or say on one line that all are running."""
    lines, restarts = [], list[str]()
    for name, host in status["hosts"].items():
        processes = host["processes"]
        running = [p for p in processes if p["state"] == "RUNNING"]
        texts = [f"{p['name']} {p['state']}" for p in processes if p not in running]
        texts += [f"{p} not ready: {format_not_ready(why)}" for p, why in host["not_ready"].items()]
        restarted = [
            f"{p['name']} restarted {format_times(p['restarts'])}"
            for p in processes
            if p["restarts"]
        ]
        restarts += (f"{name} {text}" for text in restarted)
        if is_down(host):
            lines.append(_line(f"{name}: {host['error'] or NO_SUPERVISORD}", "red"))
        elif not status["replicas"]:
            texts += restarted + [f"{p['name']} running (uptime {p['uptime']})" for p in running]
            lines.append(_line(f"{name} {host['address']}: {', '.join(texts) or 'no programs'}"))
        elif texts:
            lines.append(_line(f"{name}: {len(running)} running, {', '.join(texts + restarted)}"))
    total = sum(len(host["processes"]) for host in status["hosts"].values())
    if len(restarts) > 1:
        restarts = [f"{len(restarts)} have restarted"]
    healthy = "; ".join([f"All {total} processes are running", *restarts])
    return lines or [_line(f"{healthy} (see `fab status --all`).", "dim")]


# The details.


def _table(heading: list[str], rows: list[list[str]], sides: str) -> list[Text]:
    first, *rest = columns([heading, *rows], sides)
    return [_line(first, "bold"), *map(_line, rest)] if rows else []


def _origins(status: Status) -> list[Text]:
    if not (job := status["job"]):
        return []
    rows = []
    for name, origin in job["origins"].items():
        total = "enqueueing" if origin["total"] is None else f"{origin['total']:,}"
        rows.append([name, total, f"{origin['applied']:,}", f"{origin['dead']:,}"])
    table = _table(["queued by", f"{status['unit']}s", "applied", "failed"], rows, "<>>>")
    return table + [_line(text) for text in repair_texts(job["repairs"])]


def _reachability(status: Status) -> list[Text]:
    matrix = status["reachability"]
    if all(reached for row in matrix.values() for reached in row.values()):
        return []
    names = list(dict.fromkeys(name for row in matrix.values() for name in row))
    rows = [[a, *("yes" if row.get(b) else "no" for b in names)] for a, row in matrix.items()]
    source = "from workers on" if status["replicas"] else "from"
    table = _table([source, *(f"to {name}" for name in names)], rows, "<" * (1 + len(names)))
    return [*table, _line("A link that is very slow is also shown as `no`.", "dim")]


def _redis(status: Status) -> list[Text]:
    rows = []
    for name, replica in status["replicas"].items():
        if replica["reachable"] and (redis := replica["redis"]):
            role = "" if redis["role"] == "master" else redis["role"]  # all independent replicas
            version = f"{redis['version']} {role}".strip()
            rows.append([name, version, format_size(redis["memory"]), published(replica)])
    return _table(["replica", "redis", "memory", "published"], rows, "<<><")


def _servers(status: Status) -> list[Text]:
    rows = []
    for server in status["servers"]:
        lag = "-" if server["lag"] is None else format_size(server["lag"])
        sentinel = "up" if server["sentinel"] else "unreachable"
        rows.append([server["host"], _role_label(server), lag, sentinel])
    return _table(["server", "role", "lag", "sentinel"], rows, "<<><")


def _upkeep(status: Status) -> list[Text]:
    """Report on background repair, checkpoints and recent errors."""
    texts = [checkpoint_line(host, kept) for host, kept in status["checkpoints"].items()]
    repair = [_repair(status["repair"])] if status["repair"] else []
    return repair + [_line(text) for text in texts + error_lines(status)]


def _process_table(status: Status) -> list[Text]:
    rows = []
    for name, host in status["hosts"].items():
        for p in host["processes"]:
            state = f"{p['state']} {p['detail']}"
            rows.append([name, host["address"], p["name"], p["uptime"], str(p["restarts"]), state])
    heading = [f"cluster {status['cluster']}", "address", "process", "uptime", "restarts", "state"]
    return _table(heading, rows, "<<<>><")


def published(replica: ReplicaStatus) -> str:
    extent = replica["extent"]
    if replica["published"] and extent and extent["words"] < extent["distinct"]:
        return f"{extent['words']:,} of {extent['distinct']:,}"
    return "yes" if replica["published"] else "no"


def _repair(repairs: dict[str, dict[str, Any]]) -> Text:
    """Describe how much data each host's background repair process has copied so far."""
    parts = []
    for name, figures in repairs.items():
        if figures["missing"]:
            part = f"{name} copied {format_size(figures['bytes'])}"
            if figures["copied"]:  # zero if only compacted totals were copied
                part += f" ({plural(figures['copied'], 'split')})"
            if figures["dropped"]:
                part += f", deferred {figures['dropped']:,} to later rounds"
            parts.append(part)
    return _line(f"background repair: {'; '.join(parts) or 'nothing copied so far'}")


def checkpoint_line(host: str, history: list[dict[str, Any]]) -> str:
    """Describe a host's latest checkpoint and any recent checkpoint failures."""
    taken = [checkpoint for checkpoint in history if not checkpoint["error"]]
    failed = [checkpoint for checkpoint in history if checkpoint["error"]]
    text = "no checkpoint"
    if taken:
        age = format_age(taken[-1]["seconds_ago"])
        text = f"checkpoint {age} ago, {format_checkpoint(taken[-1])}"
    if failed:
        age, error = format_age(failed[-1]["seconds_ago"]), failed[-1]["error"]
        text += f"; {len(failed)} of {len(history)} failed, most recently {age} ago: {error}"
    return f"{host}: {text}"


def error_lines(status: Status) -> list[str]:
    """Format recent errors, with one line per replica and kind of error.

    A replica is marked as recovered if it accepts writes and every host can reach it.
    """
    works = {
        name: replica["reachable"]
        and not replica["refuses"]
        and all(row.get(name, True) for row in status["reachability"].values())
        for name, replica in status["replicas"].items()
    }
    return [
        f"replica {replica}{' (recovered)' if works.get(replica) else ''}:"
        f" {plural(error['count'], 'call')} failed with {kind}. Last error,"
        f" {error['seconds_ago']:.0f} s ago: {error['text']}"
        for replica, kinds in sorted(status["errors"].items())
        for kind, error in sorted(kinds.items())
        if error["seconds_ago"] < ERROR_SECONDS
    ]
