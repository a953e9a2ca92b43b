"""Jobs on SSH hosts that have different files never skip or repeat any of them silently."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from http.server import ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

import pytest

from faultline.testing.host_network import inside
from tests.netns import TestCluster, ssh_cluster
from tests.wc.inputs.test_storage import TEXT, Handler

#: The tests share a cluster, and change it from "single" to "crdt" mode before removing a host.
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.xdist_group("files on each host"),
    pytest.mark.needs("openssh-client", "openssh-server"),
]


@pytest.fixture(scope="module")
def disk() -> Iterator[Path]:
    """A directory in which each host sees only its own subdirectory."""
    with TemporaryDirectory(dir="/var/tmp") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, disk: Path) -> Iterator[TestCluster]:
    tables = {"redis": {"replication": "single"}, "workers": {"per_host": 1}}
    with ssh_cluster(tmp_path_factory.mktemp("own"), 2, disk, **tables) as made:
        made.fab("provision")
        yield made


@pytest.fixture(scope="module")
def crdt(cluster: TestCluster) -> TestCluster:
    cluster.edit(lambda document: document["redis"].update(replication="crdt"))
    cluster.fab("provision")
    return cluster


def write(disk: Path, name: str, **texts: str) -> str:
    """Write a file with the same mtime on each given host, and return a glob for its directory."""
    for host, text in texts.items():
        path = disk / host / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        os.utime(path, (0, 0))
    return f"{(disk / name).parent}/*"


def test_files_that_would_be_skipped_are_refused(cluster: TestCluster, disk: Path) -> None:
    glob = write(disk, "logs/a", h1="one", h2="one")
    assert "count once" in cluster.fab("start-job", "--input", glob, "--name", "logs").stdout
    assert cluster.json("top", "--job", "logs")["words"] == [["one", 1]]
    write(disk, "logs/b", h2="two")
    update, stream = (
        ("start-job", "--update", "--name=logs"),
        ("stream", "--rate=9", "--input", glob),
    )
    for words in (update, stream):
        assert "logs/b on h2 is not on h1" in cluster.fab(*words, code=2).stderr
    write(disk, "logs/b", h1="six")
    assert "logs/b on h2 differs" in cluster.fab("start-job", "--input", glob, code=2).stderr
    refusal = cluster.fab("stream", "--watch", f"{disk}/logs", "--no-wait", code=2).stderr
    assert "files that arrive on h2 would not be counted" in refusal


def test_shared_files_are_checked_on_the_hosts_that_respond(
    cluster: TestCluster, disk: Path
) -> None:
    start = ("start-job", "--input", write(disk, "shared/a", h1="one", h2="two"))
    original = cluster.path.read_text()
    try:
        cluster.edit(lambda document: document.update(job={"shared_files": True}))
        assert "shared/a on h2 differs" in cluster.fab(*start, code=2).stderr
        write(disk, "shared/a", h2="one")
        cluster.edit(lambda document: document["hosts"][1].update(port=1))
        cluster.fab(*start)
        cluster.edit(lambda document: document.pop("job"))
        assert "Cannot tell whether h2 has files" in cluster.fab(*start, code=2).stderr
    finally:
        cluster.path.write_text(original)


def test_an_update_refuses_files_on_a_host_that_the_job_does_not_use(
    cluster: TestCluster, disk: Path, request: pytest.FixtureRequest
) -> None:
    cluster.fab("start-job", "--input", write(disk, "early/a", h1="one"), "--name", "early")
    request.getfixturevalue("crdt")
    write(disk, "early/b", h2="two")
    refusal = cluster.fab("start-job", "--update", "--name", "early", code=2).stderr
    assert "early/b on h2 is not on h1" in refusal


def test_a_url_is_counted_once(crdt: TestCluster) -> None:
    sshd = crdt.path.with_name("h1.pid").read_text().strip()
    with inside(Path(f"/proc/{sshd}/ns/net")):
        server = ThreadingHTTPServer(("198.18.0.1", 8000), Handler)
    with server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            answer = crdt.json("start-job", "--input", "http://198.18.0.1:8000/a.txt")
        finally:
            server.shutdown()
    assert max(dict(answer["words"]).values()) == max(Counter(TEXT.split()).values())


def test_verify_explains_that_a_removed_hosts_files_are_gone(crdt: TestCluster, disk: Path) -> None:
    jobs = {"apart": {"h2": "two"}, "alike": {"h1": "one", "h2": "two"}, "changed": {"h1": "one"}}
    for job, texts in jobs.items():
        crdt.fab("start-job", "--input", write(disk, f"{job}/a", **texts), "--name", job)
    write(disk, "changed/a", h1="three")
    crdt.fab("destroy", "--limit", "h2", "--yes")
    crdt.edit(lambda document: document["hosts"].pop())
    crdt.fab("provision")
    for job in jobs:
        reason = crdt.json("verify", "--job", job, code=2)["reason"]
        assert ("has changed" if job == "changed" else "files on h2 cannot be recounted") in reason
        assert "no longer in the inventory" in reason
        assert "--update" not in reason
