"""Drawing timelines as PNG images and HTML pages. The pages are checked in a real browser."""

from __future__ import annotations

import json
from itertools import pairwise
from pathlib import Path

import pytest
from selenium import webdriver

from faultline.cluster.jobs.progress.run_recording import csv_text
from faultline.cluster.observe.timeline import (
    chart_panels,
    timeline_chart,
    timeline_html,
    timeline_png,
)
from faultline.cluster.observe.timeline.timeline_chart import Timeline
from faultline.cluster.runs import events
from faultline.cluster.runs.per_second import per_second_table, rows_since
from faultline.cluster.runs.run_folders import Run
from tests.cluster.observe.test_timeline_close_up import saved, stale_read
from tests.cluster.runs import streams
from tests.support.browser import browser  # noqa: F401 - a fixture
from tests.support.netns import poll
from tests.support.records import run_facts

pytestmark = [pytest.mark.needs("chromium", "chromium-driver"), pytest.mark.xdist_group("browser")]


@pytest.fixture(scope="module")
def stream(tmp_path_factory: pytest.TempPathFactory) -> Timeline:
    """The timeline of a two-minute stream with a slow worker, a partition and a killed Redis."""
    path = tmp_path_factory.mktemp("stream")
    rows = {host: rows_since(found, streams.START) for host, found in streams.stream().items()}
    end = streams.START + streams.SECONDS
    happened = [events.of_fault(fault, end) for fault in streams.FAULTS]
    happened += [event for host, found in rows.items() for event in events.of_rows(host, found)]
    happened.sort(key=lambda event: event["at"])
    (path / "events.jsonl").write_text("".join(f"{json.dumps(one)}\n" for one in happened))
    (path / "samples.csv").write_text(csv_text(per_second_table(rows)))
    facts = run_facts(name="tweets", kind="stream", inputs=15177)
    times = {"start": streams.START, "end": end, "hosts": dict.fromkeys(rows, "")}
    return timeline_chart.read_timeline(Run(path, facts | times))


def test_the_image_is_a_png_1600_pixels_wide(stream: Timeline) -> None:
    drawn = timeline_png.draw(stream)
    assert drawn[:8] == b"\x89PNG\r\n\x1a\n"
    assert int.from_bytes(drawn[16:20], "big") == 1600


def test_the_page_draws_the_whole_timeline_without_network_access(
    stream: Timeline,
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    page = tmp_path / "timeline.html"
    page.write_text(timeline_html.draw(stream, everything=True))
    browser.get(page.as_uri())
    lines = sum(len(panel.lines) for panel in chart_panels.panels(stream, everything=True))
    assert lines == 16
    lasting = sum(event["until"] is not None for event in stream.events)
    drawn = """
        const wide = line => line.getBBox().width > 0
        return [...document.querySelectorAll(".scatterlayer .trace")]
            .filter(trace => [...trace.querySelectorAll(".js-line")].some(wide)).length
    """
    poll(lambda: browser.execute_script(drawn) == lines + lasting + 1)  # 1 for backpressure
    text = browser.find_element("tag name", "body").text
    for shown in (stream.title, "no packets from h1, h2", "latency (ms)", "Redis started", "p99.9"):
        assert shown in text
    requests = "return performance.getEntriesByType('resource').map(entry => entry.name)"
    assert browser.execute_script(requests) == []
    assert browser.get_log("browser") == []


def test_every_panel_on_the_page_has_a_time_axis_and_shows_values_under_the_pointer(
    stream: Timeline,
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    page = tmp_path / "timeline.html"
    page.write_text(timeline_html.draw(stream))
    browser.get(page.as_uri())
    ticks = "//*[local-name() = 'text' and . = '100 s']"
    poll(lambda: len(browser.find_elements("xpath", ticks)) == 1 + len(chart_panels.panels(stream)))
    top_panel = browser.find_element("css selector", ".nsewdrag[data-subplot$='y2']")
    webdriver.ActionChains(browser).move_to_element(top_panel).perform()
    poll(lambda: "p99.9" in browser.find_element("css selector", ".hoverlayer").text)


def test_latency_labels_on_the_page_do_not_overlap(
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    """If a log axis spans about one power of ten, Plotly's default is to label every minor tick."""
    page = tmp_path / "timeline.html"
    timeline = Timeline("run", "seconds", 2, ["h1"], {"second": [1, 2], "p99_ms": [11, 95]}, [])
    page.write_text(timeline_html.draw(timeline))
    browser.get(page.as_uri())
    poll(lambda: len(browser.find_elements("css selector", ".y2tick")) >= 2)
    boxes = [label.rect for label in browser.find_elements("css selector", ".y2tick")]
    boxes.sort(key=lambda box: box["y"])
    assert all(upper["y"] + upper["height"] <= lower["y"] for upper, lower in pairwise(boxes))


def test_a_run_without_any_samples_can_still_be_drawn() -> None:
    empty = Timeline("a run", "seconds", 0.4, list(streams.HOSTS), {}, [])
    assert timeline_png.draw(empty)
    assert "a run" in timeline_html.draw(empty)


def test_text_from_clients_is_not_interpreted_as_markup(
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    text = "<a href='#x'>v</a> &amp; %{x} $\\frac$"
    happened = [
        events.event(text, "witness", f"bar {text}", 0, 10),
        events.event(text, "kill", f"mark {text}", 5),
    ]
    timeline = Timeline(text, text, 10, [text], {}, happened, text)
    assert timeline_png.draw(timeline)
    page = tmp_path / "timeline.html"
    page.write_text(timeline_html.draw(timeline))
    browser.get(page.as_uri())
    poll(lambda: browser.find_elements("css selector", ".textpoint"))
    browser.execute_script(
        "Plotly.Fx.hover(document.querySelector('.js-plotly-plot'), {xval: 5}, 'xy')"
    )
    shown = "return [...document.querySelectorAll(arguments[0])].map(e => e.textContent).join()"
    poll(lambda: f"mark {text}" in browser.execute_script(shown, ".hoverlayer text"))
    for selector in (".gtitle", ".xtitle", ".ytick", ".textpoint"):
        assert text in browser.execute_script(shown, selector)
    assert f"bar {text}" in browser.execute_script(shown, ".hoverlayer text")
    assert browser.find_elements("css selector", "svg a") == []


def test_the_page_of_an_invalid_history_opens_on_the_violation_and_keeps_values_as_text(
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    text = "<b>$v$</b>"
    timeline = timeline_chart.read_timeline(saved(tmp_path, stale_read(value=text, client=text)))
    assert int.from_bytes(timeline_png.draw(timeline)[16:20], "big") == 1600
    page = tmp_path / "timeline.html"
    page.write_text(timeline_html.draw(timeline))
    browser.get(page.as_uri())
    picture = browser.find_element("id", "violation")
    assert picture.rect["y"] < 200
    for shown in (f"write 'x' '{text}'", "25.100 to 25.101 s", "h1 node paused, 4.0 to 8.0 s"):
        assert shown in picture.text
    tooltips = [
        one.get_attribute("textContent") for one in picture.find_elements("css selector", "title")
    ]
    assert f"{text}: read 'x': 'old'\n25.100000 to 25.101000 s" in tooltips
    assert picture.find_elements("css selector", "b") == []
    browser.find_element("link text", "see the whole run").click()
    assert browser.find_element("css selector", ":target").text.startswith("The whole run")
    assert browser.get_log("browser") == []
