"""A retraction is refused, without changing the job, if no host has the counts to subtract."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from faultline.cluster.jobs import revise_job
from faultline.cluster.jobs.inputs.changed_files import Changes
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.wc_client.job_hosts import JobHosts
from wc.jobs.spec import JobSpec

HOSTS = ("h1", "h2", "h3")
SPEC = JobSpec("j", "/in/*.txt\n/in/b c", "whitespace", "strict", 1, 1, tuple(HOSTS), True, 1.0)


class Hosts:
    """A fake cluster for a retraction of h1's splits 1 and 2, which have been compacted.

    ``archived`` lists the splits whose counts are still in each host's archive.
    """

    def __init__(self, archived: dict[str, list[int]]) -> None:
        self.archived, self.asked = archived, list[str]()
        self.inventory = SimpleNamespace(hosts=HOSTS, host=lambda name: SimpleNamespace(name=name))

    def origins(self, spec: JobSpec) -> list[Any]:
        return [self.inventory.host(name) for name in spec.origins]

    def on_all(self, work: Any, hosts: Any = None) -> dict[str, Any]:
        return {name: work(SimpleNamespace(name=name)) for name in HOSTS}

    call_each = JobHosts.call_each

    def call(self, host: Any, request: Any) -> dict[str, Any]:
        self.asked.append(verb := request.command)
        if verb == "files":
            return {"revision": 0, "files": [["/in/1.txt"]] if host.name == "h1" else []}
        if verb == "revise":
            return {"counted": 0, "retracts": [1, 2] if host.name == "h1" else []}
        if verb == "lacking":
            kept = self.archived.get(host.name, [])
            return {o: sorted(set(seqs) - set(kept)) for o, seqs in request.splits.items()}
        return {}


def retract(monkeypatch: pytest.MonkeyPatch, hosts: Hosts, **options: str) -> Changes:
    monkeypatch.setattr(revise_job, "require", lambda *_: replace(SPEC, **options))
    monkeypatch.setattr(revise_job, "set_clocks", lambda _: None)
    return revise_job.retract(hosts, "j", "/in/1.txt").changes  # type: ignore[arg-type]


def test_a_retraction_can_combine_the_archives_of_several_hosts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hosts = Hosts({"h2": [2], "h3": [1]})
    assert retract(monkeypatch, hosts).retracted_splits == 2
    assert hosts.asked.count("activate") == 3


def test_a_retraction_is_refused_if_a_split_is_in_no_archive(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hosts = Hosts({"h2": [2]})
    with pytest.raises(JobError) as refused:
        retract(monkeypatch, hosts)
    assert "1 compacted split" in str(refused.value)
    assert "--replace --name j --input '/in/*.txt' --input '/in/b c'" in str(refused.value)
    assert "activate" not in hosts.asked


def test_a_retraction_is_refused_if_the_job_does_not_store_per_split_counts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hosts = Hosts({"h2": [2], "h3": [1]})
    with pytest.raises(JobError) as refused:
        retract(monkeypatch, hosts, commit="fcall")
    assert "retract 1 file from job j, because --commit fcall" in str(refused.value)
    assert str(refused.value).endswith("--input '/in/b c' --commit fcall`.")
    assert "revise" not in hosts.asked


def test_an_interrupted_retraction_completes_when_it_is_repeated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first attempt activated the revision only on h1, which had the retracted file."""

    class Interrupted(Hosts):
        def call(self, host: Any, request: Any) -> dict[str, Any]:
            answer = super().call(host, request)
            return answer | {"revision": int(host.name == "h1"), "files": [], "retracts": []}

    hosts = Interrupted({})
    retract(monkeypatch, hosts)
    assert hosts.asked.count("activate") == 3
