"""The close-up of a violation: which operations it shows, and where."""

from __future__ import annotations

import math
import warnings
from collections.abc import Sequence
from itertools import permutations
from pathlib import Path
from typing import Any

from faultline.cluster.observe.timeline import close_up_layout, timeline_html, timeline_png
from faultline.cluster.observe.timeline.close_up_layout import Bar, CloseUp, end_point, start_point
from faultline.cluster.observe.timeline.timeline_chart import read_timeline
from faultline.cluster.runs.record_history import keep_history
from faultline.cluster.runs.run_folders import Run
from faultline.history.checker import judge
from faultline.history.operation import OK, Operation
from provision.inventory.inventory_file import load
from tests.support.records import fault_record

START = 1_798_107_735


def done(client: str, kind: str, value: Any, at: float, key: str = "x") -> Operation:
    return Operation(client, kind, key, START + at, START + at + 0.001, OK, value)


def stale_read(clients: int = 2, value: str = "new", client: str = "b") -> list[Operation]:
    """Return a read that misses a write from 20 s earlier, among operations on another key."""
    others = [
        done(f"c{number}", "read", None, tick / 2 + number / 10_000, "other")
        for number in range(clients)
        for tick in range(60)
    ]
    guilty = [done("a", "write", "old", 1.1), done("a", "write", value, 5.1)]
    return [*others, *guilty, done(client, "read", "old", 25.1)]


def saved(folder: Path, history: Sequence[Operation]) -> Run:
    (inventory := folder / "inventory.toml").write_text(
        f'[cluster]\nname = "lab"\nhosts = 1\n[runs]\nfolder = "{folder}/runs"\n'
    )
    verdict = judge(history, faults=[fault_record(START + 4, START + 8)])
    run = Run.load(keep_history(load(str(inventory)), "test", history, verdict, {}))
    assert run
    return run


def close_up_of(run: Run) -> tuple[CloseUp, list[Bar]]:
    close_up = read_timeline(run).close_up
    assert close_up
    return close_up, close_up.bars


def test_short_operations_that_are_far_apart_are_as_wide_as_their_labels(tmp_path: Path) -> None:
    close_up, bars = close_up_of(saved(tmp_path, stale_read()))
    assert list(close_up.lanes) == ["a", "b", "c0", "c1"]
    assert [bar.lines for bar in bars if bar.is_guilty] == [
        ["write 'x' 'old'", "1.100 to 1.101 s"],
        ["write 'x' 'new'", "5.100 to 5.101 s"],
        ["read 'x': 'old'", "25.100 to 25.101 s"],
    ]
    assert close_up.spans == [("pause", "h1 node paused", 4, 8, ["freezes"])]
    for bar in bars:
        left = close_up.x[start_point(bar.operation)]
        right = close_up.x[end_point(bar.operation)]
        assert right - left > close_up_layout.CHARACTER_WIDTH * max(map(len, bar.lines))
    for first, second in permutations((bar.operation for bar in bars), 2):
        is_left = close_up.x[end_point(first)] < close_up.x[start_point(second)]
        assert is_left == (first.ended < second.began)


def test_every_operation_in_the_window_is_shown_or_counted(tmp_path: Path) -> None:
    history = stale_read()
    close_up, bars = close_up_of(saved(tmp_path, history))
    first, last = min(close_up.x)[0], max(close_up.x)[0]
    inside = sum(first <= one.began - START <= last for one in history)
    assert 3 < len(bars) < inside == len(bars) + sum(gap.number for gap in close_up.omitted)


def test_a_read_of_a_set_names_the_element_that_it_lacks(tmp_path: Path) -> None:
    """NaN is not valid JSON, so this also needs the slower way of reading the history."""
    history = [done("a", "add", 1, 0), done("a", "add", math.nan, 1)]
    _, bars = close_up_of(saved(tmp_path, [*history, done("b", "read_all", [math.nan], 9)]))
    assert [bar.lines[:2] for bar in bars][1:] == [
        ["add 'x' nan"],
        ["read_all 'x': 1 element", "without 1"],
    ]


def test_the_heading_of_the_page_keeps_a_key_as_text(tmp_path: Path) -> None:
    history = [done("a", "write", 1, 0, "<b>v</b>"), done("b", "read", 2, 1, "<b>v</b>")]
    timeline = read_timeline(saved(tmp_path, history))
    heading = timeline_html.draw(timeline).partition("<h1")[2].partition("</h1>")[0]
    assert "'&lt;b&gt;v&lt;/b&gt;'" in heading


def test_values_in_any_script_are_drawn_without_warnings(tmp_path: Path) -> None:
    history = [done("東京", "write", "日本語" * 20, 0), done("b", "read", "中文\ufdd0", 1)]
    timeline = read_timeline(saved(tmp_path, history))
    with warnings.catch_warnings(action="error"):
        timeline_png.draw(timeline)
        assert "日本語" in timeline_html.draw(timeline)


def test_hundreds_of_clients_do_not_make_the_picture_larger(tmp_path: Path) -> None:
    close_up, _ = close_up_of(saved(tmp_path, stale_read(clients=300)))
    assert len(close_up.lanes) == close_up_layout.MAX_LANES == 302 - close_up.hidden["client"]
    assert {"a", "b"} < close_up.lanes.keys()
    assert round(close_up.width) == close_up_layout.WIDTH
