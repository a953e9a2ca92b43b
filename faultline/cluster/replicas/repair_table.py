"""The table in which `fab read-repair` shows a job's replicas before and after the repair.

Each row has a replica's number of splits, its count of a sample word, its digest, and a picture of
its splits (see wc_client/split_rows.py).
"""

from dataclasses import dataclass, replace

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
    """Format one job's table. If ``check`` is true, the table shows only the current state."""
    moments = _moments_to_show(repair, job, check=check)
    visible_moments = [moment for moment in moments if moment.replicas]
    if not visible_moments:
        return []

    figures = _figures(job, visible_moments)
    figures_width = max(len(line) for line in columns(figures, FIGURES_ALIGNMENT))
    boxes_by_moment = _divide_into_boxes(job, moments, WIDTH - figures_width)
    lines = _lines_with_pictures(figures, visible_moments, boxes_by_moment)

    first_boxes = boxes_by_moment[visible_moments[0].label]
    last_boxes = boxes_by_moment[visible_moments[-1].label]
    return lines + _new_split_lines(first_boxes, last_boxes)


def _lines_with_pictures(
    figures: list[list[str]], moments: list[_Moment], boxes_by_moment: dict[str, split_rows.Rows]
) -> list[str]:
    """Format each row of figures with a picture of the replica's splits, and add a legend.

    ``figures`` has a heading row, followed by a row for each replica of each moment.
    """
    box_rows = []
    for moment in moments:
        boxes_by_replica = boxes_by_moment[moment.label]["replicas"]
        box_rows += [boxes_by_replica.get(replica, {}) for replica in moment.replicas]

    # All moments have the same scale, so the first one provides the heading and the legend's unit.
    first_boxes = boxes_by_moment[moments[0].label]
    pictures = [split_rows.heading(first_boxes)]
    pictures += [split_rows.draw_row(row) for row in box_rows]
    table = [[*cells, picture] for cells, picture in zip(figures, pictures, strict=True)]

    lines: list[str] = [Verbatim(line) for line in columns(table, FIGURES_ALIGNMENT + "<")]
    if legend := split_rows.legend(box_rows, first_boxes["per_box"]):
        lines.append(legend)
    return lines


def _moments_to_show(repair: RepairResult, job: str, *, check: bool) -> list[_Moment]:
    """Return the moments before and after a repair, or a single moment that is labeled "now"."""
    before = _Moment("before", repair["before"][job], repair["dots_before"].get(job, {}))
    after = _Moment("after", repair["after"][job], repair["dots_after"].get(job, {}))

    if check:
        return [replace(after, label="now")]
    if not after.replicas:
        return [replace(before, label="now")]
    return [before, after]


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
