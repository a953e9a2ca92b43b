"""Draw each replica as a row of boxes, in which the splits that it is missing are holes.

The dashboard, `fab status` and `fab read-repair` all show these rows. A row has one group of boxes
for each origin (a host that queues splits), and each box stands for the same splits in every row.

The controller divides the splits into boxes, so the dashboard's page does the same work for a job
of any size.
"""

from __future__ import annotations

import math
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple, TypedDict

from faultline_common.wording import plural
from wc.crdt import bitmap
from wc.crdt.comparison import Comparison, Splits

#: How many boxes fit in an 80-column terminal, next to the other columns.
TERMINAL_BOXES = 36
#: A row of this many columns fits in any of the tables.
SHORT_ROW = 24
#: The narrowest that an origin's group of boxes is drawn, in columns.
MIN_GROUP_WIDTH = 2


class Symbol(NamedTuple):
    """How a box is drawn with block characters and in plain ASCII, and its label in the key."""

    block: str
    ascii: str
    label: str


SYMBOLS = {
    "held": Symbol("▇", "#", "present"),
    "missing": Symbol("▁", "_", "missing"),
    "partial": Symbol("▄", "+", "partly missing"),
    "twice": Symbol("2", "2", "counted twice"),
    "retracted": Symbol("░", "x", "retracted"),
    "missing_retraction": Symbol("▚", "!", "retraction missing"),
    "empty": Symbol("·", ".", "not counted"),
}

#: How many of a box's splits are in each state (see `Rows`), leaving out zeros.
Box = dict[str, int]
#: The boxes for each origin. The first covers splits 1 to ``per_box``, and so on.
Row = dict[str, list[Box]]


class Rows(TypedDict):
    """Which splits each replica has, as the rows of boxes that `fab status` draws.

    A row has a list of boxes for each host that queues splits. A box says how many of its splits
    are in each state, leaving out zeros: `held`, `missing`, `arriving` (too new to count as
    missing), `filled` (held now, but missing earlier), `retracted`, `missing_retraction` or
    `twice` (counted more than once by a solution).
    """

    #: The number of consecutive splits that one box stands for.
    per_box: int
    #: The row of each reachable replica, by host.
    replicas: dict[str, Row]
    #: The row that merging all of these replicas would give.
    union: Row


class SplitRows:
    """Divides the replicas' splits into at most ``boxes`` boxes per row, however large the job.

    Successive calls for the same job remember the holes, to show which of them have been filled.
    """

    def __init__(self, boxes: int = TERMINAL_BOXES) -> None:
        self._max_boxes = boxes
        self._job = ""
        self._had_holes = False
        #: The splits that each replica has been missing.
        self._holes: dict[str, Splits] = defaultdict(Splits)

    def of(self, job: str, totals: Mapping[str, int], comparison: Comparison) -> Rows:
        """Return a row of boxes for each replica of a job, and one for the union of the replicas.

        ``totals`` has each origin's number of splits, or 0 if that is unknown.
        """
        # Start afresh for another job, or if replicas that had caught up fall behind again.
        has_holes = any(comparison.missing.values())
        if job != self._job or (has_holes and not self._had_holes):
            self._holes.clear()
        self._job = job
        self._had_holes = has_holes

        everything = comparison.union | comparison.due
        known = everything.settled
        lengths = {name: max(totals[name], bitmap.last(known.of(name))) for name in totals}
        per_box = self._splits_per_box(lengths)

        def row(states: Mapping[str, Splits]) -> Row:
            return {origin: _boxes(states, origin, lengths[origin], per_box) for origin in lengths}

        return Rows(
            per_box=per_box,
            replicas={name: row(self._states(comparison, name)) for name in comparison.readings},
            union=row({"held": everything.live, "retracted": everything.retracted}),
        )

    def _splits_per_box(self, splits_by_origin: Mapping[str, int]) -> int:
        """Return how many splits a box must stand for, so that a row fits."""
        # The last box of each origin may be only partly used.
        spare_boxes = len(splits_by_origin) - 1
        usable_boxes = max(1, self._max_boxes - spare_boxes)
        return max(1, math.ceil(sum(splits_by_origin.values()) / usable_boxes))

    def _states(self, comparison: Comparison, replica: str) -> dict[str, Splits]:
        """Put each split in exactly one state on a replica, and remember the replica's holes."""
        reading = comparison.readings[replica]
        holding = reading.holding
        missing = comparison.missing[replica]

        holes = missing.settled - holding.settled
        self._holes[replica] |= holes
        rightly_counted = holding.live - missing.retracted - reading.twice
        return {
            "held": rightly_counted - self._holes[replica],
            "filled": rightly_counted & self._holes[replica],
            "twice": reading.twice,
            "retracted": holding.retracted,
            "missing": holes,
            "missing_retraction": holding.live & missing.retracted,
            "arriving": comparison.union.settled - holding.settled - holes,
        }


