"""`start-job` returns a job's final counts, even if a replica rolls back after the job ends."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from faultline.cluster.jobs.progress import final_counts
from faultline.cluster.jobs.progress.job_state import JobState
from faultline_common.reporting.result import Listener
from wc.protocol.job_progress import Outcome


def test_start_job_warns_once_and_retries_while_the_counts_are_stale(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # The replica is empty at first, then half restored, then complete.
    answers = iter([{"digest": ""}, {"digest": "half"}, {"digest": "end", "words": [("a", 2)]}])
    monkeypatch.setattr(final_counts, "read_top_words", lambda *_: {"host": "h1", **next(answers)})
    monkeypatch.setattr(final_counts, "RETRY_SECONDS", 0.0)
    progress = JobState("job", "complete", {}, outcomes={"h1": Outcome(state="end")})
    cluster: Any = None
    listener = Listener()
    _, words = final_counts.wait_for_final_counts(cluster, "job", lambda: progress, 1, listener)
    assert words["words"] == [("a", 2)]
    (warning,) = listener.warnings
    assert "h1 to republish" in warning


def test_a_host_is_queried_last_if_it_was_unreachable_when_the_job_finished() -> None:
    cluster: Any = SimpleNamespace(
        inventory=SimpleNamespace(replicas=[SimpleNamespace(name=name) for name in ("h1", "h2")]),
        first=lambda _, hosts: {"host": hosts[0].name, "words": [], "digest": "end"},
    )
    progress = JobState("job", "complete", {}, outcomes={"h2": Outcome(state="end")})
    _, words = final_counts.wait_for_final_counts(cluster, "job", lambda: progress, 1, Listener())
    assert words["host"] == "h2"
