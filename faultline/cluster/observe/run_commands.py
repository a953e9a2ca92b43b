"""List, delete and plot recorded runs."""

from __future__ import annotations

import time
import webbrowser
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple, TypedDict

from faultline.cluster.jobs.job_lookup import is_named, require
from faultline.cluster.runs.run_folders import LATEST, Run, RunError, RunFolders, find_run
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_age, format_duration, format_size
from faultline_common.reporting.result import Listener, Result
from provision.inventory.schema import Inventory
from provision.software.extras import install_command

IMAGE = "timeline.png"
PAGE = "timeline.html"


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


class _RunSummary(NamedTuple):
    """An entry in the list of runs. See `Runs` for the fields."""

    run: str
    name: str
    kind: str
    start: float
    end: float
    inputs: int
    has_all_inputs: bool
    verdict: str
    missing: dict[str, str]
    unseen: list[str]
    size: int


def runs(inventory: Inventory) -> Result[Runs]:
    """List the recorded runs, newest first."""
    folders = RunFolders(inventory.runs.folder)
    with folders.as_owner():
        summaries = [_summarize(run) for run in folders.all()]

    answer = Runs(runs=[summary._asdict() for summary in summaries])
    if not summaries:
        return Result(answer, [folders.no_runs_message()])
    return Result(answer, _format_runs(summaries))


def remove(run: Run, listener: Listener, *, yes: bool) -> Result[Runs]:
    """Delete a run. The user is asked to confirm unless ``yes`` is true."""
    if not yes:
        listener.confirm("runs --delete", f"Remove {run.path}?")
    RunFolders(run.path.parent).remove(run)
    return Result(Runs(deleted=run.name), [f"removed {run.path}"])


def _summarize(run: Run) -> _RunSummary:
    return _RunSummary(
        run=run.name,
        name=run.subject,
        kind=run.kind,
        start=run.start,
        end=run.end,
        inputs=run.facts["inputs"],
        has_all_inputs=run.facts["has_all_inputs"],
        verdict=run.verdict,
        missing=run.facts["missing"],
        unseen=run.unseen,
        size=run.size,
    )


def _format_runs(summaries: Sequence[_RunSummary]) -> Iterator[object]:
    """Yield a table of the runs, followed by warnings about the incomplete ones."""
    # rich is slow to import, and only text output needs it.
    from rich import box  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415

    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    table.add_column("run", overflow="fold")
    table.add_column("kind", no_wrap=True)
    for column in ("age", "duration", "inputs", "verdict", "size"):
        table.add_column(column, justify="right", no_wrap=True)

    for summary in summaries:
        table.add_row(
            summary.run,
            summary.kind,
            format_age(time.time() - summary.start),
            format_duration(summary.end - summary.start),
            _format_inputs(summary),
            summary.verdict or "-",
            format_size(summary.size),
        )
    yield table

    for summary in summaries:
        if summary.missing:
            yield f"{summary.run}: no data from {', '.join(summary.missing)}"
        if summary.unseen:
            yield f"{summary.run}: {'; '.join(summary.unseen)}"


def _format_inputs(summary: _RunSummary) -> str:
    inputs = f"{summary.inputs:,}"
    return inputs if summary.has_all_inputs else f"{inputs} + ?"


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
    if job:
        selected = _latest_run_of_job(open_inventory(), job)
    else:
        selected = find_run(run or LATEST, open_inventory)

    folders = RunFolders(selected.path.parent)
    files = _draw_timeline(selected, folders, everything=everything)
    run_path = folders.write(selected.name, files).absolute()
    image_path = run_path / IMAGE
    page_path = run_path / PAGE

    failed = ""
    if show and not webbrowser.open(page_path.as_uri()):
        failed = f"Could not find a browser to open {page_path}."
        listener.warn(failed)

    answer = Timeline(run=selected.name, png=str(image_path), html=str(page_path))
    return Result(answer, [str(image_path), str(page_path)], failed)


def _draw_timeline(run: Run, folders: RunFolders, *, everything: bool) -> dict[str, str | bytes]:
    """Return the contents of a run's timeline image and web page, by file name."""
    try:
        # These are slow to import, so wait until the options have been checked.
        from faultline.cluster.observe.timeline import (  # noqa: PLC0415
            timeline_chart,
            timeline_html,
            timeline_png,
        )
    except ModuleNotFoundError as error:
        raise RunError(
            f"Drawing a timeline requires {error.name}. Install it with "
            f"`{install_command('control')}`."
        ) from None

    with folders.as_owner():
        recording = timeline_chart.read_timeline(run)
    return {
        IMAGE: timeline_png.draw(recording, everything=everything),
        PAGE: timeline_html.draw(recording, everything=everything),
    }


def _latest_run_of_job(inventory: Inventory, job: str) -> Run:
    """Return a job's latest run. A new run is recorded unless the job has a finished one."""
    from faultline.cluster.jobs.progress.run_recording import record_now  # noqa: PLC0415 - seldom needed

    folders = RunFolders(inventory.runs.folder)
    latest_run = folders.latest_of(inventory.cluster.name, partial(is_named, name=job))

    if latest_run is None or not latest_run.facts["ended"]:
        with JobHosts(inventory) as cluster:
            path = record_now(cluster, require(cluster, job))
        return folders.find(path.name)

    # The run is finished, but it may belong to an earlier job that had the same name.
    with JobHosts(inventory, may_only_run=True) as cluster:
        try:
            spec = require(cluster, job)
        except CommandError:  # The job has been deleted, or the cluster is down.
            return latest_run

        if latest_run.is_of(spec.created):
            return latest_run
        path = record_now(cluster, spec)
    return folders.find(path.name)
