"""Building a job's specification and submitting it to the hosts."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from faultline.cluster.jobs import job_lookup
from faultline.cluster.jobs.options.job_request import JobRequest
from faultline.cluster.jobs.submission import submit_job
from faultline.cluster.jobs.submission.build_spec import build_spec
from faultline.cluster.wc_client.job_hosts import HostError
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec
from wc.requests.job_requests import PrepareJob
from wc.requests.local_host import LocalHost

#: Host names. "peers" is also a key in the JSON request, so it could confuse the parser.
HOSTS = ("h1", "peers", "h3")


@pytest.mark.parametrize("shared", [True, False])
def test_a_host_stores_the_file_lists_of_its_peers_only_if_files_are_shared(
    tmp_path: Path, shared: bool
) -> None:
    # The file names contain pieces of JSON that resemble the request itself.
    shares = {
        host: [[f'/{host}", "peers": {{"\udc80\\', 7, number, "none", False]]
        for number, host in enumerate(HOSTS)
    }
    spec = JobSpec("job", '", "peers": ', "whitespace", "strict", 9, 1, HOSTS, shared, 1.0)
    for host in HOSTS:
        config: Any = SimpleNamespace(jobs=tmp_path / host, host=host)
        text = submit_job.Submission(spec, shares).to_json(host)
        PrepareJob(submission=text, activate=True).run(LocalHost(config))
    for host in HOSTS:
        folder = JobFolder(tmp_path / host / "job")
        assert folder.spec() == spec
        assert [[*file[:-1]] for file in folder.manifest().live] == shares[host]
        for other in set(HOSTS) - {host}:
            planned = folder.planned_manifest(other)
            files = planned and [[*file[:-1]] for file in planned.live]
            assert files == (shares[other] if shared else None)


@pytest.mark.parametrize(("files", "batch"), [(3000, 64), (30, 256)])
def test_a_batch_holds_fewer_splits_if_each_split_contains_many_files(
    files: int, batch: int
) -> None:
    """With 3,000 tiny files, each split holds 64 files. With 30 files, each split holds one."""
    workers = SimpleNamespace(per_host=2)
    inventory: Any = SimpleNamespace(workers=workers, hosts=())
    request = JobRequest("/in/*", "job", {"split_size": 1 << 20})
    shares = {"h1": [[f"/in/{number}", 14, 1, "none", False] for number in range(files)]}
    assert build_spec(inventory, request, shares).batch == batch


@pytest.mark.parametrize(("input_mib", "split_mib"), [(16, 2), (96, 24), (1024, 32)])
def test_a_large_input_gets_fewer_and_larger_splits(input_mib: int, split_mib: int) -> None:
    inventory: Any = SimpleNamespace(
        workers_of=lambda _: SimpleNamespace(per_host=2),
        hosts=[SimpleNamespace(name="h1")],
        cluster=SimpleNamespace(connection="ssh"),
    )
    shares = {"h1": [["/in/file", input_mib << 20, 1, "none", False]]}
    spec = build_spec(inventory, JobRequest("/in/*", "job", {}), shares)
    assert spec.split_bytes == split_mib << 20


def test_a_job_is_not_submitted_if_it_may_already_exist_on_an_unreachable_host(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """h1 may already have started a job with this name, which must not be overwritten."""
    prepared: list[str] = []

    def prepare(_: Any, __: Any, origins: list[str]) -> dict[str, Any]:
        prepared.extend(origins)
        return {name: HostError(name, "is down") if name == "h1" else {} for name in origins}

    spec = JobSpec("job", "/in/*", "whitespace", "strict", 9, 1, HOSTS, True, 1.0)
    lookup = job_lookup.Lookup(None, job_lookup.JobNames(unreachable=("h1",)))
    monkeypatch.setattr(job_lookup, "look_up", lambda *_: lookup)
    monkeypatch.setattr(submit_job, "files_by_origin", lambda *_: {host: [] for host in HOSTS})
    monkeypatch.setattr(submit_job, "build_spec", lambda *_: spec)
    monkeypatch.setattr(submit_job, "prepare", prepare)
    monkeypatch.setattr(submit_job, "set_clocks", lambda *_: None)
    request = JobRequest("/in/*", "job", {"split_size": 9})
    with pytest.raises(HostError, match="h1: is down"):
        submit_job.submit(SimpleNamespace(inventory=None), request, print)  # type: ignore[arg-type]
    assert prepared == ["h1"]


@pytest.mark.parametrize(
    ("connection", "max_memory", "megabytes", "compressed"),
    [
        ("ssh", "auto", 60, False),
        ("ssh", "auto", 70, True),
        ("netns", "auto", 70, False),
        ("netns", 1 << 28, 70, True),
        ("netns", "auto", 1100, True),
    ],
)
def test_counts_are_compressed_if_the_input_would_strain_the_network_or_memory(
    connection, max_memory, megabytes, compressed
):
    inventory = SimpleNamespace(
        workers=SimpleNamespace(per_host=2),
        hosts=(),
        redis_hosts=HOSTS,
        cluster=SimpleNamespace(connection=connection),
        redis=SimpleNamespace(max_memory=max_memory),
    )
    request = JobRequest("/in/*", "job", {"split_size": 1 << 20})
    shares = {"h1": [["/in/text", megabytes * 10**6, 1, "none", False]]}
    assert build_spec(inventory, request, shares).compressed == compressed
