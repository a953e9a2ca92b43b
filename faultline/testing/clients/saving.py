"""Save the history and logs of a `cluster.clients()` block as a run."""

from __future__ import annotations

import os
import re
from pathlib import Path

from faultline.dispatch.core_cluster import CoreCluster
from faultline.history.recording import LOG, History
from faultline.tasks.command import Error
from provision.inventory.model import Inventory

#: How many lines from the end of each program's log are saved with a run.
KEPT_LINES = 10_000


def save_run(
    cluster: CoreCluster, inventory: Inventory, history: History, name: str, folder: Path
) -> Path | None:
    """Save a history as a run, along with the client and program logs, and plot its timeline.

    Errors are logged rather than raised, so that they cannot hide the test's verdict.
    """
    if not history.save(file := folder / f"{name}.jsonl").stat().st_size:
        return None
    for host in inventory.hosts:
        for program in inventory.programs_of(host):
            try:
                log = cluster.logs(host=host.name, process=program.name, lines=KEPT_LINES)
                lines = log["lines"]
            except Error as error:
                lines = [f"Could not read the log. {error}"]
            Path(folder, f"{host.name}-{program.name}.log").write_text("\n".join([*lines, ""]))
    try:
        run = cluster.record_history(file, logs=folder)["run"]
        return Path(cluster.timeline(run=run)["html"]).parent
    except Error as error:
        LOG.warning("could not finish saving the run: %s", error)
        return None


def run_name(function: object) -> str:
    """Name a run after the current test and its parameters, or else after the client function."""
    test = re.search(r"::(\w+)(\[.*\])?(@\S+)? \(\w+\)$", os.environ.get("PYTEST_CURRENT_TEST", ""))
    if not test:
        return str(getattr(function, "__name__", "clients")).strip("<>")[:60]
    parameters = re.sub(r"[^A-Za-z0-9_.]+", "-", test[2] or "")
    return test[1][:60] + parameters[:50].rstrip("-")
