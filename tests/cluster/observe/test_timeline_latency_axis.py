"""The labels on a timeline's logarithmic latency axis."""

from __future__ import annotations

from itertools import combinations
from typing import Any

import pytest
from matplotlib.figure import Figure

from faultline.cluster.observe.timeline import timeline_png
from faultline.cluster.observe.timeline.timeline_chart import Timeline


@pytest.mark.parametrize(
    ("low", "high"),
    [
        (7, 7),
        (31, 34),
        (0.3, 0.9),
        (4, 16),
        (11, 95),
        (2, 70),
        (15, 600),
        (2, 2000),
        (0.01, 600_000),
    ],
)
def test_latency_labels_in_the_image_do_not_overlap(
    low: float, high: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any range of latencies gets at least two labels, with space between them."""
    boxes = []

    def measure_instead_of_saving(figure: Any, file: Any) -> None:
        # The other ticks are slow to lay out. One on the time axis keeps the panels' heights.
        figure.axes[-1].set_xticks([0])
        for axes in figure.axes[:-1]:
            axes.set_yticks([])
        figure.get_layout_engine().execute(figure)
        bottom, top = figure.axes[-1].get_ylim()
        for label in figure.axes[-1].get_yticklabels(which="both"):
            if label.get_text() and bottom <= label.get_position()[1] <= top:
                boxes.append(label.get_window_extent())

    monkeypatch.setattr(Figure, "savefig", measure_instead_of_saving)
    # Draw several panels, because the latency panel would be taller than usual on its own.
    columns: Any = {name: [1, 2] for name in ("second", "lacks_h1", "speed_h1/worker-0")}
    timeline_png.draw(Timeline("run", "seconds", 2, ["h1"], columns | {"p99_ms": [low, high]}, []))
    assert len(boxes) >= 2
    assert not any(a.overlaps(b) for a, b in combinations(boxes, 2))
