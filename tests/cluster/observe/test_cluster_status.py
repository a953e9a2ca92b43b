"""Combining the replicas' views of a job into one status, and formatting it."""

from __future__ import annotations

from typing import Any

import pytest

from faultline.cluster.jobs.progress.job_queries import job_state, latest
from faultline.cluster.observe import status_details
from faultline.cluster.observe.cluster_status import replica_status
from faultline.cluster.observe.job_details import JobDetails, job_details
from faultline.cluster.wc_client.split_rows import SplitRows
from faultline_common.reporting.formats import short_digest
from tests.cluster.jobs.test_job_state import OUTCOME, host_state, origin


def job(
    name: str = "books", created: float = 1.0, published: bool = True, **origins: list[int | None]
) -> dict[str, Any]:
    """Return one replica's view of a job. Each origin is given as [total, applied, dead]."""
    return {
        "name": name,
        "created": created,
        "digest": "d",
        "published": published,
        "outcome": OUTCOME if published else None,
        "dead": {},
        "stats": {"takeovers": 1, "duplicates": 0, "failures": 0},
        "origins": {host: origin(*splits) for host, splits in origins.items()},
    }


def details_of(name: str, answers: dict[str, Any]) -> JobDetails | None:
    state = job_state(name, answers)
    return state and job_details(state, SplitRows())


def test_the_progress_of_each_origin_is_taken_from_the_most_advanced_replica() -> None:
    """Each replica has only some of the other host's splits, and does not know their total."""
    one = job(h1=[5, 5, 0], h2=[None, 1, 0])
    two = job(h1=[None, 2, 0], h2=[4, 3, 0], published=False)
    found = details_of("books", {"h1": host_state(one), "h2": host_state(two)})
    assert found is not None
    assert (found["total"], found["applied"], found["complete"]) == (9, 8, False)
    assert found["origins"]["h2"] == {"total": 4, "applied": 3, "dead": 0}
    assert (found["ended"], found["state"]) == (False, "counting")
    assert found["stats"]["takeovers"] == 2
    assert found["stats"]["duplicates"] == 0


def test_a_job_is_complete_if_all_splits_are_applied_and_none_failed() -> None:
    whole = job(h1=[5, 5, 0])
    assert (details_of("books", {"h1": host_state(whole)}) or {})["complete"] is True
    with_failure = job(h1=[5, 4, 1]) | {"dead": {"h1/3": {"error": "not UTF-8"}}}
    found = details_of("books", {"h1": host_state(with_failure), "h2": host_state(whole)})
    assert found is not None
    assert found["complete"] is False
    assert found["dead"] == {"h1/3": {"error": "not UTF-8"}}


def test_a_job_has_no_total_until_a_replica_has_sealed_it() -> None:
    found = details_of("books", {"h1": host_state(job(h1=[None, 0, 0]))})
    assert found is not None
    assert found["total"] is None
    assert found["complete"] is False


def test_the_latest_job_is_the_newest_one_on_any_replica() -> None:
    """h1 was unreachable when the newer job started."""
    states = {
        "h1": host_state(job("old", 1.0, h1=[1, 1, 0])),
        "h2": host_state(job("new", 2.0, h1=[1, 0, 0])),
        "h3": host_state(None, reachable=False),
    }
    assert latest(states.values()) == "new"
    found = details_of("new", states)
    assert found is not None
    assert found["applied"] == 0
    assert replica_status("h1", states["h1"], job_state("new", states))["applied"] == 0
    assert replica_status("h1", states["h1"], job_state("old", states))["applied"] == 1
    assert replica_status("h3", states["h3"], job_state("new", states)) | {"redis": 0} == {
        "reachable": False,
        "applied": 0,
        "splits": None,
        "digest": "",
        "short_digest": short_digest(""),
        "missing": None,
        "twice": None,
        "published": False,
        "extent": None,
        "redis": 0,
        "error": "",
        "refuses": "",
    }


def test_a_cluster_without_jobs_has_no_latest_job() -> None:
    assert latest([host_state(None)]) == ""
    assert details_of("", {"h1": host_state(None)}) is None


@pytest.mark.parametrize(
    ("published", "extent", "text"),
    [
        (False, None, "no"),
        (True, None, "yes"),
        (True, {"words": 3, "distinct": 3}, "yes"),
        (True, {"words": 100_000, "distinct": 2_844_049}, "100,000 of 2,844,049"),
        (False, {"words": 1, "distinct": 2}, "no"),
    ],
)
def test_the_status_table_says_if_only_some_of_the_words_were_published(
    published: bool, extent: dict[str, int] | None, text: str
) -> None:
    assert status_details.published_label({"published": published, "extent": extent}) == text


@pytest.mark.parametrize(
    ("repairs", "text"),
    [
        ({"h1": (0, 0, 0, 0)}, "background repair: nothing copied so far"),
        (
            {"h1": (0, 0, 0, 0), "h2": (5, 5, 1200, 0)},
            "background repair: h2 copied 1.2 kB (5 splits)",
        ),
        (
            {"h1": (1, 1, 10, 0), "h3": (9000, 1, 10, 8999)},
            "background repair: h1 copied 10 B (1 split); "
            "h3 copied 10 B (1 split), deferred 8,999 to later rounds",
        ),
    ],
)
def test_the_repair_summary_says_what_each_host_copied(
    repairs: dict[str, tuple[int, ...]], text: str
) -> None:
    names = ("missing", "copied", "bytes", "dropped")
    found = {host: dict(zip(names, row, strict=True)) for host, row in repairs.items()}
    assert status_details.background_repair_line(found) == text


def checkpoint(seconds_ago: float, error: str = "") -> dict[str, Any]:
    return {
        "seconds_ago": seconds_ago,
        "milliseconds": 12.3,
        "fork_milliseconds": 0.42,
        "bytes": 1_234_567,
        "error": error,
    }


@pytest.mark.parametrize(
    ("history", "text"),
    [
        (
            [checkpoint(13.0), checkpoint(3.2)],
            "h1: checkpoint 3 s ago, 12 ms + fork 0.4 ms, 1.2 MB",
        ),
        (
            [checkpoint(23.0, "full"), checkpoint(13.0), checkpoint(3.0, "no space left")],
            "h1: checkpoint 13 s ago, 12 ms + fork 0.4 ms, 1.2 MB; "
            "2 of 3 failed, most recently 3 s ago: no space left",
        ),
        (
            [checkpoint(3.0, "full")],
            "h1: no checkpoint; 1 of 1 failed, most recently 3 s ago: full",
        ),
    ],
)
def test_the_checkpoint_line_shows_the_last_success_and_any_failures(
    history: list[dict[str, Any]], text: str
) -> None:
    assert status_details.checkpoint_line("h1", history) == text
