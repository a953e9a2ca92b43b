"""Load timeline data from a run's directory. Times are in seconds since the start of the run."""

from __future__ import annotations

import csv
import json
import time
from collections import defaultdict
from dataclasses import dataclass
from textwrap import shorten
from typing import Any

from cgroups.common.wording import plural
from faultline.runs.run import Run
from provision.reporting.formats import format_duration

#: The maximum length of a finding, so that it fits on one line of the image.
FINDING = 150


@dataclass(frozen=True)
class Timeline:
    title: str
    axis: str
    """The label for the time axis."""
    length: float
    hosts: list[str]
    columns: dict[str, list[float | None]]
    """The columns of samples.csv."""
    events: list[dict[str, Any]]
    finding: str = ""
    """The reason for an invalid or unknown verdict."""


def read(run: Run) -> Timeline:
    """Load a run's timeline. Call this inside `RunFolders.as_owner`."""
    facts = run.facts
    start, length = facts["start"], facts["end"] - facts["start"]
    columns: dict[str, list[float | None]] = defaultdict(list)
    with (run.path / "samples.csv").open(newline="") as samples:
        for row in csv.DictReader(samples):
            for name, value in row.items():
                columns[name].append(float(value) if value else None)
    if facts["kind"] == "job":  # all inputs arrive at once, and that spike would dwarf the rest
        columns.pop("in", None)
    events = [json.loads(line) for line in (run.path / "events.jsonl").read_text().splitlines()]
    for event in events:
        event["at"] = min(length, max(0.0, event["at"] - start))
        if event["until"] is not None:
            event["until"] = min(length, max(0.0, event["until"] - start))
        if event["kind"] == "backpressure":
            # Older runs give the seconds spent blocked, which would contradict the bar's length.
            share = f" ({event['text']})" if "%" in event["text"] else ""
            event["text"] = (
                f"backpressure for {format_duration(event['until'] - event['at'])}{share}"
            )
    unit = {"stream": "file", "history": "operation"}.get(facts["kind"], "split")
    inputs = plural(int(facts["inputs"]), unit)
    verdict = "".join(f", {text}" for text in (run.verdict, *run.unseen) if text)
    title = f"{facts['kind']} {facts['name']}: {inputs} in {format_duration(length)}{verdict}"
    if missing := facts.get("missing"):
        title += f" (no data from {', '.join(missing)})"
    start_time = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(start))
    axis = f"seconds since {start_time} (cluster {facts['cluster']})"
    lanes = dict.fromkeys([*facts["hosts"], *(event["host"] for event in events)])
    finding = shorten("" if run.verdict == "valid" else run.reason, FINDING, placeholder=" ...")
    return Timeline(title, axis, length, list(lanes), dict(columns), events, finding)
