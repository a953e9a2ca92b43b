"""The layout of a timeline: its panels, fault bands and labels."""

from __future__ import annotations

import json
import re
from io import BytesIO
from itertools import combinations
from pathlib import Path

from matplotlib.image import imread

from faultline.cluster.faults.registry import KINDS
from faultline.cluster.observe.timeline import (
    chart_panels,
    timeline_chart,
    timeline_html,
    timeline_png,
)
from faultline.cluster.observe.timeline.event_lanes import lay_out_events
from faultline.cluster.observe.timeline.timeline_chart import Timeline, read_timeline
from faultline.cluster.runs.events import Event, event
from faultline.cluster.runs.run_folders import Run
from tests.support.records import run_facts


def timeline(*events: Event, **columns: list[float | None]) -> Timeline:
    return Timeline("a run", "seconds", 100.0, ["h1", "h2"], columns, list(events))


def band(at: float, until: float | None, host: str = "h1", kind: str = "partition") -> Event:
    traits = KINDS[kind].traits if kind in KINDS else ()
    return event(host, kind, "10 letters", at, until) | {"traits": traits}


def colour(kind: str) -> str:
    return timeline_chart.colour_of(band(0, 1, kind=kind))


def test_panels_without_data_are_left_out() -> None:
    """The run has no latencies, no shed files, and a Redis on h2 that never responded."""
    nothing: list[float | None] = [None, None]
    found = chart_panels.panels(
        timeline(second=[1, 2], out=[3, 0], shed=[0, 0], p50_ms=nothing, redis_h1=[5, None],
                 redis_h2=nothing),
        everything=True,
    )  # fmt: skip
    shown = {panel.title: [line.label for line in panel.lines] for panel in found}
    assert shown == {"inputs per second": ["out"], "Redis memory (MB)": ["h1"]}


def test_the_main_panels_come_first_and_the_others_only_on_request() -> None:
    changing = ("second", "out", "p99_ms", "speed_h1/worker-0", "lacks_h1")
    run = timeline(workers=[6, 6], **{name: [1, 2] for name in changing})
    found = [panel.lines[0].column for panel in chart_panels.panels(run, everything=True)]
    assert found == ["lacks_h1", "speed_h1/worker-0", "p99_ms", "out"]
    assert chart_panels.panels(run) == chart_panels.panels(run, everything=True)[:3]
    assert "--all" in chart_panels.caption(run, chart_panels.panels(run))


def test_a_history_shows_operations_and_latency_even_if_they_are_steady() -> None:
    run = timeline(second=[1, 2], answered=[10, 10], p99_ms=[5, 5])
    assert [panel.title for panel in chart_panels.panels(run)] == [
        "operations per second",
        "latency (ms)",
    ]
    assert "--all" not in chart_panels.caption(run, chart_panels.panels(run))


def test_dropped_files_are_always_shown() -> None:
    (panel,) = chart_panels.panels(timeline(second=[1, 2], out=[3, 3], shed=[0, 4]))
    assert [line.label for line in panel.lines] == ["out", "shed"]


def test_a_fault_on_several_hosts_is_drawn_as_one_band() -> None:
    partition, slow = colour("partition"), colour("slow-worker")
    found = timeline_chart.bands(
        timeline(band(1, 5), band(2, 6, "h2"), band(4, 5, kind="slow-worker"), band(8, 9))
    )
    assert found == [(slow, 4, 5), (partition, 1, 6), (partition, 8, 9)]


def test_a_partition_keeps_its_colour_where_another_fault_overlaps_it() -> None:
    def middle_of_panel(*events: Event) -> list[float]:
        picture = imread(BytesIO(timeline_png.draw(timeline(*events, second=[100], answered=[1]))))
        return list(picture[-100, 700])

    partition, slow = band(10, 90), band(20, 80, kind="slow-worker")
    assert middle_of_panel(partition, slow) == middle_of_panel(partition) != middle_of_panel(slow)


def test_a_fault_has_the_same_style_whichever_process_it_targets() -> None:
    assert colour("pause") == colour("pause-worker") != colour("other")
    moments = [band(1, None, kind=kind) for kind in ("kill", "kill-redis")]
    assert timeline_chart.kills(timeline(*moments)) == [1, 1]
    assert len({timeline_chart.mark(moment) for moment in moments}) == 1


def test_event_labels_do_not_overlap() -> None:
    """If a label is wider than its event's bar, it is placed beside the bar in a free lane."""
    spans = [(0, 5), (2, 30), (15, 16), (95, 99), (97, 100), (40, 41)]
    lanes = lay_out_events(timeline(*(band(*s) for s in spans), band(0, 9, "h2")), 0.01)
    taken = []
    for label in lanes.bars:
        at, until = label.at, label.until
        text = label.text_at - 12 * label.is_text_before
        assert 0 <= text <= 100 - 12
        assert text == at or text >= until or text + 12 <= at
        taken.append((label.lane, min(at, text), max(until, text + 12)))
    for (lane, at, until), (other, start, end) in combinations(taken, 2):
        assert lane != other or until <= start or end <= at
    assert lanes.first_by_host == {"h1": 0, "h2": 4}
    assert lanes.count == 6
    assert {lane for lane, _, _ in taken} == {1, 2, 3, 5}


def test_backpressure_has_one_lane_below_the_faults_and_shades_nothing() -> None:
    spans = [band(at, until, kind="backpressure") for at, until in ((0, 2), (3, 4), (5, 90))]
    run = timeline(*spans, band(10, 20))
    assert timeline_chart.bands(run) == [(colour("partition"), 10, 20)]
    found = [(label.lane, label.text) for label in lay_out_events(run, 0.01).bars]
    assert found == [(1, "10 letters"), (2, ""), (2, ""), (2, "10 letters")]


def test_a_backpressure_label_gives_the_length_of_its_line(tmp_path: Path) -> None:
    recorded = band(10, 70, kind="backpressure") | {"text": "files held back 18% of the time"}
    (tmp_path / "events.jsonl").write_text(json.dumps(recorded))
    (tmp_path / "samples.csv").touch()
    (found,) = read_timeline(Run(tmp_path, run_facts(kind="stream", end=60))).events
    assert found["text"] == "backpressure for 50.0 s (files held back 18% of the time)"


def test_the_lines_in_a_panel_differ_in_more_than_colour() -> None:
    page = timeline_html.draw(timeline(second=[1], lacks_h1=[1], lacks_h2=[1], lacks_h3=[1]))
    assert len(set(re.findall(r'"dash":"([^"]+)","shape":"vh"', page))) == 3


def test_a_long_legend_stays_inside_the_image() -> None:
    moments = [band(1, 2, kind=kind) | {"until": None} for kind in timeline_chart.MARKS]
    picture = imread(BytesIO(timeline_png.draw(timeline(*moments, second=[100], answered=[1]))))
    assert (picture[:, 0] == 1).all()  # the left edge is blank
    assert (picture[-100, :200] < 1).any()  # the legend has not pushed the panels aside


def test_a_translucent_bar_uses_an_rgba_colour() -> None:
    """Plotly 6 rejects hex colours that have an alpha channel."""
    assert ', 0.47)","width":15' in timeline_html.draw(timeline(band(1, 5)))
