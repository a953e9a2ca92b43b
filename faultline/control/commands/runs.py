"""`fab runs` and `fab timeline`: arguments as typed in, an exit code out.

Exit code 1: the page was drawn, but there is no browser to open it.
"""

from __future__ import annotations

import sys
import time
import webbrowser
from functools import partial
from typing import Any

from faultline.control.formats import format_age, format_duration, format_size
from faultline.control.jobs.job_names import is_named
from faultline.control.runs.folder import LATEST, LEAVES_RUNS, Run, RunError, RunFolders
from provision.build.extras import install_command
from provision.confirmation import confirm
from provision.exit_codes import DONE, FAILED, UsageError
from provision.inventory.model import Inventory
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_answer, print_json, print_text


def runs(inventory_path: Typed, *, delete: Typed, yes: bool, as_json: bool) -> int:
    folder = RunFolders(open_inventory(inventory_path, reaches_hosts=False).runs.folder)
    if delete:
        run = folder.find(delete)
        if not yes:
            confirm("runs --delete", f"Remove {run.path}?")
        folder.remove(run)
        print_answer({"deleted": run.name}, [f"removed {run.path}"], as_json=as_json)
        return DONE
    with folder.as_owner():
        rows = [_row(run) for run in folder.all()]
    if as_json:
        print_json({"runs": rows})
    elif rows:
        _print_table(rows)
    else:
        print_text(f"no run in {folder.path.absolute()} yet: {LEAVES_RUNS}")
    return DONE


def _row(run: Run) -> dict[str, Any]:
    facts = {key: run.facts[key] for key in ("name", "kind", "start", "end", "inputs")}
    missing = run.facts.get("missing", {})  # a chaos run has none
    seen = {"verdict": run.verdict, "missing": missing, "unseen": run.unseen}
    return {"run": run.name, **facts, **seen, "size": run.size}


def _print_table(rows: list[dict[str, Any]]) -> None:
    # Programs need no tables, and rich takes long to import.
    from rich import box  # noqa: PLC0415
    from rich.console import Console  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415

    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    table.add_column("run", overflow="fold")
    table.add_column("kind", no_wrap=True)
    for column in ("age", "took", "inputs", "verdict", "size"):
        table.add_column(column, justify="right", no_wrap=True)
    for row in rows:
        table.add_row(
            row["run"],
            row["kind"],
            format_age(time.time() - row["start"]),
            format_duration(row["end"] - row["start"]),
            f"{row['inputs']:,}{' + ?' if row['missing'] else ''}",
            row["verdict"] or "-",
            format_size(row["size"]),
        )
    Console().print(table)
    for row in rows:
        if row["missing"]:
            print_text(f"{row['run']}: without the data of {', '.join(row['missing'])}")
        if row["unseen"]:
            print_text(f"{row['run']}: {'; '.join(row['unseen'])}")


def timeline(
    inventory_path: Typed, *, run: Typed, job: Typed, open_page: bool, as_json: bool
) -> int:
    if run and job:
        raise UsageError("--run and --job exclude each other: choose one")
    inventory = open_inventory(inventory_path, reaches_hosts=bool(job))
    folder = RunFolders(inventory.runs.folder)
    selected = _run_of(inventory, folder, job) if job else folder.find(run or LATEST)
    if selected.facts["kind"] == "chaos":
        raise RunError(_no_timeline(selected, folder))
    try:
        from faultline.control.timeline import html, png, reading  # noqa: PLC0415 - check options first
    except ModuleNotFoundError as error:
        raise RunError(
            f"timelines need {error.name}, which is not installed: run {install_command('control')}"
        ) from None
    with folder.as_owner():
        data = reading.read(selected)
    path = folder.write(
        selected.name, {"timeline.png": png.draw(data), "timeline.html": html.draw(data)}
    ).absolute()
    picture, page = path / "timeline.png", path / "timeline.html"
    files = {"png": str(picture), "html": str(page)}
    print_answer({"run": selected.name, **files}, files.values(), as_json=as_json)
    if open_page and not webbrowser.open(page.as_uri()):
        print_text(f"there is no browser here that could open {page}", sys.stderr)
        return FAILED
    return DONE


def _no_timeline(chaos: Run, folder: RunFolders) -> str:
    """Return the message for a chaos run, with the runs of its jobs if they are still there."""
    text = f"{chaos.name}: a chaos run has no timeline of its own"
    jobs = f"{chaos.facts['name']}-"
    names = [run.name for run in folder.all() if run.facts["name"].startswith(jobs)]
    others = ", ".join(names) or "one that fab runs lists"
    return f"{text}; name another by --run: {others}"


def _run_of(inventory: Inventory, folder: RunFolders, job: str) -> Run:
    """Return the latest run of a job. Record it first if nobody followed it to its end."""
    run = folder.latest_of(inventory.cluster.name, partial(is_named, name=job))
    if run and run.facts["ended"]:
        return run
    from faultline.control.cluster import Cluster  # noqa: PLC0415 - most timelines need no host
    from faultline.control.jobs import job_start  # noqa: PLC0415
    from faultline.control.runs.recording import record_now  # noqa: PLC0415

    with Cluster(inventory) as cluster:
        spec = job_start.require(cluster, job)
        path = record_now(cluster, spec)
    return folder.find(path.name)
