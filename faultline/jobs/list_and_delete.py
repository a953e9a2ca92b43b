"""List and delete jobs."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypedDict

from cgroups.common.wording import plural
from faultline.jobs.state import job_list
from faultline.wc_client.hosts import JobHosts
from provision.inventory.model import Inventory
from provision.reporting.formats import format_age, format_size
from provision.reporting.result import Result, reasons


class Jobs(TypedDict):
    jobs: list[job_list.JobRow]
    unreachable: dict[str, str]


class Deleted(TypedDict):
    """The result of deleting jobs.

    ``jobs`` lists the selected jobs, even in a dry run. If a host cannot delete the jobs now,
    ``later`` maps its name to the reason, and the host deletes them when it recovers.
    """

    deleted: list[str]
    jobs: list[str]
    later: dict[str, str]


def jobs(inventory: Inventory) -> Result[Jobs]:
    with JobHosts(inventory) as cluster:
        listing = job_list.ask(cluster)
    answer = Jobs(jobs=listing.jobs, unreachable=listing.unreachable)
    return Result(answer, _text(listing), failed=reasons(listing.unreachable))


def _text(listing: job_list.Listing) -> Iterator[object]:
    if listing.jobs:
        yield _table(listing)
    elif listing.unreachable:
        yield "There are no jobs on the reachable hosts."
    else:
        yield "No jobs yet. Start one with `fab start-job --input '/path/*.txt'`."
    for host, reason in listing.unreachable.items():
        yield f"{host} is unreachable, so its files are left out of these totals: {reason}"


def _table(listing: job_list.Listing) -> object:
    # rich is slow to import, and only text output needs it.
    from rich import box  # noqa: PLC0415
    from rich.table import Table  # noqa: PLC0415

    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1, 0, 0), pad_edge=False, show_edge=False)
    table.add_column("job", no_wrap=True, overflow="ignore")
    table.add_column("state", no_wrap=True)
    for column in ("files", "bytes", "words", "age", "memory"):
        table.add_column(column, justify="right", no_wrap=True)
    for job in listing.jobs:
        table.add_row(
            job["name"],
            job["state"],
            f"{job['files']:,}{' + ?' if job['without'] else ''}",
            f"{format_size(job['bytes'])}{' + ?' if job['without'] else ''}",
            "-" if job["words"] is None else f"{job['words']:,}",
            format_age(job["age"]),
            format_size(max(job["memory"].values())),
        )
    return table


def delete_job(
    inventory: Inventory, job: str, *, running: bool = False, dry_run: bool = False
) -> Result[Deleted]:
    """Delete a finished job, or cancel an unfinished job if ``running`` is true.

    Raises JobError if the job does not exist or is in the wrong state.
    """
    from faultline.jobs.state import finding  # noqa: PLC0415 - slow to import

    with JobHosts(inventory) as cluster:
        name = (spec := finding.require(cluster, job)).name
        listing = job_list.ask(cluster)
        # a job that is still starting is not listed yet
        listing.origins.setdefault(name, list(spec.origins))
        job_list.require_state(listing, name, running=running)
        done = "canceled and deleted" if running else "deleted"
        return _delete(cluster, listing, [name], "" if dry_run else done)


def delete_old(
    inventory: Inventory, older_than: float | None, all_but: int | None, *, dry_run: bool
) -> Result[Deleted]:
    with JobHosts(inventory) as cluster:
        listing = job_list.ask(cluster)
        names = job_list.choose(listing, older_than, all_but)
        return _delete(cluster, listing, names, "" if dry_run else "deleted")


def _delete(
    cluster: JobHosts, listing: job_list.Listing, names: list[str], done: str
) -> Result[Deleted]:
    """Delete the named jobs.

    ``done`` is the verb to use in the output, such as "deleted". If it is empty, this is a dry run.
    """
    later = job_list.delete(cluster, listing, names) if done and names else {}
    jobs = plural(len(names), "job") + (f": {', '.join(names)}" if names else "")
    lines = [f"{done or 'would delete'} {jobs}"]
    lines += [
        f"The deletion on {host} is postponed until the host recovers: {why}"
        for host, why in later.items()
    ]
    return Result(Deleted(deleted=names if done else [], jobs=names, later=later), lines)
