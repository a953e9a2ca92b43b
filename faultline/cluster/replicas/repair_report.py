"""The result of a read repair, and the text that describes it."""

from typing import NotRequired

from faultline.cluster.replicas.repair_table import table_lines
from faultline.cluster.wc_client.replica_drift import copies_text
from faultline_common.reporting.formats import (
    format_duration,
    format_inputs,
    format_list,
    format_size,
)
from faultline_common.wording import plural
from wc.protocol.replies import RepairResult


class Repair(RepairResult):
    """The result of a read repair, or of a merge between replicas.

    During a partition, several hosts each repair the replicas that they can reach. The totals are
    then summed over those hosts, and the other keys come from the host that reached the most
    replicas.

    For a solution, each file is a split, and `converged` is also False if any file was counted
    twice. Only the effect of a solution's repair is visible, so `bytes`, `newer` and `uncounted`
    are 0, and the summaries, bitmaps, disputes and `copies` are empty.
    """

    #: The groups of replicas that could be compared with each other. A partition gives several.
    sides: NotRequired[list[list[str]]]
    #: The replicas that no host could reach.
    silent: NotRequired[list[str]]
    #: The jobs with manual repair in which other hosts may now take over the splits of the hosts in
    #: `silent`.
    adopting: NotRequired[list[str]]


def repair_lines(repair: Repair, *, check: bool) -> list[str]:
    """Format the result of a read repair as a table for each job, followed by a summary."""
    lines = []
    for job in repair["before"]:
        lines += table_lines(repair, job, check=check)
    return lines + summary_lines(repair, check=check)


def summary_lines(repair: Repair, *, check: bool) -> list[str]:
    """Say what a repair did, what it could not fix, and whether the replicas are identical."""
    lines = []
    if repair["copies"]:
        lines.append(f"Copied {copies_text(repair['copies'])}.")
    lines.append(_totals_line(repair, check=check))

    lines += unreachable_lines(repair, "repair")
    lines += [f"replica {name}: {error}" for name, error in repair["refused"].items()]
    lines += _damaged_split_lines(repair)

    if verdict := _verdict(repair):
        lines.append(verdict)
    return lines


def _totals_line(repair: Repair, *, check: bool) -> str:
    """Say how many splits were compared, found missing and copied."""
    compared = plural(repair["compared"], "split")
    if len(repair.get("sides", ())) > 1:
        compared += " (each side separately)"

    seconds = repair["seconds"]
    duration = format_duration(seconds) if seconds >= 1 else f"{1000 * seconds:.0f} ms"
    action = _describe_needed_copies(repair) if check else _describe_copies(repair)
    return (
        f"{_describe_jobs(repair['jobs'])}: compared {compared} in {duration},"
        f" found {repair['missing']:,} missing, {action}"
    )


def _describe_jobs(jobs: list[str]) -> str:
    if not jobs:
        return "no jobs yet"
    return jobs[0] if len(jobs) == 1 else plural(len(jobs), "job")


def _describe_needed_copies(repair: Repair) -> str:
    if repair["lost"]:  # splits that every replica has lost cannot be copied
        return f"would copy up to {repair['missing']:,}"
    return f"would copy {repair['missing']:,}"


def _describe_copies(repair: Repair) -> str:
    text = f"copied {repair['copied']:,} ({format_size(repair['bytes'])})"
    not_copied = repair["missing"] - repair["copied"]
    if repair["converged"] and not_copied > 0:
        text += f", and {not_copied:,} arrived in the meantime"
    return text


def unreachable_lines(repair: Repair, action: str) -> list[str]:
    """Describe any partition or unreachable replicas. ``action`` is "repair" or "merge"."""
    lines = []
    sides = repair.get("sides", ())
    if len(sides) > 1:
        groups = " | ".join(", ".join(side) for side in sides)
        lines.append(f"The network is partitioned ({groups}). Run `fab heal`, then {action} again.")

    # If several hosts ran the repair, only list the replicas that none of them could reach.
    unreachable = repair.get("silent", repair["unreachable"])
    hosts = format_list(unreachable)
    if len(unreachable) == 1:
        lines.append(f"{hosts} is unreachable. Retry the {action} when it is back.")
    elif len(unreachable) > 1:
        lines.append(f"{hosts} are unreachable. Retry the {action} when they are back.")

    if jobs := ", ".join(repair.get("adopting", ())):
        lines.append(f"{jobs}: another host can now adopt the splits assigned to {hosts}")
    return lines


def _damaged_split_lines(repair: Repair) -> list[str]:
    """Describe the splits that copying cannot fix, because their counts are absent or disputed."""
    lines = []
    if repair["lost"]:
        lines.append(f"The replicas lost the counts for {plural(repair['lost'], 'split')}.")

    if repair["uncounted"]:
        lines.append(
            f"No reachable replica has the counts for {plural(repair['uncounted'], 'split')} yet."
            " Run `fab status` to check the job's progress."
        )

    if disputed_splits := ", ".join(repair["disputed"]):
        lines.append(
            f"The replicas have different counts for the same splits ({disputed_splits})."
            " These splits will be recounted automatically."
        )

    for base in repair["disputed_bases"]:
        lines.append(
            f"The replicas disagree about splits from {base['origin']} that were already"
            " compacted. There is no way to tell which counts are correct, so restart the job with"
            f" `fab start-job --replace --name {base['job']} {format_inputs(base['input'])}`."
        )
    return lines


def _verdict(repair: Repair) -> str:
    """Say whether the replicas are identical, or return "" if there is no way to tell."""
    if not repair["converged"]:
        if repair["unreachable"]:
            return ""
        return _explain_difference(repair)

    tables_show_difference = _digests_differ(repair) or _sample_counts_differ(repair)
    if tables_show_difference:
        return (
            "The replicas were identical when they were compared, but the hosts run an older"
            " version that reads the table at other moments. Run `fab provision` to upgrade them."
        )
    if repair["newer"]:
        return (
            f"All replicas are identical, apart from {plural(repair['newer'], 'split')} counted"
            " while this command ran, which the comparison leaves out."
        )
    return "All replicas are identical."


def _explain_difference(repair: Repair) -> str:
    if _sample_counts_differ(repair) and not _digests_differ(repair):
        return (
            "The replicas have the same splits, but their published counts differ. Run"
            " `fab verify` to find out which are wrong."
        )
    if repair["uncounted"]:
        return "The replicas are incomplete."
    return "The replicas differ."


def _digests_differ(repair: Repair) -> bool:
    """Return True if any job's table shows different digests after the repair."""
    for replicas in repair["after"].values():
        digests = {replica["digest"] for replica in replicas.values()}
        if len(digests) > 1:
            return True
    return False


def _sample_counts_differ(repair: Repair) -> bool:
    """Return True if any job's table shows different counts of its sample word after the repair."""
    for replicas in repair["after"].values():
        counts = {replica["count"] for replica in replicas.values() if replica["count"] is not None}
        if len(counts) > 1:
            return True
    return False
