"""Format the tables that `fab status --all` adds below the summary."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from faultline.cluster.observe.cluster_status import ReplicaStatus, Status
from faultline.cluster.observe.health import blocked_links, condition
from faultline.cluster.observe.status_screen import Line, role_label
from faultline.cluster.wc_client.repair_records import repair_texts
from faultline.cluster.wc_client.replica_drift import hosts_cut_off_from
from faultline_common.reporting.formats import columns, format_age, format_checkpoint, format_size
from faultline_common.wording import plural
from wc.protocol.host_state import CheckpointFacts, RepairStats

#: Errors older than this only appear in the JSON output.
ERROR_SECONDS = 60.0


def tables(status: Status) -> list[list[Line]]:
    """Return the sections that `--all` adds. Some of them may be empty."""
    return [
        _origin_table(status),
        _link_table(status),
        _redis_table(status),
        _server_table(status),
        _maintenance_lines(status),
        _process_table(status),
    ]


def _table(heading: list[str], rows: list[list[str]], alignment: str) -> list[Line]:
    """Format a table with a bold heading, or return no lines if it has no rows."""
    if not rows:
        return []
    heading_line, *row_lines = columns([heading, *rows], alignment)
    return [Line(heading_line, "bold"), *map(Line, row_lines)]


def _origin_table(status: Status) -> list[Line]:
    """Show the progress of the splits that each host queues, and the repairs so far."""
    job = status["job"]
    if not job:
        return []

    rows = []
    for name, origin in job["origins"].items():
        total = "enqueueing" if origin["total"] is None else f"{origin['total']:,}"
        rows.append([name, total, f"{origin['applied']:,}", f"{origin['dead']:,}"])

    heading = ["queued by", f"{status['unit']}s", "applied", "failed"]
    repairs = repair_texts(job["repairs"], has_retractions=job["retracted"] > 0)
    return [*_table(heading, rows, "<>>>"), *map(Line, repairs)]


def _link_table(status: Status) -> list[Line]:
    """Show which hosts can connect to which, unless all of them can."""
    if not blocked_links(status):
        return []

    links = status["reachability"]
    probed_hosts = [name for reached in links.values() for name in reached]
    destinations = list(dict.fromkeys(probed_hosts))  # without duplicates

    rows = []
    for source, reached in links.items():
        cells = ["yes" if reached.get(destination) else "no" for destination in destinations]
        rows.append([source, *cells])

    heading = ["from workers on" if status["replicas"] else "from"]
    heading += [f"to {destination}" for destination in destinations]
    note = Line("A link that is very slow is also shown as `no`.", "dim")
    return [*_table(heading, rows, "<" * len(heading)), note]


def _redis_table(status: Status) -> list[Line]:
    """Show the Redis server behind each reachable replica."""
    rows = []
    for name, replica in status["replicas"].items():
        redis = replica["redis"]
        if not replica["reachable"] or not redis:
            continue

        # Every independent replica is a master, so that role is not worth showing.
        role = "" if redis["role"] == "master" else redis["role"]
        version = f"{redis['version']} {role}".strip()
        rows.append([name, version, format_size(redis["memory"]), published_label(replica)])
    return _table(["replica", "redis", "memory", "published"], rows, "<<><")


def published_label(replica: ReplicaStatus) -> str:
    """Say whether a replica has published its counts, or how many words if it left some out."""
    if not replica["published"]:
        return "no"

    extent = replica["extent"]
    if extent and extent["words"] < extent["distinct"]:
        return f"{extent['words']:,} of {extent['distinct']:,}"
    return "yes"


def _server_table(status: Status) -> list[Line]:
    """Show the servers that Sentinel manages."""
    rows = []
    for server in status["servers"]:
        lag = "-" if server["lag"] is None else format_size(server["lag"])
        sentinel = "up" if server["sentinel"] else "unreachable"
        rows.append([server["host"], role_label(server), lag, sentinel])
    return _table(["server", "role", "lag", "sentinel"], rows, "<<><")


def _maintenance_lines(status: Status) -> list[Line]:
    """Report on background repair, checkpoints and recent errors."""
    texts = []
    if status["repair"]:
        texts.append(background_repair_line(status["repair"]))
    texts += [checkpoint_line(host, history) for host, history in status["checkpoints"].items()]
    texts += error_lines(status)
    return [Line(text) for text in texts]


def background_repair_line(totals_by_host: Mapping[str, RepairStats]) -> str:
    """Describe how much data each host's background repair process has copied so far."""
    parts = []
    for host, totals in totals_by_host.items():
        if not totals["missing"]:  # This host has never found anything to copy.
            continue

        part = f"{host} copied {format_size(totals['bytes'])}"
        if totals["copied"]:  # zero if only compacted totals were copied
            part += f" ({plural(totals['copied'], 'split')})"
        if totals["dropped"]:
            part += f", deferred {totals['dropped']:,} to later rounds"
        parts.append(part)

    summary = "; ".join(parts) or "nothing copied so far"
    return f"background repair: {summary}"


def checkpoint_line(host: str, history: Sequence[CheckpointFacts]) -> str:
    """Describe a host's latest checkpoint and any recent checkpoint failures."""
    successes = [checkpoint for checkpoint in history if not checkpoint["error"]]
    failures = [checkpoint for checkpoint in history if checkpoint["error"]]

    if successes:
        last_success = successes[-1]
        success_age = format_age(last_success["seconds_ago"])
        summary = f"{host}: checkpoint {success_age} ago, {format_checkpoint(last_success)}"
    else:
        summary = f"{host}: no checkpoint"

    if not failures:
        return summary

    last_failure = failures[-1]
    failure_age = format_age(last_failure["seconds_ago"])
    return (
        f"{summary}; {len(failures)} of {len(history)} failed,"
        f" most recently {failure_age} ago: {last_failure['error']}"
    )


def error_lines(status: Status) -> list[str]:
    """Format recent errors, with one line per replica and kind of error."""
    lines = []
    for replica, errors_by_kind in sorted(status["errors"].items()):
        subject = f"replica {replica}"
        if _has_recovered(status, replica):
            subject += " (recovered)"

        for kind, error in sorted(errors_by_kind.items()):
            if error["seconds_ago"] < ERROR_SECONDS:
                lines.append(
                    f"{subject}: {plural(error['count'], 'call')} failed with {kind}. "
                    f"Last error, {error['seconds_ago']:.0f} s ago: {error['text']}"
                )
    return lines


def _has_recovered(status: Status, name: str) -> bool:
    """Return True if a replica accepts writes and every host can reach it."""
    replica = status["replicas"].get(name)
    if not replica or not replica["reachable"] or replica["refuses"]:
        return False
    return not hosts_cut_off_from(name, status["reachability"])


def _process_table(status: Status) -> list[Line]:
    """List every process on every host."""
    rows = []
    for name, host in status["hosts"].items():
        for process in host["processes"]:
            restarts = str(process["restarts"])
            state = f"{condition(process).upper()} {process['detail']}"
            rows.append(
                [name, host["address"], process["name"], process["uptime"], restarts, state]
            )

    heading = [f"cluster {status['cluster']}", "address", "process", "uptime", "restarts", "state"]
    return _table(heading, rows, "<<<>><")
