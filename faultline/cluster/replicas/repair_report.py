"""The result of a read repair, and the text and tables that describe it."""

from typing import NotRequired

from faultline.cluster.wc_client import split_rows
from faultline.cluster.wc_client.replica_drift import copies_text
from faultline_common.reporting.formats import (
    columns,
    format_duration,
    format_inputs,
    format_list,
    format_size,
    printable,
    short_digest,
)
from faultline_common.reporting.result import Verbatim
from faultline_common.wording import plural
from wc.protocol.replies import RepairResult

#: The width of the table in columns, and the fewest boxes that are worth drawing.
WIDTH, FEWEST_BOXES = 80, 15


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


def repair_lines(answer: Repair, *, check: bool) -> list[str]:
    """Format the result of a read repair."""
    names, seconds, lines = answer["jobs"], answer["seconds"], []
    jobs = plural(len(names), "job") if len(names) > 1 else "".join(names) or "no jobs yet"
    for job in answer["before"]:
        lines += _table(answer, job, check=check)
    if copies := answer["copies"]:
        lines.append(f"Copied {copies_text(copies)}.")
    did = f"copied {answer['copied']:,} ({format_size(answer['bytes'])})"
    if check:  # splits that every replica has lost cannot be copied
        did = f"would copy {'up to ' if answer['lost'] else ''}{answer['missing']:,}"
    elif answer["converged"] and (arrived := answer["missing"] - answer["copied"]) > 0:
        did += f", and {arrived:,} arrived in the meantime"
    took = format_duration(seconds) if seconds >= 1 else f"{1000 * seconds:.0f} ms"
    compared = f"compared {plural(answer['compared'], 'split')}"
    if len(answer.get("sides", ())) > 1:
        compared += " (each side separately)"
    lines.append(f"{jobs}: {compared} in {took}, found {answer['missing']:,} missing, {did}")
    lines += unreachable_lines(answer, "repair")
    lines += (f"replica {name}: {why}" for name, why in answer["refused"].items())
    if lost := answer["lost"]:
        lines.append(f"The replicas lost the counts for {plural(lost, 'split')}.")
    if uncounted := answer["uncounted"]:
        lines.append(
            f"No reachable replica has the counts for {plural(uncounted, 'split')} yet."
            " Run `fab status` to check the job's progress."
        )
    if disputed := answer["disputed"]:
        lines.append(
            f"The replicas have different counts for the same splits ({', '.join(disputed)})."
            " These splits will be recounted automatically."
        )
    for base in answer["disputed_bases"]:
        lines.append(
            f"The replicas disagree about splits from {base['origin']} that were already"
            " compacted. There is no way to tell which counts are correct, so restart the job with"
            f" `fab start-job --replace --name {base['job']} {format_inputs(base['input'])}`."
        )
    return lines + _verdict(answer)


def _verdict(answer: Repair) -> list[str]:
    """Say whether the replicas are identical, in terms that agree with the table."""
    tables = [rows.values() for rows in answer["after"].values()]
    digests_differ = any(len({row["digest"] for row in rows}) > 1 for rows in tables)
    counts_differ = any(len({row["count"] for row in rows} - {None}) > 1 for rows in tables)
    if not answer["converged"]:
        if answer["unreachable"]:  # we cannot tell
            return []
        if counts_differ and not digests_differ:
            return [
                "The replicas have the same splits, but their published counts differ. Run"
                " `fab verify` to find out which are wrong."
            ]
        return ["The replicas are incomplete." if answer["uncounted"] else "The replicas differ."]
    if digests_differ or counts_differ:
        return [
            "The replicas were identical when they were compared, but the hosts run an older"
            " version that reads the table at other moments. Run `fab provision` to upgrade them."
        ]
    if newer := answer["newer"]:
        return [
            f"All replicas are identical, apart from {plural(newer, 'split')} counted while this"
            " command ran, which the comparison leaves out."
        ]
    return ["All replicas are identical."]


def unreachable_lines(answer: Repair, verb: str) -> list[str]:
    """Return messages that describe any partition or unreachable replicas."""
    lines = []
    if len(sides := answer.get("sides", ())) > 1:
        named = " | ".join(", ".join(side) for side in sides)
        lines.append(f"The network is partitioned ({named}). Run `fab heal`, then {verb} again.")
    if silent := answer.get("silent", answer["unreachable"]):
        is_, it = ("is", "it") if len(silent) == 1 else ("are", "they")
        lines.append(
            f"{format_list(silent)} {is_} unreachable. Retry the {verb} when {it} {is_} back."
        )
    if jobs := ", ".join(answer.get("adopting", ())):
        lines.append(
            f"{jobs}: another host can now adopt the splits assigned to {format_list(silent)}"
        )
    return lines


def _table(answer: RepairResult, job: str, *, check: bool) -> list[str]:
    """Format one job's table. If ``check`` is true, it shows only the current state."""
    moments = {
        "before": (answer["before"][job], answer["dots_before"].get(job, {})),
        "after": (answer["after"][job], answer["dots_after"].get(job, {})),
    }
    if check or not answer["after"][job]:
        moments = {"now": moments["after" if check else "before"]}
    words = [side["word"] for sides, _ in reversed(moments.values()) for side in sides.values()]
    if not words:
        return []
    word = next((word for word in words if word is not None), None)
    label = "" if word is None else printable(word)
    table = [[job, "replica", "splits", f'"{label}"' if word else label, "digest"]]
    shown = [(moment, name) for moment, (sides, _) in moments.items() for name in sorted(sides)]
    for moment, name in shown:
        row = (sides := moments[moment][0])[name]
        is_known = word is not None and row["count"] is not None and row["word"] in (word, None)
        figures = f"{row['splits']:,}", f"{row['count']:,}" if is_known else "-"
        table.append([moment * (name == min(sides)), name, *figures, short_digest(row["digest"])])

    dots = {moment: {n: {"dots": d} for n, d in by.items()} for moment, (_, by) in moments.items()}
    everything = {f"{m} {name}": one for m, by in dots.items() for name, one in by.items()}
    origins = sorted({key for one in everything.values() for key in one["dots"] if "/" not in key})
    room = WIDTH - max(map(len, columns(table, "<<>><"))) - len(origins) - 1
    # All moments use the same scale, so that a hole lines up with the splits that fill it.
    totals = split_rows.highest(origins, everything)
    layout = split_rows.SplitRows(max(FEWEST_BOXES, room))
    rows = {moment: layout.of(job, totals, replicas) for moment, replicas in dots.items()}
    drawn = [rows[moment]["replicas"].get(name, {}) for moment, name in shown]
    scale = rows[shown[0][0]]
    pictures = [split_rows.heading(scale), *map(split_rows.text, drawn)]
    lines = columns([[*row, text] for row, text in zip(table, pictures, strict=True)], "<<>><<")
    notes = [split_rows.key(drawn, scale["per_box"])]
    first, last = (split_rows.totals_of(rows[m]["union"]).total() for m, _ in (shown[0], shown[-1]))
    if first and last > first:  # otherwise the extra splits would look like double counting
        notes.append(f'"after" includes {plural(last - first, "split")} counted during the repair.')
    return [*map(Verbatim, lines), *filter(None, notes)]
