"""Record a run by collecting data from all hosts into a directory.

The directory contains:

- run.json: the job's options, hosts, timing and statistics.
- events.jsonl: faults and other events (see runs/events.py).
- samples.csv: per-second measurements (see runs/per_second.py).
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
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from faultline.cluster.jobs.progress import job_progress, job_results
from faultline.cluster.runs import host_measurements
from faultline.cluster.runs.events import Event
from faultline.cluster.runs.host_measurements import RunData
from faultline.cluster.runs.per_second import (
    PARTS,
    Row,
    csv_text,
    merge_histograms,
    per_second_table,
)
from faultline.cluster.runs.run_folders import EVENTS, SHED, VERDICT, Run, RunError, RunFolders
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files.redaction import without_secrets
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from provision.connect.hosts import split_results
from provision.inventory.schema import Inventory
from provision.software.cache import version
from wc.jobs.spec import JobSpec
from wc.requests.stream_requests import ListDropped

#: The statistics of a job or a stream, which are saved in run.json as they are.
RunFigures = Mapping[str, Any]


def try_to_record(
    cluster: JobHosts,
    spec: JobSpec,
    figures: RunFigures,
    listener: Listener,
    start: float | None = None,
    recorded_data: RunData | None = None,
    *,
    inputs: int | None = None,
) -> str | None:
    """Record a run and return its path. On any error, warn and return None."""
    try:
        return str(_record(cluster, spec, figures, start, recorded_data, inputs=inputs))
    except CommandError as error:
        reason = str(error)
    except Exception as error:
        reason = f"{type(error).__name__}: {error}"

    listener.warn(f"warning: The run was not recorded. {reason}")
    return None


def record_now(cluster: JobHosts, spec: JobSpec) -> Path:
    """Record a run from the data that a background job has produced so far.

    Raises RunError if the run cannot be saved.
    """
    job = job_progress.current_progress(cluster, spec)
    figures = {"complete": job.complete, **job_results.figures(spec, job)}
    return _record(cluster, spec, figures, ended=job.ended)


def _record(
    cluster: JobHosts,
    spec: JobSpec,
    figures: RunFigures,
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

    Raises RunError if the run cannot be saved.
    """
    inventory = cluster.inventory
    runs = RunFolders(inventory.runs.folder)
    began = float(spec.created if start is None else start)

    earlier_run = _find_run(runs, spec.name, began)
    if earlier_run and _should_keep(earlier_run, figures, is_revision=start is not None):
        return earlier_run.path

    data = recorded_data or host_measurements.fetch_run_data(cluster, spec.name, began)
    end = max(data.end, began + float(figures.get("seconds", 0)))

    is_size_known = _is_size_known_despite_absences(spec, figures)
    if is_size_known:
        input_count = figures["splits"]
    elif inputs is not None:  # The run is a revision.
        input_count = inputs
        if figures["complete"]:
            _hide_retractions(data)
    else:
        # The hosts may no longer have any measurements of an old job.
        input_count = _measured_inputs(data) or figures.get("splits", 0)

    facts = {
        "name": spec.name,
        "kind": "stream" if spec.stream else "job",
        "start": began,
        "end": end,
        "ended": ended,
        "inputs": input_count,
        "has_all_inputs": is_size_known or not data.missing,
        "figures": figures,
        "options": json.loads(spec.to_json()) | {"input": without_secrets(spec.input)},
        "missing": data.missing,
    }
    return save_run(inventory, facts, data.events(end), _data_files(cluster, spec, data))


def save_run(
    inventory: Inventory,
    facts: Mapping[str, Any],
    events: Sequence[Event],
    files: Mapping[str, str],
    **versions: str,
) -> Path:
    """Write the run of a job or a solution, with a description of the cluster. Return its path.

    Unless ``facts`` says otherwise, the run has the data of all hosts.
    """
    all_facts = {
        "missing": {},
        "has_all_inputs": True,
        **facts,
        "cluster": inventory.cluster.name,
        "hosts": {host.name: host.address for host in inventory.hosts},
        "versions": {"faultline": version(), "python": sys.version.split()[0], **versions},
        "machine": {"system": " ".join(os.uname()), "processors": os.cpu_count()},
    }
    all_files = {**files, EVENTS: "".join(f"{json.dumps(event)}\n" for event in events)}
    return RunFolders(inventory.runs.folder).add(all_facts, all_files, inventory.runs.keep)


