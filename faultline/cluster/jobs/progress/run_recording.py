"""Record a run by collecting data from all hosts into a directory.

The directory contains:

- run.json: the job's options, hosts, timing and statistics.
- events.jsonl: faults and other events (see runs/events.py).
- samples.csv: per-second measurements (see runs/seconds.py).
- latency.json: latency histograms for the whole run.
- shed.csv: the dropped files, for streams that use the shed policy.
- verdict.json: added later by `fab verify`.
"""

from __future__ import annotations

import csv
import io
import json
import os
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from faultline.cluster.jobs.progress import job_progress, job_results
from faultline.cluster.runs import host_measurements
from faultline.cluster.runs.host_measurements import RunData
from faultline.cluster.runs.per_second import PARTS, Row, csv_text, merged, seconds
from faultline.cluster.runs.run_folders import SHED, VERDICT, RunError, RunFolders
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from provision.software.cache import version
from wc.jobs.spec import JobSpec
from wc.requests.stream_requests import ListDropped


def try_to_record(
    cluster: JobHosts,
    spec: JobSpec,
    figures: Mapping[str, Any],
    listener: Listener,
    start: float | None = None,
    recorded_data: RunData | None = None,
    *,
    inputs: int | None = None,
) -> str | None:
    """Record a run and return its path. On any error, warn and return None."""
    try:
        return str(_record(cluster, spec, figures, start, recorded_data, inputs=inputs))
    except Exception as error:
        reason = (
            str(error) if isinstance(error, CommandError) else f"{type(error).__name__}: {error}"
        )
        listener.warn(f"warning: The run was not recorded. {reason}")
        return None


def record_now(cluster: JobHosts, spec: JobSpec) -> Path:
    """Record a run from the data that a background job has produced so far.

    Raises RunError if the run cannot be saved.
    """
    progress = job_progress.current_progress(cluster, spec)
    return _record(cluster, spec, job_results.figures(spec, progress), ended=progress.ended)


def _record(
    cluster: JobHosts,
    spec: JobSpec,
    figures: Mapping[str, Any],
    start: float | None = None,
    recorded_data: RunData | None = None,
    *,
    ended: bool = True,
    inputs: int | None = None,
) -> Path:
    """Save a run to its directory, prune old runs, and return the path.

    ``figures`` contains the job's statistics. To record a revision, pass its start time as
    ``start`` (a Unix timestamp), and the number of splits that it counted or retracted as
    ``inputs``. If you have already fetched the hosts' measurements, pass them as ``recorded_data``.
    Unreachable hosts are listed as missing.

    If a finished run has already been recorded, the recording is kept, because the hosts may have
    deleted their measurements since, and because each revision is a run of its own.

    Raises RunError if the run cannot be saved.
    """
    inventory, runs = cluster.inventory, RunFolders(cluster.inventory.runs.folder)
    began = float(spec.created if start is None else start)
    same = (spec.name, began)
    before = next((r for r in runs.all() if (r.facts["name"], r.facts["start"]) == same), None)
    is_revised = start is None and figures.get("revised")
    if before and before.facts["ended"] and (is_revised or before.facts["figures"] == figures):
        return before.path
    data = recorded_data or host_measurements.ask(cluster, spec.name, began)
    rows = data.rows
    end = max(data.end, began + float(figures.get("seconds", 0)))
    ends = [(host_rows[0], host_rows[-1]) for host_rows in rows.values()]
    # An unreachable host's measurements are missing, but a finished job's size may still be known.
    is_whole = figures.get("includes_away") and figures.get("complete") and not spec.stream
    if has_all_inputs := bool(is_whole and not figures.get("revised")):
        inputs = figures["splits"]
    elif inputs is None:
        inputs = sum(last.get("committed", 0) - first.get("committed", 0) for first, last in ends)
        inputs = inputs or figures.get("splits", 0)
    elif figures.get("complete"):
        # Hosts subtract retracted splits from "committed", which would look like a backlog.
        for first, last in ends:
            first["committed"] = last.get("committed", 0) - last.get("due", 0) + first.get("due", 0)
    run = {
        "name": spec.name,
        "kind": "stream" if spec.stream else "job",
        "start": began,
        "end": end,
        "ended": ended,
        "inputs": inputs,
        "has_all_inputs": has_all_inputs or not data.missing,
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
        "latency.json": json.dumps(latencies(rows)),
        **_shed(cluster, spec),
    }
    return runs.add(run, files, inventory.runs.keep)


def latencies(rows: Mapping[str, Sequence[Row]]) -> dict[str, Any]:
    """Merge the hosts' measurements into one latency histogram per stage, and one for the total."""
    measured = [row.get("latency", {}) for host_rows in rows.values() for row in host_rows]
    return {part: merged(one.get(part, {}) for one in measured) for part in ("total", *PARTS)}


def save_verdict(
    inventory: Inventory, job: str, answer: Mapping[str, Any], listener: Listener
) -> None:
    """Save a verdict with the run that it describes, if any. Errors are reported as warnings.

    A job that was revised or replaced in the background has no such run, even if an earlier
    version of it was recorded.
    """
    runs, revision = RunFolders(inventory.runs.folder), answer["revision"]
    try:
        run = runs.latest_of(inventory.cluster.name, job.__eq__)
        if not run or not run.is_of(answer["created"]):
            return
        if not run.facts["ended"] or (revision is not None and run.has_revision(revision)):
            runs.write(run.name, {VERDICT: json.dumps({"at": time.time(), **answer}, indent=1)})
    except RunError as error:
        listener.warn(f"warning: The verdict was not recorded. {error}")


def _shed(cluster: JobHosts, spec: JobSpec) -> dict[str, str]:
    """Return {"shed.csv": content}, which lists the files that a stream dropped.

    The dictionary is empty unless the stream uses `--policy shed`.
    """
    if not spec.stream or spec.stream.policy != "shed":
        return {}
    answers, _ = split_results(cluster.call_each(cluster.origins(spec), ListDropped(job=spec.name)))
    text = io.StringIO()
    table = csv.writer(text, lineterminator="\n")
    table.writerow(("path", "offset", "times"))
    for answer in answers.values():
        table.writerows(answer["dropped"])
    return {SHED: text.getvalue()}
