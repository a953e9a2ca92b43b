"""Save a test's history as a run, along with the logs of the programs."""

from __future__ import annotations

import os
import re
from pathlib import Path

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.host_logs import EXITS, KEPT_LINES, exit_line, saved_log, unread_log
from faultline.cluster.runs.log_lines import Line
from faultline.cluster.runs.record_history import keep_history
from faultline.history.checker import judge
from faultline.history.operation import read
from faultline.history.recording import LOG, History
from faultline.testing.fixture_environment import look_back
from faultline_common.reporting.exit_codes import CommandError
from provision.agent.programs.supervisord import short_name
from provision.host.layout import program_names
from provision.inventory.schema import Inventory


def save_run(
    cluster: CoreCluster, inventory: Inventory, file: Path, since: float, of: History | None = None
) -> Path | None:
    """Save a history file as a run, and plot its timeline. ``of`` is the history, if it is at hand.

    The run includes the logs next to the file, and the programs' logs from the Unix time ``since``.
    Errors are logged rather than raised, so that they cannot hide the test's verdict.
    """
    if not file.stat().st_size:
        return None
    copy_logs(cluster, inventory, file.parent, since)
    try:
        if of is None:
            run = cluster.record_history(file, logs=file.parent)["run"]
        else:
            logs = {log.name: log.read_text(errors="replace") for log in file.parent.glob("*.log")}
            operations = read(of.lines())
            verdict = judge(operations, **vars(of._circumstances(operations)))
            run = keep_history(inventory, file.stem, operations, verdict, logs).name
        return Path(cluster.timeline(run=run)["html"]).parent
    except (CommandError, Error) as error:
        LOG.warning("could not finish saving the run: %s", error)
        return None


def copy_logs(cluster: CoreCluster, inventory: Inventory, folder: Path, since: float) -> None:
    """Copy the programs' logs and unexpected exits to a directory, from the Unix time ``since``."""
    for name, text in read_logs(cluster, inventory, since).items():
        Path(folder, name).write_text(text, "utf-8")


def read_logs(
    cluster: CoreCluster, inventory: Inventory, since: float, *, word_count: bool = False
) -> dict[str, str]:
    """Return the programs' logs and unexpected exits from the Unix time ``since``, by file name."""
    logs = {}
    for host in inventory.hosts:
        names = [program.name for program in inventory.programs_of(host)]
        for name in map(short_name, program_names(inventory, host) if word_count else names):
            try:
                log = cluster.logs(host=host.name, process=name, lines=KEPT_LINES)
                text = saved_log(map(Line, log["times"], log["lines"]), since)
            except Error as error:
                text = unread_log(error)
            logs[f"{host.name}-{name}.log"] = text
    past = cluster.run("faults", "--last", look_back(since), codes=(0, 1, 2))
    ended = [*past.get("exits", ()), *past.get("exits_while_full", ())]
    return logs | {EXITS: saved_log(sorted(map(exit_line, ended)), since)}


def run_name(function: object) -> str:
    """Name a run after the current test and its parameters, or else after the client function."""
    test = re.search(r"::(\w+)(\[.*\])?(@\S+)? \(\w+\)$", os.environ.get("PYTEST_CURRENT_TEST", ""))
    if not test:
        return str(getattr(function, "__name__", "clients")).strip("<>")[:60]
    parameters = re.sub(r"[^A-Za-z0-9_.]+", "-", test[2] or "")
    return test[1][:60] + parameters[:50].rstrip("-")
