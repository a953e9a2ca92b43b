"""Changing a cluster over SSH: a rolling restart during a stream, and forgetting a dead host."""

import os
import signal

import pytest

from tests.end_to_end.support import count_of, until, write_texts
from tests.runner.large import large
from tests.support.netns import ssh_cluster

pytestmark = [large, pytest.mark.cluster, pytest.mark.needs("openssh-server")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    tables = {"workers": {"per_host": 1, "lease_seconds": 2}, "job": {"shared_files": True}}
    with ssh_cluster(tmp_path_factory.mktemp("rolling"), **tables) as cluster:
        cluster.fab("provision")
        yield cluster


@pytest.mark.timeout(1500)
def test_a_stream_keeps_counting_and_stays_exact_during_a_rolling_restart(cluster, folder):
    files = write_texts(folder, a="all a", b="all b", c="all c")

    def counted():
        return count_of(cluster.call("top", "--job", "clicks"))["all"]

    cluster.fab("stream", "--input", files, "--rate=10", "--loop", "--name=clicks", "--no-wait")
    until(counted)
    cluster.edit(lambda document: document.setdefault("redis", {}).update(max_memory="500MB"))

    # The stream must also make progress while only some of the hosts have been restarted.
    cluster.fab("provision", "--limit", "h1")
    before = counted()
    until(lambda: counted() > before + 10)
    output = cluster.fab("provision", "--verbose").stdout
    assert output.index("h2: catching up") < output.index("changed  h3")
    before = counted()
    until(lambda: counted() > before + 10)

    cluster.call("end-stream", "--job", "clicks")
    answer = cluster.call("start-job", "--name", "clicks")
    assert answer["complete"]
    assert count_of(answer)["all"] == cluster.call("jobs")["jobs"][0]["files"]
    assert cluster.call("verify", "--job", "clicks")["verdict"] == "valid"
    assert "checkpoint failed" not in cluster.fab("status").stdout


def test_a_dead_host_can_be_forgotten(cluster):
    smaller = cluster.edited_copy(lambda document: document["hosts"].pop())
    cluster.fab("destroy", "--limit", "h3", "--yes")
    os.kill(int((cluster.path.parent / "h3.pid").read_text()), signal.SIGTERM)  # its sshd
    cluster.path.write_text(smaller.path.read_text())

    assert "h3 (198.18.0.3)" in cluster.fab("provision").stdout
    assert "--orphans --forget" in cluster.fab("destroy", "--orphans", "--yes", code=1).stdout
    cluster.fab("destroy", "--orphans", "--forget", "--yes")
    assert "h3" not in cluster.fab("provision").stdout
