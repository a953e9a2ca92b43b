"""A stream's live view and final summary, computed from simulated measurements."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from faultline.cluster.jobs.progress import stream_results
from faultline.cluster.jobs.progress.job_progress import from_drivers
from faultline.cluster.jobs.progress.stream_results import StreamView, reporter
from faultline.cluster.runs.host_measurements import RunData
from faultline.cluster.runs.per_second import rows_since
from provision.agent.faults.engine import ActiveFault
from tests.cluster.runs import streams
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import JobSpec, Stream
from wc.protocol.job_progress import HostProgress, Outcome

STREAM = Stream(Schedule(streams.START, 120.0, 126.0, poisson=True), "shed")
SPEC = JobSpec(
    "clicks", "/in/*", "whitespace", "strict", 1, 1, tuple(streams.HOSTS), True, 1.0, stream=STREAM
)


def job_with(**updates):
    updates = {host: HostProgress(phase="counting", **one) for host, one in updates.items()}
    return from_drivers(SPEC, updates)


def test_the_summary_shows_throughput_latency_and_problems() -> None:
    rows = {host: rows_since(found, streams.START) for host, found in streams.stream().items()}
    found = stream_results.figures(SPEC, job_with(), RunData(streams.START, rows, {}, {}))
    files = sum(one[-1]["committed"] for one in rows.values())
    assert (found["files"], found["shed"]) == (files, 0)
    assert found["rate"] == pytest.approx(files / 120)
    assert 118 < found["seconds"] < 121
    latency = found["latency"]
    assert latency["p50_ms"] < latency["p90_ms"] < latency["p99_ms"] <= latency["max_ms"]
    dead = {"h1/7": {"error": "/in/7.txt has changed"}}
    progress = job_with(h1={"outcome": Outcome(dead=dead)})
    lines = stream_results.lines(
        "clicks", found | {"complete": True, "shed": 1, "waited": 2.0}, progress
    )
    assert lines[0].startswith(f"stream clicks: complete, {files:,} files at 126/s, counted in ")
    assert lines[2].startswith("p99 by stage: injection ")
    assert any("blocked for 2.0 s" in line for line in lines)
    assert any("1 file was shed" in line for line in lines)
    heading = lines.index("1 split failed:")
    assert lines[heading + 1] == "  h1/7: /in/7.txt has changed"


def test_the_summary_reports_missing_hosts_and_files_that_were_unsent_or_shed() -> None:
    rows = {host: rows_since(found, streams.START) for host, found in streams.stream().items()}
    del rows["h3"]
    progress = job_with(h1={"outcome": Outcome(complete=True, unsent=7)})
    found = stream_results.figures(
        SPEC, progress, RunData(streams.START, rows, {"h3": "no route"}, {})
    )
    lines = stream_results.lines("clicks", found, progress)
    assert lines[0].startswith("stream clicks: ended early, ")
    assert any("7 files were not sent" in line for line in lines)
    assert any("exclude the files sent by h3" in line for line in lines)
    rows["h1"][-1] = rows["h1"][-1] | {"shed": 2}
    found = stream_results.figures(SPEC, progress, RunData(streams.START, rows, {}, {}))
    assert (found["complete"], found["shed"]) == (False, 2)


@pytest.mark.parametrize("seconds", [6.0, 0.0], ids=["with a duration", "until all are sent"])
def test_the_sending_time_is_not_rounded_up_to_the_next_sample(seconds: float) -> None:
    """Two hosts send 6,000 files in 6 s, but the last files only appear in a later sample."""
    begins, rate = streams.START, 1500.0  # 1,000/s, scaled up because h3 has no files
    due = [0, *(min(3000, 500 * second + 400) for second in range(7))]
    sender = [{"at": begins + 0.8 + n, "due": number} for n, number in enumerate(due, -1)]
    rows = {"h1": sender, "h2": sender, "h3": [row | {"due": 0} for row in sender]}
    spec = replace(SPEC, stream=Stream(Schedule(begins, seconds, rate)))
    assert stream_results.seconds_due(spec, rows) == pytest.approx(6.0)


def test_a_stream_has_a_summary_even_if_nothing_was_measured() -> None:
    rows = {"h1": rows_since([], 0.0)}
    found = stream_results.figures(SPEC, job_with(), RunData(0.0, rows, {}, {}))
    assert (found["files"], found["rate"], found["latency"]["p99_ms"]) == (0, 0.0, None)
    assert "latency p50 -" in stream_results.lines("clicks", found, job_with())[1]


def test_the_live_view_fits_in_80_columns() -> None:
    view, rows = StreamView(SPEC), streams.stream()
    for second in (59, 60):
        origins = {host: {"sample": found[second]} for host, found in rows.items()}
        assert view.update(job_with(**origins))
        assert not view.update(job_with(**origins))
    text = "limited to 20 % of one core"
    fault = ActiveFault(
        id="a", fault="slow", traits=[], target="worker-0", text=text, seconds_left=17
    )
    view.faults = [("h1", fault)] * 4
    figures = view.figures()
    committed = [found[60]["committed"] - found[59]["committed"] for found in rows.values()]
    assert figures.counting_rate == pytest.approx(sum(committed))
    assert figures.in_flight == sum(found[60]["in_flight"] for found in rows.values())
    lines = view.lines()
    assert max(map(len, lines)) <= 80
    assert lines[-2:] == [
        "fault     h1 worker-0: limited to 20 % of one core, 17 s left",
        "          and 1 more",
    ]


def test_progress_is_printed_line_by_line_if_the_output_is_not_a_terminal(monkeypatch) -> None:
    monkeypatch.setattr("faultline.cluster.jobs.progress.stream_results.LINE_SECONDS", 0.0)
    out, rows = io.StringIO(), streams.stream()["h1"]
    with reporter(None, SPEC, out) as report:
        for second in (59, 60, 60):
            report(job_with(h1={"sample": rows[second]}))
    _, line = out.getvalue().splitlines()
    assert f"/s out, {rows[60]['in_flight']} in flight, p50 " in line
