"""A job's last words are those of its end, not those of a Redis that was set back since."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from faultline.jobs import start_job
from faultline.jobs.progress.job_progress import Progress
from provision.reporting.result import Listener


@pytest.mark.parametrize("last", [{"digest": "end"}, {}])
def test_words_of_an_earlier_state_are_passed_over(
    monkeypatch: pytest.MonkeyPatch, last: dict[str, str]
) -> None:
    # Given a replica that is empty, then half filled, then whole or of an earlier version
    answers = iter([{"digest": ""}, {"digest": "half"}, last | {"words": [("a", 2)]}])
    monkeypatch.setattr(start_job, "read_top_words", lambda *_: {"host": "h1", **next(answers)})
    monkeypatch.setattr(start_job, "RETRY_SECONDS", 0.0)
    progress = Progress({"h1": {"phase": "done", "outcome": {"state": "end"}}})
    cluster: Any = None
    _, words = start_job.final_words(cluster, "job", lambda: progress, 1, listener := Listener())
    # Expect its last answer, and one word of the wait
    assert words["words"] == [("a", 2)]
    (warning,) = listener.warnings
    assert "h1 to republish" in warning


def test_a_host_that_was_away_at_the_end_is_asked_last() -> None:
    cluster: Any = SimpleNamespace(
        inventory=SimpleNamespace(replicas=[SimpleNamespace(name=name) for name in ("h1", "h2")]),
        first=lambda _, hosts: {"host": hosts[0].name, "words": []},
    )
    progress = Progress({"h1": {"phase": "unreachable"}, "h2": {"outcome": {"state": "end"}}})
    assert start_job.final_words(cluster, "job", lambda: progress, 1, Listener())[1]["host"] == "h2"
