"""The result of a read repair, and the text that describes it."""

from typing import NotRequired

from faultline.cluster.replicas.repair_table import table_lines
from faultline.cluster.wc_client.repair_records import copies_text
from faultline_common.reporting.formats import (
    format_duration,
    format_inputs,
    format_list,
    format_size,
)
from faultline_common.wording import plural
from wc.crdt.repair_figures import are_identical, compare
from wc.protocol.replies import RepairResult


class Repair(RepairResult):
    """The result of a read repair, or of a merge between replicas.

    `before`, `after` and their bitmaps cover the jobs whose replicas differed, or else the latest
    job.

    During a partition, several hosts each repair the replicas that they can reach, and the figures
    cover all of those replicas. `converged`, `agreed`, `reached` and `unreachable` then come from
    the host that reached the most replicas.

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

    hidden_jobs = len(repair["jobs"]) - len(repair["before"])
    if hidden_jobs:
        lines.append(f"Not shown: {plural(hidden_jobs, 'other job')} in which nothing differed.")
    return lines + summary_lines(repair, check=check)


def has_retractions(repair: Repair) -> bool:
    """Return True if any of the jobs whose replicas differed has retracted splits."""
    return any(compare([repair], "dots_after", job).union.retracted for job in repair["after"])


def summary_lines(repair: Repair, *, check: bool) -> list[str]:
    """Say what a repair did, what it could not fix, and whether the replicas are identical."""
    lines = []
    if repair["copies"]:
        copies = copies_text(repair["copies"], has_retractions=has_retractions(repair))
        lines.append(f"Copied {copies}.")
    lines.append(_totals_line(repair, check=check))

    lines += unreachable_lines(repair, "repair")
    lines += [f"replica {name}: {error}" for name, error in repair["refused"].items()]
    lines += _damaged_split_lines(repair)
    if repair["converged"]:
        return [*lines, _describe_convergence(repair)]
    return lines + _describe_differences(repair)


def _totals_line(repair: Repair, *, check: bool) -> str:
    """Say how many splits were compared, found missing and copied."""
    jobs = repair["jobs"]
    subject = f"{plural(len(jobs), 'job')} in total" if len(jobs) > 1 else "".join(jobs)
    compared = plural(repair["compared"], "split")
    if has_retractions(repair):
        compared += " (including retracted ones)"

    seconds = repair["seconds"]
    duration = format_duration(seconds) if seconds >= 1 else f"{1000 * seconds:.0f} ms"
    line = (
        f"{subject or 'no jobs yet'}: compared {compared} in {duration},"
        f" found {repair['missing']:,} missing"
    )
    if check:
        return line

    line += f", copied {repair['copied']:,} ({format_size(repair['bytes'])})"
    not_copied = repair["missing"] - repair["copied"]
    if repair["converged"] and not_copied > 0:
        line += f", and {not_copied:,} arrived in the meantime"
    return line


def unreachable_lines(repair: Repair, action: str) -> list[str]:
    """Describe any partition or unreachable replicas. ``action`` is "repair" or "merge"."""
    lines = []
    sides = repair.get("sides", ())
    if len(sides) > 1:
        # If the groups overlap, they are not the sides of the partition.
        do_overlap = sum(map(len, sides)) > len(set().union(*sides))
        groups = " | ".join(", ".join(side) for side in sides)
        detail = "no host reaches every replica" if do_overlap else groups
        lines.append(f"The network is partitioned ({detail}). Run `fab heal`, then {action} again.")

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


def _describe_convergence(repair: Repair) -> str:
    if repair["newer"]:
        return (
            f"All replicas are identical, apart from {plural(repair['newer'], 'split')} counted"
            " while this command ran, which the comparison leaves out."
        )
    return "All replicas are identical."


def _describe_differences(repair: Repair) -> list[str]:
    """Say how the replicas that could be read compare, given that the repair has not converged."""
    tables = [sides.values() for sides in repair["after"].values()]
    if any(len({side["digest"] for side in sides}) > 1 for sides in tables):
        return ["The replicas differ."]
    if repair["lost"] and repair["uncounted"]:
        return ["The replicas are incomplete."]
    if any(side["lost"] for sides in tables for side in sides):
        return ["The replicas differ."]
    if not all(map(are_identical, tables)):
        return [
            "The replicas have the same splits, but their published counts differ. Run"
            " `fab verify` to find out which are wrong."
        ]
    return _describe_partial_agreement(repair)


def _describe_partial_agreement(repair: Repair) -> list[str]:
    """Name the replicas that were found identical, and any that were left out of the comparison."""
    lines = []
    read = {name for sides in repair["after"].values() for name in sides} - repair["unread"].keys()
    if len(read) > 1 and repair["expected"]:
        lines.append(f"The replicas on {format_list(sorted(read))} are identical.")
    for name, reason in repair["unread"].items():
        if name not in repair["unreachable"] and name not in repair["refused"]:  # not yet reported
            lines.append(f"{name} could not be read, so it was not compared: {reason}")
    return lines
