"""Downsampling the metrics of a stream that runs for days."""

from __future__ import annotations

import json
from pathlib import Path

from faultline_common.files import checked_json
from wc.driver.recorder import halve


def test_halving_a_recording_keeps_the_last_sample_and_all_latencies(tmp_path: Path) -> None:
    """The last sample has no latencies, and is followed by a partly written line."""
    path = tmp_path / "samples.jsonl"
    rows = [{"at": at, "latency": {"total": {"250": 2, str(at): 1}}} for at in range(6)]
    checked_json.append(path, [*rows, {"at": 6}])
    path.write_bytes(path.read_bytes() + checked_json.encode({"at": 7})[:-3])
    halve(path)
    kept = [json.loads(line) for line in path.read_text().splitlines()]
    assert [row["at"] for row in kept] == [1, 3, 5, 6]
    assert [row["latency"].get("total") for row in kept] == [
        *({"250": 4, str(at): 1, str(at + 1): 1} for at in (0, 2, 4)),
        None,
    ]
