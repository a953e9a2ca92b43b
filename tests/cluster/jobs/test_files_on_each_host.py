"""When SSH hosts have different files, a job never silently skips a file or counts it twice."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterator
from http.server import ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

import pytest

from faultline.cluster.dispatch.home_network import switched_to
from provision.connect.rosters import ROSTER, Roster, shared_settings
from tests.end_to_end.support import wait_until_ready
from tests.support.netns import ssh_cluster
from tests.wc.inputs.test_storage import TEXT, Handler

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.xdist_group("files on each host"),
    pytest.mark.needs("openssh-client", "openssh-server"),
]


@pytest.fixture(scope="module")
def disk() -> Iterator[Path]:
    """A directory whose contents differ by host. Each host sees its own subdirectory there."""
    with TemporaryDirectory(dir="/var/tmp") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def provisioned(tmp_path_factory, disk):
    """Two SSH hosts, each of which counts its own files."""
    tables = {"workers": {"per_host": 1}, "repair": {"interval_seconds": 0}}
    with ssh_cluster(tmp_path_factory.mktemp("own"), 2, disk, **tables) as cluster:
        cluster.fab("provision")
        wait_until_ready(cluster)
        yield cluster


@pytest.fixture
def cluster(provisioned):
    return as_if_provisioned(provisioned)


@pytest.fixture
def single(cluster):
    """The same hosts with replication = "single", so that new jobs only count the files on h1."""
    redis = {"replication": "single"}
    return as_if_provisioned(cluster.edited_copy(lambda document: document.update(redis=redis)))


def as_if_provisioned(cluster):
    """Update only the rosters. That is enough, because the controller chooses a job's hosts."""
    inventory = cluster.inventory
    roster = Roster(inventory.hosts, settings=shared_settings(inventory))
    for host in inventory.hosts:
        (cluster.folder(host.name) / "etc" / ROSTER).write_bytes(roster.encode())
    return cluster


def write(disk: Path, name: str, **texts: str) -> str:
    """Write a file with the same mtime on each given host, and return a glob for its directory."""
    for host, text in texts.items():
        path = disk / host / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
        os.utime(path, (0, 0))
    return f"{(disk / name).parent}/*"


def test_a_job_is_refused_if_it_would_skip_files_on_another_host(single, disk):
    glob = write(disk, "logs/a", h1="one", h2="two")
    assert "logs/a on h2 differs" in single.error("start-job", "--input", glob)
    write(disk, "logs/b", h2="two")
    assert "logs/b on h2 is not on h1" in single.error("stream", "--rate=9", "--input", glob)
    message = single.error("stream", "--watch", f"{disk}/logs", "--no-wait")
    assert "files that arrive on h2 would not be counted" in message


def test_a_job_can_start_if_the_other_host_has_no_matching_files(single, disk):
    glob = write(disk, "only-h1/a", h1="one")
    assert single.call("start-job", "--input", glob, "--no-wait")["attached"] is False


def test_a_file_is_counted_once_if_both_hosts_have_identical_copies(cluster, single, disk):
    glob = write(disk, "copies/a", h1="one", h2="one")
    done = single.fab("start-job", "--input", glob, "--name", "copies", "--json")
    assert "count once" in done.stderr
    assert json.loads(done.stdout)["words"] == [["one", 1]]

    # The job stays on h1 even if the inventory now says "crdt". Updating the job would skip this
    # new file on h2, so the update is refused.
    write(disk, "copies/b", h2="two")
    message = as_if_provisioned(cluster).error("start-job", "--update", "--name", "copies")
    assert "copies/b on h2 is not on h1" in message
    assert "Start a new job" in message


def test_a_file_that_both_hosts_see_is_refused_but_separate_copies_are_counted(cluster, disk):
    glob = write(disk, "twice/a", h1="one", h2="one")
    assert cluster.call("start-job", "--input", glob, "--name", "twice")["words"] == [["one", 2]]

    write(disk, "twice/b", h1="two")
    (disk / "h2/twice/b").hardlink_to(disk / "h1/twice/b")
    for command in (
        ("start-job", "--input", glob),
        ("start-job", "--update", "--name", "twice"),
        ("stream", "--rate=9", "--input", glob),
    ):
        message = cluster.error(*command)
        assert "twice/b" in message
        assert "shared_files = true" in message


def test_shared_files_are_compared_only_on_reachable_hosts(single, disk):
    start_job = ("start-job", "--input", write(disk, "shared/a", h1="one", h2="two"))
    shared = single.edited_copy(lambda document: document.update(job={"shared_files": True}))
    assert "shared/a on h2 differs" in shared.error(*start_job)

    # If h2 is unreachable, the job can start only because the inventory says that files are shared.
    shared.edit(lambda document: document["hosts"][1].update(port=1))
    shared.call(*start_job, "--no-wait")
    unshared = shared.edited_copy(lambda document: document.pop("job"))
    assert "Cannot tell whether h2 has files" in unshared.error(*start_job)


def test_ssh_hosts_run_nothing_for_an_outdated_inventory_except_healing(cluster, disk):
    outdated = cluster.edited_copy(lambda document: document["hosts"].pop())
    glob = write(disk, "skipped/a", h1="one", h2="two")
    assert "host h2" in outdated.error("start-job", "--input", glob, "--name", "skipped")
    assert not (cluster.folder("h1") / "jobs/skipped").exists()

    cluster.call("pause", "--host", "h2", "--process", "worker-0", "--for", "600")
    assert [fault["host"] for fault in outdated.call("heal", "--all")["healed"]] == ["h2"]


def test_a_url_is_counted_once_rather_than_once_per_host(cluster):
    sshd = cluster.path.with_name("h1.pid").read_text().strip()
    with switched_to(Path(f"/proc/{sshd}/ns/net")):
        server = ThreadingHTTPServer(("198.18.0.1", 8000), Handler)
    with server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            answer = cluster.call("start-job", "--input", "http://198.18.0.1:8000/a.txt")
        finally:
            server.shutdown()
    assert max(dict(answer["words"]).values()) == max(Counter(TEXT.split()).values())


def without_h2(cluster):
    return as_if_provisioned(cluster.edited_copy(lambda document: document["hosts"].pop()))


@pytest.mark.parametrize(
    ("job", "texts"),
    [("missing", {"h2": "two"}), ("different", {"h1": "one", "h2": "two"})],
    ids=["h1 has no such file", "h1 has a different file"],
)
def test_fab_verify_explains_that_it_cannot_recount_the_files_of_a_removed_host(
    cluster, disk, job, texts
):
    cluster.call("start-job", "--input", write(disk, f"{job}/a", **texts), "--name", job)
    reason = without_h2(cluster).call("verify", "--job", job, code=2)["reason"]
    assert "files on h2 cannot be recounted" in reason
    assert "no longer in the inventory" in reason
    assert "--update" not in reason


def test_fab_verify_does_not_suggest_updating_a_job_if_a_host_was_removed(cluster, disk):
    cluster.call("start-job", "--input", write(disk, "changed/a", h1="one"), "--name", "changed")
    write(disk, "changed/a", h1="three")
    reason = without_h2(cluster).call("verify", "--job", "changed", code=2)["reason"]
    assert "has changed" in reason
    assert "no longer in the inventory" in reason
    assert "--update" not in reason
