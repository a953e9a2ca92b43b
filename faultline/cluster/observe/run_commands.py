"""List, delete and plot recorded runs."""

from __future__ import annotations

import time
import webbrowser
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypedDict

from faultline.cluster.jobs.job_lookup import is_named, require
from faultline.cluster.runs.run_folders import (
    LATEST,
    NO_RUNS_HINT,
    Run,
    RunError,
    RunFolders,
    find_run,
)
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_age, format_duration, format_size
from faultline_common.reporting.result import Listener, Result
from provision.inventory.schema import Inventory
from provision.software.extras import install_command


class Runs(TypedDict, total=False):
    """The recorded runs. With `delete`, the result has `deleted` instead of `runs`."""

    #: One entry for each run, newest first, with these keys:
    #:
    #: - `run`, `name`: the name of the run, and of its job or history.
    #: - `kind`: `job`, `stream`, `chaos` or `history`.
    #: - `start`, `end`: Unix times.
    #: - `inputs`: the number of splits in a job, files in a stream, jobs in a chaos run or
    #:   operations in a history. `has_all_inputs` is False if that number leaves out a host.
    #: - `verdict`: `valid`, `invalid` or `unknown`, or an empty string if the run was not verified.
    #: - `missing`: the error for each host whose data could not be recorded.
    #: - `unseen`: warnings that the run is incomplete, or that a part of it was not verified.
    #: - `size`: the size of the run's files in bytes.
    runs: list[dict[str, Any]]
    #: The name of the run that was deleted.
    deleted: str


class Timeline(TypedDict):
    """The files that show a run's timeline."""

    #: The name of the run.
    run: str
    #: The absolute path of the image.
    png: str
    #: The absolute path of the web page.
    html: str


def runs(inventory: Inventory) -> Result[Runs]:
    folder = RunFolders(inventory.runs.folder)
    with folder.as_owner():
        rows = [_row(run) for run in folder.all()]
    none = f"There are no runs in {folder.path.absolute()} yet. {NO_RUNS_HINT}"
    return Result(Runs(runs=rows), _text(rows) if rows else [none])


def remove(run: Run, listener: Listener, *, yes: bool) -> Result[Runs]:
    if not yes:
        listener.confirm("runs --delete", f"Remove {run.path}?")
    RunFolders(run.path.parent).remove(run)
    return Result(Runs(deleted=run.name), [f"removed {run.path}"])


def _row(run: Run) -> dict[str, Any]:
    facts = {key: run.facts[key] for key in ("name", "kind", "start", "end", "inputs")}
    missing = run.facts.get("missing", {})  # not set for chaos runs
    seen = {"verdict": run.verdict, "missing": missing, "unseen": run.unseen}
    facts["has_all_inputs"] = run.facts.get("has_all_inputs", not missing)
    return {"run": run.name, **facts, **seen, "size": run.size}


def _text(rows: list[dict[str, Any]]) -> Iterator[object]:
    # rich is slow to import, and only text output needs it.
    from rich import box  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415

    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    table.add_column("run", overflow="fold")
    table.add_column("kind", no_wrap=True)
    for column in ("age", "duration", "inputs", "verdict", "size"):
        table.add_column(column, justify="right", no_wrap=True)
    for row in rows:
        # Older versions stored the change in a job's size for a revision, which can be negative.
        inputs = f"{row['inputs']:,}" if row["inputs"] >= 0 else "?"
        table.add_row(
            row["run"],
            row["kind"],
            format_age(time.time() - row["start"]),
            format_duration(row["end"] - row["start"]),
            f"{inputs}{'' if row['has_all_inputs'] else ' + ?'}",
            row["verdict"] or "-",
            format_size(row["size"]),
        )
    yield table
    for row in rows:
        if row["missing"]:
            yield f"{row['run']}: no data from {', '.join(row['missing'])}"
        if row["unseen"]:
            yield f"{row['run']}: {'; '.join(row['unseen'])}"


def timeline(
    open_inventory: Callable[[], Inventory],
    run: str | None,
    job: str | None,
    listener: Listener,
    *,
    show: bool,
    everything: bool = False,
) -> Result[Timeline]:
    """Draw a run's timeline, and open it in a browser if ``show`` is true.

    The default is the latest run of ``job``, or the latest run overall if no job is given. Only
    the main panels are drawn, unless ``everything`` is true.
    """
    selected = _run_of(open_inventory(), job) if job else find_run(run or LATEST, open_inventory)
    folder = RunFolders(selected.path.parent)
    if selected.facts["kind"] == "chaos":
        raise RunError(_no_timeline(selected, folder))
    try:
        # These are slow to import, so check the options first.
        from faultline.cluster.observe.timeline import timeline_chart, timeline_html, timeline_png  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise RunError(
            f"Drawing a timeline requires {error.name}. Install it with "
            f"`{install_command('control')}`."
        ) from None
    with folder.as_owner():
        data = timeline_chart.read_timeline(selected)
    image = timeline_png.draw(data, everything=everything)
    text = timeline_html.draw(data, everything=everything)
    path = folder.write(selected.name, {"timeline.png": image, "timeline.html": text}).absolute()
    picture, page = path / "timeline.png", path / "timeline.html"
    failed = ""
    if show and not webbrowser.open(page.as_uri()):
        listener.warn(failed := f"Could not find a browser to open {page}.")
    answer = Timeline(run=selected.name, png=str(picture), html=str(page))
    return Result(answer, [str(picture), str(page)], failed)


def _no_timeline(chaos: Run, folder: RunFolders) -> str:
    """Say that a chaos run has no timeline, and suggest the runs of its jobs if they exist."""
    text = f"{chaos.name} is a chaos run, which has no timeline."
    jobs = f"{chaos.facts['name']}-"
    names = [str(run.path) for run in folder.all() if run.facts["name"].startswith(jobs)]
    if names:
        return f"{text} Use --run to plot one of the jobs that it ran: {', '.join(names)}."
    return f"{text} Use --run to choose another run from `fab runs`."


def _run_of(inventory: Inventory, job: str) -> Run:
    """Return a job's latest run, recording it now if necessary.

    If the job has been deleted or the cluster is down, the latest finished run is returned.
    """
    from faultline.cluster.jobs.progress.run_recording import record_now  # noqa: PLC0415 - seldom needed

    folder = RunFolders(inventory.runs.folder)
    run = folder.latest_of(inventory.cluster.name, partial(is_named, name=job))
    finished = run if run and run.facts["ended"] else None
    with JobHosts(inventory, may_only_run=bool(finished)) as cluster:
        try:
            spec = require(cluster, job)
        except CommandError:
            if finished:
                return finished
            raise
        if finished and finished.is_of(spec.created):
            return finished
        path = record_now(cluster, spec)
    return folder.find(path.name)
