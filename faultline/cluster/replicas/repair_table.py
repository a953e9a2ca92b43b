"""The table in which `fab read-repair` shows a job's replicas before and after the repair.

Each row has a replica's number of splits, its count of a sample word, its digest, and a picture of
its splits (see wc_client/split_rows.py).
"""

from dataclasses import dataclass

from faultline.cluster.wc_client import split_rows
from faultline_common.reporting.formats import columns, printable, short_digest
from faultline_common.reporting.result import Verbatim
from faultline_common.wording import plural
from wc.crdt import bitmap
from wc.crdt.comparison import Comparison, merged
from wc.crdt.repair_figures import compare
from wc.protocol.replies import RepairResult, Side

#: The width of the table, in characters.
WIDTH = 80
#: The fewest boxes that are worth drawing, even if they make the table wider.
FEWEST_BOXES = 15
#: The alignment of the moment, replica, splits, sample count and digest columns.
FIGURES_ALIGNMENT = "<<>><"


@dataclass(frozen=True)
class _Moment:
    """A job's replicas at one point in time, such as before the repair."""

    label: str
    summaries: dict[str, Side]
    comparison: Comparison

    @property
    def replicas(self) -> list[str]:
        """The replicas' names, in the order of their rows."""
        return sorted(self.summaries)


def table_lines(repair: RepairResult, job: str, *, check: bool) -> list[str]:
    """Format one job's table. It only shows the current state unless the repair has changed it."""
    moments = _moments_to_show(repair, job, check=check)
    if not moments:
        return []

    figures = _figures(job, moments)
    figures_width = max(len(line) for line in columns(figures, FIGURES_ALIGNMENT))
    layouts = _divide_into_boxes(job, moments, WIDTH - figures_width)
    box_rows = [
        layout["replicas"].get(replica, {})
        for moment, layout in zip(moments, layouts, strict=True)
        for replica in moment.replicas
    ]

    # All moments have the same scale, so the first one provides the heading and the legend's unit.
    pictures = [split_rows.heading(layouts[0]), *map(split_rows.draw_row, box_rows)]
    table = [[*cells, picture] for cells, picture in zip(figures, pictures, strict=True)]
    lines: list[str] = [Verbatim(line) for line in columns(table, FIGURES_ALIGNMENT + "<")]
    if legend := split_rows.legend(box_rows, layouts[0]["per_box"]):
        lines.append(legend)

    # Splits that only appear after the repair would look like double counts.
    before = moments[0].comparison.union.settled
    new_splits = moments[-1].comparison.union.settled - before
    if before and new_splits:
        counted = plural(len(new_splits), "split")
        lines.append(f'"after" includes {counted} counted during the repair.')
    return lines


def _moments_to_show(repair: RepairResult, job: str, *, check: bool) -> list[_Moment]:
    """Return the moments before and after a repair, or a single moment that is labeled "now"."""
    before = _Moment("before", repair["before"][job], compare([repair], "dots_before", job))
    after = _Moment("after", repair["after"][job], compare([repair], "dots_after", job))

    has_changed = not check and repair["copied"] > 0 and before.summaries != after.summaries
    if has_changed and before.replicas and after.replicas:
        return [before, after]

    now = after if after.replicas else before
    return [_Moment("now", now.summaries, now.comparison)] if now.replicas else []


def _figures(job: str, moments: list[_Moment]) -> list[list[str]]:
    """Return the cells to the left of the pictures, starting with the headings."""
    word = _sample_word(moments)
    rows = [[job, "replica", "splits", _word_heading(word), "digest"]]

    for moment in moments:
        for replica in moment.replicas:
            summary = moment.summaries[replica]
            label = moment.label if replica == moment.replicas[0] else ""
            splits = f"{summary['splits']:,}"
            digest = short_digest(summary["digest"])
            rows.append([label, replica, splits, _format_count(summary, word), digest])
    return rows


def _sample_word(moments: list[_Moment]) -> str | None:
    """Return the word whose count to show, preferring one from the latest moment."""
    for moment in reversed(moments):
        for summary in moment.summaries.values():
            if summary["word"] is not None:
                return summary["word"]
    return None


def _word_heading(word: str | None) -> str:
    if word is None:
        return ""
    # The empty word is shown as a label, which needs no quotes.
    return f'"{printable(word)}"' if word else printable(word)


def _format_count(summary: Side, word: str | None) -> str:
    """Format a replica's count of the sample word, or return a dash if it is unknown."""
    has_other_word = summary["word"] not in (word, None)
    if word is None or summary["count"] is None or has_other_word:
        return "-"
    return f"{summary['count']:,}"


def _divide_into_boxes(job: str, moments: list[_Moment], width: int) -> list[split_rows.Rows]:
    """Return each moment's rows of boxes, sized to fit in ``width`` characters.

    All moments use the same scale, so that a hole lines up with the splits that fill it.
    """
    known = merged(moment.comparison.union for moment in moments).settled
    totals = {origin: bitmap.last(known.of(origin)) for origin in sorted(known.bitmaps)}
    gaps = len(totals) + 1  # two spaces before the picture, and one between origins
    layout = split_rows.SplitRows(max(FEWEST_BOXES, width - gaps))
    return [layout.of(job, totals, moment.comparison) for moment in moments]