def _find_run(runs: RunFolders, job: str, start: float) -> Run | None:
    for run in runs.all(skip_newer=True):
        if run.facts["name"] == job and run.facts["start"] == start:
            return run
    return None


def _should_keep(recorded: Run, figures: RunFigures, *, is_revision: bool) -> bool:
    """Return True if an earlier recording of the same run must not be replaced.

    The recording of a finished run is kept, because the hosts may have deleted their measurements
    since, and because each revision is a run of its own.
    """
    if not recorded.facts["ended"]:
        return False

    was_revised_since = figures.get("revised") and not is_revision
    return bool(was_revised_since or recorded.facts["figures"] == figures)


def _is_size_known_despite_absences(spec: JobSpec, figures: RunFigures) -> bool:
    """Return True if ``figures`` has a finished job's full size, although hosts were unreachable.

    The measurements cannot give that size, because they lack those of the unreachable hosts.
    """
    if spec.stream or figures.get("revised"):
        return False
    return bool(figures.get("includes_away") and figures["complete"])


def _measured_inputs(data: RunData) -> int:
    """Return how many inputs were counted between the hosts' first and last measurements."""
    inputs: int = 0
    for rows in data.rows.values():
        inputs += rows[-1].get("committed", 0) - rows[0].get("committed", 0)
    return inputs


def _hide_retractions(data: RunData) -> None:
    """Adjust each host's first measurement, so that a complete revision ends without a backlog.

    Hosts subtract retracted splits from "committed", which would look like uncounted input.
    """
    for rows in data.rows.values():
        first = rows[0]
        last = rows[-1]
        newly_due = last.get("due", 0) - first.get("due", 0)
        first["committed"] = last.get("committed", 0) - newly_due


def _data_files(cluster: JobHosts, spec: JobSpec, data: RunData) -> dict[str, str]:
    """Return the contents of the files that accompany run.json, by name."""
    files = {
        "samples.csv": csv_text(per_second_table(data.rows)),
        "latency.json": json.dumps(latencies(data.rows)),
    }
    if spec.stream and spec.stream.policy == "shed":
        files[SHED] = _dropped_files_csv(cluster, spec)
    return files


def _dropped_files_csv(cluster: JobHosts, spec: JobSpec) -> str:
    """Ask the reachable hosts which files a stream dropped, and list the files as CSV."""
    results = cluster.call_each(cluster.origins(spec), ListDropped(job=spec.name))
    replies, _ = split_results(results)

    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(("path", "offset", "times"))
    for reply in replies.values():
        writer.writerows(reply.dropped)
    return text.getvalue()


def latencies(rows: Mapping[str, Sequence[Row]]) -> dict[str, Counter[str]]:
    """Merge the hosts' measurements into one latency histogram per stage, and one for the total."""
    measurements = [row.get("latency", {}) for host_rows in rows.values() for row in host_rows]
    return {
        stage: merge_histograms(by_stage.get(stage, {}) for by_stage in measurements)
        for stage in ("total", *PARTS)
    }


def save_verdict(
    inventory: Inventory, job: str, answer: Mapping[str, Any], listener: Listener
) -> None:
    """Save a verdict with the run that it describes, if any. Errors are reported as warnings.

    A job that was revised or replaced in the background has no such run, even if it was
    recorded before that.
    """
    runs = RunFolders(inventory.runs.folder)
    try:
        run = runs.latest_of(inventory.cluster.name, lambda name: name == job)
        if run and _is_run_of(run, answer["created"], answer["revision"]):
            verdict = {"at": time.time(), **answer}
            runs.write(run.name, {VERDICT: json.dumps(verdict, indent=1)})
    except RunError as error:
        listener.warn(f"warning: The verdict was not recorded. {error}")


def _is_run_of(run: Run, created: float, revision: int | None) -> bool:
    """Return True if a run is of the given revision of the job that was created at that time."""
    if not run.is_of(created):
        return False
    if not run.facts["ended"]:  # it was recorded before its revision was known
        return True
    return revision is not None and run.has_revision(revision)
