"""The checks before a stream starts, and its rate when some hosts have no files."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission import submit_job
from faultline.cluster.wc_client.job_hosts import HostError
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import Stream

HOSTS = ("h2", "h1", "h3")


class Cluster:
    """A fake cluster on which no folder exists. Any command but `check-folder` fails the test."""

    inventory = SimpleNamespace(origins=[SimpleNamespace(name=name) for name in HOSTS])

    def call(self, host: Any, request: Any) -> Any:
        assert request.command == "check-folder"
        raise HostError(host.name, f"{request.folder} does not exist")


def request(name: str = "", watch: str = "") -> JobRequest:
    stream = Stream(Schedule(0.0, 0.0, 1.0), watch=watch)
    return JobRequest("/in/*", name, stream=stream)


def test_a_missing_folder_is_refused_before_the_stream_is_submitted() -> None:
    cluster: Any = Cluster()
    with pytest.raises(HostError, match="h1: /new does not exist"):
        submit_job.submit_stream(cluster, request(watch="/new"))


def test_the_error_suggests_deleting_the_existing_job_if_a_stream_name_is_taken(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The existing job is stored as clicks.2, because a deleted job had the same name."""
    monkeypatch.setattr(job_lookup, "find", lambda *_: SimpleNamespace(name="clicks.2"))
    cluster: Any = Cluster()
    with pytest.raises(JobError, match=r"fab delete-job --job clicks\.2`"):
        submit_job.submit_stream(cluster, request(name="clicks"))


@pytest.mark.parametrize("files", [1, 2, 3, 7])
def test_a_stream_keeps_its_full_rate_if_some_hosts_have_no_files(files: int) -> None:
    shares = {host: range(files)[index::3] for index, host in enumerate(sorted(HOSTS))}
    schedule = submit_job.at_full_rate(
        Stream(Schedule(0.0, 10.0, 50.0, loop=True)), shares
    ).schedule
    sent = sum(
        number
        for index, share in enumerate(shares.values())
        for _, number in schedule.due(index, 3)
        if share
    )
    assert sent == pytest.approx(500, abs=1)
