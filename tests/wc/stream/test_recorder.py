"""The recording of a stream that runs for days."""

from __future__ import annotations

import json
from pathlib import Path

from wc.stream.recorder import halve


def test_a_halved_recording_has_the_whole_stream(tmp_path: Path) -> None:
    """Given seven lines, one of them without an answer of Redis, and half a line that a power cut
    left. Expect half of them, the last one among them, and each latency."""
    path = tmp_path / "samples.jsonl"
    rows = [{"at": at, "latency": {"total": {"250": 2, str(at): 1}}} for at in range(6)]
    path.write_text("".join(json.dumps(row) + "\n" for row in [*rows, {"at": 6}]) + '{"at')
    halve(path)
    kept = [json.loads(line) for line in path.read_text().splitlines()]
    assert [row["at"] for row in kept] == [1, 3, 5, 6]
    assert [row["latency"].get("total") for row in kept] == [
        *({"250": 4, str(at): 1, str(at + 1): 1} for at in (0, 2, 4)),
        None,
    ]