def _boxes(states: Mapping[str, Splits], origin: str, last_split: int, per_box: int) -> list[Box]:
    """Divide an origin's splits into boxes, and count each box's splits by state."""
    bitmaps = {state: splits.of(origin) for state, splits in states.items()}
    boxes = []
    for first_split in range(1, last_split + 1, per_box):
        box = {}
        for state, bits in bitmaps.items():
            if count := bitmap.count(bits, first_split, first_split + per_box):
                box[state] = count
        boxes.append(box)
    return boxes


def heading(rows: Rows) -> str:
    """Return the names of the origins, aligned with their groups of boxes."""
    widths = _group_widths(rows["union"])
    return " ".join(_group_label(origin, width).ljust(width) for origin, width in widths.items())


def _group_label(origin: str, width: int) -> str:
    """Return the longest label for an origin's boxes that fits in ``width`` columns."""
    for label in (f"from {origin}", origin):
        if len(label) <= width:
            return label

    # Host names usually differ at the end, so that is the part to keep.
    kept = width - len("~")
    return f"~{origin[-kept:]}"


def draw_row(row: Row) -> str:
    """Draw a row with block characters, or in plain ASCII if the output is not a terminal."""
    groups = []
    for origin, width in _group_widths(row).items():
        characters = [_character(_symbol_for(box)) for box in row[origin]]
        groups.append("".join(characters).ljust(width))
    return " ".join(groups)


def _group_widths(row: Row) -> dict[str, int]:
    """Return each group's width in columns. A short row is padded to fit the origins' names."""
    box_counts = {origin: len(boxes) for origin, boxes in row.items() if boxes}
    padded = {origin: max(count, len(origin)) for origin, count in box_counts.items()}
    if sum(padded.values()) <= SHORT_ROW:
        return padded
    return {origin: max(count, MIN_GROUP_WIDTH) for origin, count in box_counts.items()}


def legend(rows: Iterable[Row], per_box: int, unit: str = "split") -> str:
    """Explain the characters that appear in ``rows``. Returns "" if the rows are empty."""
    used_symbols: set[Symbol] = set()
    for row in rows:
        for boxes in row.values():
            used_symbols.update(map(_symbol_for, boxes))
    if not used_symbols:
        return ""

    symbols = [symbol for symbol in SYMBOLS.values() if symbol in used_symbols]
    legend = "  ".join(f"{_character(symbol)} {symbol.label}" for symbol in symbols)
    return f"{legend}  ({plural(per_box, unit)} per column)"


def _symbol_for(box: Box) -> Symbol:
    """Choose how to draw a box. A problem with even one of its splits takes priority."""
    has_splits = "held" in box or "filled" in box
    if "twice" in box:
        return SYMBOLS["twice"]
    if "missing" in box:
        return SYMBOLS["partial"] if has_splits else SYMBOLS["missing"]
    if "missing_retraction" in box:
        return SYMBOLS["missing_retraction"]
    if "retracted" in box:
        return SYMBOLS["retracted"]
    return SYMBOLS["held"] if has_splits else SYMBOLS["empty"]


def _character(symbol: Symbol) -> str:
    """Return the form of a symbol that standard output can show."""
    out = sys.stdout
    if not out or not out.isatty():
        return symbol.ascii

    encoding = out.encoding or ""
    return symbol.block if encoding.lower() == "utf-8" else symbol.ascii
