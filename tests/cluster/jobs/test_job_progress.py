"""Following a job until it finishes, even if some hosts are unreachable."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from faultline.cluster.jobs.progress import job_progress
from faultline.cluster.wc_client.job_hosts import HostError
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import HostProgress

ORIGINS = ["h1", "h2", "h3"]
SPEC = JobSpec("job", "/in/*", "whitespace", "strict", 1, 1, tuple(ORIGINS), True, 1.0)
DONE = {"phase": "done", "outcome": {"complete": True, "away": [], "dead": {}}}
FIGURES = {"splits": 2, "applied": 2, "bytes": 30, "counted": 30}


class Hosts:
    """A fake cluster. Each host in ``updates`` sends one update, and the rest are unreachable."""

    def __init__(self, updates: dict[str, dict[str, Any]]) -> None:
        self._updates = updates
        self.inventory = SimpleNamespace(host=lambda name: SimpleNamespace(name=name))

    def on_all(self, work: Any, hosts: list[Any]) -> dict[str, Any]:
        return {host.name: work(host) for host in hosts if host.name in self._updates}

    def origins(self, spec: JobSpec) -> list[Any]:
        return [self.inventory.host(name) for name in spec.origins]

    def follow(self, host: Any, _: Any) -> Iterator[HostProgress]:
        if host.name not in self._updates:
            raise HostError(host.name, "no such host")
        yield msgspec.convert(self._updates[host.name], HostProgress)

    def call(self, host: Any, request: Any) -> HostProgress:
        """Report on h3's splits, of which only h2 has a list."""
        if (host.name, getattr(request, "origin", "")) != ("h2", "h3"):
            raise HostError(host.name, "no copy of the manifest")
        return HostProgress(phase="converging", **FIGURES)


def test_a_host_is_reported_as_lost_if_it_fails_before_confirming_completion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(job_progress, "LAST_SECONDS", 0.2)
    hosts: Any = Hosts({"h1": DONE, "h2": DONE})
    progress = job_progress.follow(hosts, SPEC, lambda _: None)
    assert progress.ended
    assert progress.away == ["h3"]


def test_a_host_is_not_waited_for_if_the_job_finished_without_it(monkeypatch) -> None:
    monkeypatch.setattr(job_progress, "LAST_SECONDS", 3600)
    away = {"phase": "done", "outcome": DONE["outcome"] | {"away": ["h3"]}}
    hosts: Any = Hosts({"h1": away, "h2": away})
    progress = job_progress.follow(hosts, SPEC, lambda _: None)
    assert progress.away == ["h3"]


def test_the_totals_include_the_splits_of_a_lost_host() -> None:
    away = {"phase": "done", "outcome": DONE["outcome"] | {"away": ["h3"]}, **FIGURES}
    hosts: Any = Hosts({"h1": away, "h2": away})
    followed = job_progress.follow(hosts, SPEC, lambda _: None)
    for progress in (followed, job_progress.current_progress(hosts, SPEC)):
        assert (progress.settled, progress.total, progress.known_bytes) == (6, 6, 90)
        assert (progress.state, progress.away) == ("complete", ["h3"])


def test_a_job_has_not_ended_while_any_host_is_still_working_on_it() -> None:
    hosts: Any = Hosts(dict.fromkeys(ORIGINS, DONE))
    assert job_progress.current_progress(hosts, SPEC).ended
    hosts = Hosts({"h1": DONE, "h2": DONE, "h3": {"phase": "publishing"}})
    assert job_progress.current_progress(hosts, SPEC).state == "publishing"
