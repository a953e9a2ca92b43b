"""The table that shows each replica before and after a read repair."""

from cgroups.common.wording import plural
from faultline.wc_client import split_rows
from provision.reporting.formats import columns, printable, short_digest
from provision.reporting.result import Verbatim
from wc.core.records import RepairResult

#: The width of the table in columns, and the fewest boxes that are worth drawing.
WIDTH, FEWEST_BOXES = 80, 15


def repair_table(answer: RepairResult, job: str, *, check: bool) -> list[str]:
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
