"""The table in which `fab read-repair` shows a job's replicas before and after the repair.

Each row has a replica's number of splits, its count of a sample word, its digest, and a picture of
its splits (see wc_client/split_rows.py).
"""

from dataclasses import dataclass

from faultline.cluster.wc_client import split_rows
from faultline_common.reporting.formats import columns, printable, short_digest
from faultline_common.reporting.result import Verbatim
from faultline_common.wording import plural
from wc.protocol.replies import RepairResult, Side

#: The width of the table, in characters.
WIDTH = 80
#: The fewest boxes that are worth drawing, even if they make the table wider.
FEWEST_BOXES = 15
#: The alignment of the moment, replica, splits, sample count and digest columns.
FIGURES_ALIGNMENT = "<<>><"


@dataclass(frozen=True)
class _Moment:
    """A job's replicas at one point in time, such as before the repair.

    - ``summaries``: the figures for each replica.
    - ``bitmaps``: which splits each replica has, as {replica: {origin: bitmap}}.
    """

    label: str
    summaries: dict[str, Side]
    bitmaps: dict[str, dict[str, str]]

    @property
    def replicas(self) -> list[str]:
        """The replicas' names, in the order of their rows."""
        return sorted(self.summaries)


def table_lines(repair: RepairResult, job: str, *, check: bool) -> list[str]:
    """Format one job's table. If ``check`` is true, it shows only the current state."""
    moments = _moments_to_show(repair, job, check=check)
    visible_moments = [moment for moment in moments if moment.replicas]
    if not visible_moments:
        return []

    figures = _figures(job, visible_moments)
    figures_width = max(len(line) for line in columns(figures, FIGURES_ALIGNMENT))
    boxes = _divide_into_boxes(job, moments, WIDTH - figures_width)
    first_boxes = boxes[visible_moments[0].label]
    last_boxes = boxes[visible_moments[-1].label]

    box_rows = [
        boxes[moment.label]["replicas"].get(replica, {})
        for moment in visible_moments
        for replica in moment.replicas
    ]
    pictures = [split_rows.heading(first_boxes), *map(split_rows.draw_row, box_rows)]
    rows = [[*cells, picture] for cells, picture in zip(figures, pictures, strict=True)]

    lines: list[str] = [Verbatim(line) for line in columns(rows, FIGURES_ALIGNMENT + "<")]
    if legend := split_rows.legend(box_rows, first_boxes["per_box"]):
        lines.append(legend)
    return lines + _new_split_lines(first_boxes, last_boxes)


def _moments_to_show(repair: RepairResult, job: str, *, check: bool) -> list[_Moment]:
    summaries_before = repair["before"][job]
    summaries_after = repair["after"][job]
    bitmaps_before = repair["dots_before"].get(job, {})
    bitmaps_after = repair["dots_after"].get(job, {})

    if check:
        return [_Moment("now", summaries_after, bitmaps_after)]
    if not summaries_after:
        return [_Moment("now", summaries_before, bitmaps_before)]
    return [
        _Moment("before", summaries_before, bitmaps_before),
        _Moment("after", summaries_after, bitmaps_after),
    ]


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


def _divide_into_boxes(job: str, moments: list[_Moment], width: int) -> dict[str, split_rows.Rows]:
    """Return each moment's rows of boxes by its label, sized to fit in ``width`` characters.

    All moments use the same scale, so that a hole lines up with the splits that fill it.
    """
    totals = _splits_per_origin(moments)
    gaps = len(totals) + 1  # two spaces before the picture, and one between origins
    layout = split_rows.SplitRows(max(FEWEST_BOXES, width - gaps))

    boxes = {}
    for moment in moments:
        replicas = {replica: {"dots": bitmaps} for replica, bitmaps in moment.bitmaps.items()}
        boxes[moment.label] = layout.of(job, totals, replicas)
    return boxes


def _splits_per_origin(moments: list[_Moment]) -> dict[str, int]:
    """Return the number of the last split from each origin that any replica had at any moment."""
    readings = {}
    origins: set[str] = set()
    for moment in moments:
        for replica, bitmaps in moment.bitmaps.items():
            readings[f"{moment.label} {replica}"] = {"dots": bitmaps}
            origins.update(key for key in bitmaps if "/" not in key)  # skip "h1/retracted"

    return split_rows.highest(sorted(origins), readings)


def _new_split_lines(before: split_rows.Rows, after: split_rows.Rows) -> list[str]:
    """Explain any splits that only appear after the repair, which would look like double counts."""
    splits_before = split_rows.totals_of(before["union"]).total()
    splits_after = split_rows.totals_of(after["union"]).total()
    new_splits = splits_after - splits_before
    if splits_before > 0 and new_splits > 0:
        return [f'"after" includes {plural(new_splits, "split")} counted during the repair.']
    return []
