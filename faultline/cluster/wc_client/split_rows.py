"""Draw each replica as a row of boxes, in which the splits that it is missing are holes.

The dashboard, `fab status` and `fab read-repair` all show these rows. A row has one group of boxes
for each origin (a host that queues splits), and each box stands for the same splits in every row.

The controller divides the splits into boxes, so the dashboard's page does the same work for a job
of any size.
"""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import TypedDict

from faultline.cluster.wc_client.replica_drift import Dots, compare
from faultline_common.wording import plural
from wc.crdt import bitmap

#: How many boxes fit in an 80-column terminal, next to the other columns.
TERMINAL_BOXES = 36
#: A row of this many columns fits in any of the tables.
SHORT_ROW = 24
#: How a box is drawn in a terminal, as (block character, ASCII character, label in the key).
LOOKS = {
    "held": ("▇", "#", "present"),
    "missing": ("▁", "_", "missing"),
    "partial": ("▄", "+", "partly missing"),
    "twice": ("2", "2", "counted twice"),
    "retracted": ("░", "x", "retracted"),
    "missing_retraction": ("▚", "!", "retraction missing"),
    "empty": ("·", ".", "not counted"),
}

#: How many of a box's splits are in each state (see `drift.compare`), leaving out zeros. Splits
#: that are present now but were missing earlier are "filled" rather than "held".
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
        self._boxes, self._job, self._had_holes = boxes, "", False
        self._holes = defaultdict[tuple[str, str], bytes](bytes)

    def of(self, job: str, totals: Mapping[str, int], replicas: Mapping[str, Dots]) -> Rows:
        """Return a job's rows. ``totals`` has each origin's number of splits, or 0 if unknown."""
        states = {origin: compare(origin, replicas) for origin in totals}
        has_holes = any(
            any(s["missing"]) for by_host, _ in states.values() for s in by_host.values()
        )
        if job != self._job or (has_holes and not self._had_holes):
            self._holes.clear()
        self._job, self._had_holes = job, has_holes
        ends = {
            origin: max(totals[origin], *map(bitmap.last, union.values()))
            for origin, (_, union) in states.items()
        }
        # The last box of each origin may be only partly used.
        per_box = max(1, -(-sum(ends.values()) // max(1, self._boxes - len(ends) + 1)))
        rows = Rows(per_box=per_box, replicas={name: {} for name in replicas}, union={})
        for origin, (by_host, union) in states.items():
            rows["union"][origin] = _boxes(union, ends[origin], per_box)
            for name, state in by_host.items():
                holes = bitmap.union([self._holes[name, origin], state["missing"]])
                self._holes[name, origin] = holes
                state["filled"] = bitmap.intersection([holes, state["held"]])
                state["held"] = bitmap.difference(state["held"], holes)
                rows["replicas"][name][origin] = _boxes(state, ends[origin], per_box)
        return rows


def highest(origins: Iterable[str], replicas: Mapping[str, Dots]) -> dict[str, int]:
    """Return the number of the last split from each origin that any of the replicas has."""
    return {o: max(map(bitmap.last, compare(o, replicas)[1].values())) for o in origins}


def _boxes(states: Mapping[str, bytes], end: int, per_box: int) -> list[Box]:
    return [
        {s: n for s, bits in states.items() if (n := bitmap.count(bits, first, first + per_box))}
        for first in range(1, end + 1, per_box)
    ]


def totals_of(row: Row) -> Counter[str]:
    """Return how many of a row's splits are in each state."""
    return sum((Counter(box) for boxes in row.values() for box in boxes), Counter())


def holes(row: Row) -> int:
    """Return how many splits or retractions a row is missing."""
    totals = totals_of(row)
    return totals["missing"] + totals["missing_retraction"]


def present(row: Row) -> int:
    """Return how many splits a row includes in its counts."""
    return sum(totals_of(row)[state] for state in ("held", "filled", "missing_retraction", "twice"))


def heading(rows: Rows) -> str:
    """Return the names of the origins, aligned with their groups of boxes."""
    names = []
    for origin, width in _widths(rows["union"]).items():
        # Host names usually differ at the end, so that is the part to keep.
        fitting = (name for name in (f"from {origin}", origin) if len(name) <= width)
        names.append(next(fitting, f"~{origin[1 - width :]}").ljust(width))
    return " ".join(names)


def text(row: Row) -> str:
    """Draw a row with block characters, or in plain ASCII if the output is not a terminal."""
    return " ".join(
        "".join(_character(_look(box)) for box in row[origin]).ljust(width)
        for origin, width in _widths(row).items()
    )


def _widths(row: Row) -> dict[str, int]:
    """Return each group's width in columns. A short row is padded to fit the origins' names."""
    padded = {origin: max(len(boxes), len(origin)) for origin, boxes in row.items() if boxes}
    if sum(padded.values()) <= SHORT_ROW:
        return padded
    return {origin: max(len(row[origin]), 2) for origin in padded}


def key(rows: Iterable[Row], per_box: int, unit: str = "split") -> str:
    """Explain the characters that appear in ``rows``. Returns "" if the rows are empty."""
    used = {_look(box) for row in rows for boxes in row.values() for box in boxes}
    looks = [f"{_character(look)} {name}" for look, (*_, name) in LOOKS.items() if look in used]
    return f"{'  '.join(looks)}  ({plural(per_box, unit)} per column)" if used else ""


def _look(box: Box) -> str:
    """Return the entry in LOOKS for a box. Even one missing split takes priority."""
    present = box.keys() & {"held", "filled"}
    if "twice" in box:
        return "twice"
    if "missing" in box:
        return "partial" if present else "missing"
    notable = (state for state in ("missing_retraction", "retracted") if state in box)
    return next(notable, "held" if present else "empty")


def _character(look: str) -> str:
    out = sys.stdout
    has_blocks = out and out.isatty() and (out.encoding or "").lower() == "utf-8"
    return LOOKS[look][0 if has_blocks else 1]
