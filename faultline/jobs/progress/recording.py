"""Record a run: write its data from all hosts into a folder.

The folder has run.json (what ran, with which options, where, when, and its figures), events.jsonl
(runs/events.py), samples.csv (runs/seconds.py), latency.json (the histograms of the
whole run) and, for a stream that may drop files, shed.csv. `fab verify` adds verdict.json.
"""

from __future__ import annotations

import csv
import io
import json
import os
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from faultline.jobs.progress import job_progress, job_results
from faultline.runs import recorded
from faultline.runs.folder import SHED, VERDICT, RunError, RunFolders, folder_name
from faultline.runs.recorded import RunData
from faultline.runs.seconds import PARTS, csv_text, merged, seconds
from faultline.wc_client.hosts import HostError, JobHosts
from provision.build.cache import version
from provision.inventory.model import Inventory
from provision.reporting.exit_codes import CommandError
from provision.reporting.result import Listener
from wc.core.files.links import without_secrets

if TYPE_CHECKING:  # slow to import
    from wc.jobs.spec import JobSpec


def try_to_record(
    cluster: JobHosts,
    spec: JobSpec,
    figures: Mapping[str, Any],
    listener: Listener,
    start: float | None = None,
    recorded_data: RunData | None = None,
) -> str | None:
    """Record a run as `record` does. Any error is only a warning, and the result is then None."""
    try:
        return str(record(cluster, spec, figures, start, recorded_data))
    except Exception as error:
        reason = (
            str(error) if isinstance(error, CommandError) else f"{type(error).__name__}: {error}"
        )
        listener.warn(f"warning: The run was not recorded. {reason}")
        return None


def record(
    cluster: JobHosts,
    spec: JobSpec,
    figures: Mapping[str, Any],
    start: float | None = None,
    recorded_data: RunData | None = None,
    *,
    ended: bool = True,
) -> Path:
    """Write the folder of a run, and remove old ones. Returns its path. Raises RunError.

    ``figures`` are those of the job at its end, or so far. ``start``, in seconds since the epoch,
    is by default the job's start; a revision has its own. ``recorded_data`` was already read from
    the hosts. Hosts that do not answer are left out, and listed as missing. A run that was recorded
    at its end is not recorded again, because hosts delete old data.
    """
    inventory, runs = cluster.inventory, RunFolders(cluster.inventory.runs.folder)
    began = float(spec.created if start is None else start)
    name = folder_name(spec.name, began)
    before = next((run for run in runs.all() if run.name == name), None)
    if before and before.facts["ended"] and before.facts["figures"] == figures:
        return before.path
    data = recorded_data or recorded.ask(cluster, spec.name, began)
    rows = data.rows
    end = max(data.end, began + float(figures.get("seconds", 0)))
    latency = {
        part: merged(
            row.get("latency", {}).get(part, {}) for host_rows in rows.values() for row in host_rows
        )
        for part in ("total", *PARTS)
    }
    ends = [(host_rows[0], host_rows[-1]) for host_rows in rows.values()]
    inputs = sum(last.get("committed", 0) - first.get("committed", 0) for first, last in ends)
    run = {
        "name": spec.name,
        "kind": "stream" if spec.stream else "job",
        "start": began,
        "end": end,
        "ended": ended,
        "inputs": inputs or figures.get("splits", 0),
        "figures": figures,
        "options": json.loads(spec.to_json()) | {"input": without_secrets(spec.input)},
        "cluster": inventory.cluster.name,
        "hosts": {host.name: host.address for host in inventory.hosts},
        "missing": data.missing,
        "versions": {"faultline": version(), "python": sys.version.split()[0]},
        "machine": {"system": " ".join(os.uname()), "processors": os.cpu_count()},
    }
    files = {
        "events.jsonl": "".join(f"{json.dumps(event)}\n" for event in data.events(end)),
        "samples.csv": csv_text(seconds(rows)),
        "latency.json": json.dumps(latency),
        **_shed(cluster, spec),
    }
    return runs.add(run, files, inventory.runs.keep)


def record_now(cluster: JobHosts, spec: JobSpec) -> Path:
    """Record the run of a job that nobody has followed, as far as it is. Raises RunError."""
    progress = job_progress.current_progress(cluster, spec)
    return record(cluster, spec, job_results.figures(spec, progress), ended=progress.ended)


def note_verdict(
    inventory: Inventory, job: str, answer: Mapping[str, Any], listener: Listener
) -> None:
    """Write what `fab verify` found into the folder of that job's latest run, if there is one.

    An error is only a warning.
    """
    runs = RunFolders(inventory.runs.folder)
    try:
        if run := runs.latest_of(inventory.cluster.name, job.__eq__):
            runs.write(run.name, {VERDICT: json.dumps({"at": time.time(), **answer}, indent=1)})
    except RunError as error:
        listener.warn(f"warning: The verdict was not recorded. {error}")


def _shed(cluster: JobHosts, spec: JobSpec) -> dict[str, str]:
    """Return {file name: text} for the list of dropped files; {} if the stream drops none."""
    if not spec.stream or spec.stream.policy != "shed":
        return {}
    answers = cluster.on_all(
        lambda host: cluster.ask(host, "dropped", "--job", spec.name),
        cluster.origins(spec),
    )
    text = io.StringIO()
    table = csv.writer(text, lineterminator="\n")
    table.writerow(("path", "offset", "times"))
    for answer in answers.values():
        if not isinstance(answer, HostError):
            table.writerows(answer["dropped"])
    return {SHED: text.getvalue()}
