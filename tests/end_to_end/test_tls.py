"""TLS hides the traffic between hosts, and can be turned on and off without losing anything."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.end_to_end.support import answer_of, job_files, start
from tests.end_to_end.test_connect import follow_instructions
from tests.netns import TestCluster, netns_cluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("tcpdump")]

WORD = "confidential"
COUNTS = [[WORD, 2], ["one", 1]]
WORKERS = {"per_host": 1}


def on_host(cluster: TestCluster, *command: str) -> list[str]:
    """Return a command line that runs in the network namespace of h1."""
    namespace = cluster.inventory.namespace(cluster.inventory.host("h1"))
    return ["nsenter", f"--net=/run/netns/{namespace}", *command]


@contextmanager
def eavesdrop(cluster: TestCluster) -> Iterator[set[str]]:
    """Capture the packets of h1. Afterwards, the set names the secrets that were readable."""
    path, seen = cluster.path.with_suffix(".pcap"), set[str]()
    command = on_host(cluster, "tcpdump", "-ni", "any", "--immediate-mode", "-B", "65536", "-Uw-")
    with (
        path.open("wb") as file,
        subprocess.Popen(command, stdout=file, stderr=subprocess.PIPE) as tcpdump,
    ):
        try:
            assert any(b"listening on" in line for line in tcpdump.stderr or ())
            yield seen
            poll(lambda: path.stat().st_size > 10_000)
        finally:
            tcpdump.terminate()
    secrets = {"word": WORD.encode()}
    for user in ("admin", "driver", "worker", "peer"):
        secrets[user] = (cluster.folder("h1") / "etc/secrets" / user).read_bytes().strip()
    seen.update(name for name, secret in secrets.items() if secret in path.read_bytes())


def set_tls(cluster: TestCluster, tls: bool) -> None:
    cluster.edit(lambda document: document["redis"].update(tls=tls))


def write_input(folder: Path, job: str) -> Path:
    (path := folder / f"{job}.txt").write_text(f"{WORD} one {WORD}")
    return path


def count_once(cluster: TestCluster, folder: Path, job: str) -> None:
    """Run a job and delete its input, so that lost counts cannot be recomputed."""
    path = write_input(folder, job)
    assert cluster.json("start-job", "--input", str(path), "--name", job)["words"] == COUNTS
    path.unlink()


def switch_during_a_job(cluster: TestCluster, folder: Path, tls: bool) -> None:
    job = "on" if tls else "off"
    cluster.fab("stop", "--process=worker-0", "--all", "--for=600")  # until `provision`
    running = start(cluster, "--input", str(write_input(folder, job)), "--name", job, "--json")
    poll(lambda: len(job_files(cluster, job, "spec.json")) == len(cluster.inventory.origins))
    set_tls(cluster, tls)
    cluster.fab("provision")
    assert answer_of(running)["words"] == COUNTS
    assert cluster.json("verify", "--job", job)["verdict"] == "valid"


def assert_requires_a_certificate(cluster: TestCluster, port: int) -> None:
    place = cluster.json("connect", "--host", "h2")
    files = place["tls"]

    def responds(*options: str) -> bool:
        ping = on_host(cluster, "redis-cli", "-h", place["address"], "-p", str(port), *options)
        return b"NOAUTH" in subprocess.run([*ping, "ping"], capture_output=True, check=False).stdout

    tls = ("--tls", "--cacert", files["ca"])
    assert responds(*tls, "--cert", files["certificate"], "--key", files["key"])
    assert not responds(*tls)
    assert not responds()


def open_ports(cluster: TestCluster) -> set[int]:
    lines = subprocess.check_output(on_host(cluster, "ss", "-Hltn"), text=True).splitlines()
    return {int(line.split()[3].rpartition(":")[2]) for line in lines}


def test_independent_replicas(tmp_path: Path, folder: Path) -> None:
    # Given a plaintext cluster that never saves its data, and whose traffic anyone can read
    with netns_cluster(tmp_path, 2, redis={"durability": "none"}, workers=WORKERS) as cluster:
        cluster.fab("provision")
        with eavesdrop(cluster) as seen:
            count_once(cluster, folder, "plain")
        assert {"word", "driver"} <= seen

        # If TLS is turned on
        switch_during_a_job(cluster, folder, tls=True)
        # Expect unreadable traffic, and no way in without a certificate
        with eavesdrop(cluster) as seen:
            count_once(cluster, folder, "hidden")
        assert not seen
        assert open_ports(cluster) == {cluster.inventory.redis.port}
        assert_requires_a_certificate(cluster, cluster.inventory.redis.port)
        assert f"{WORD}\n2\none\n1\n" in follow_instructions(cluster, "hidden")

        # If it is turned off again, expect every job to have survived
        switch_during_a_job(cluster, folder, tls=False)
        for job in ("plain", "hidden"):
            assert cluster.json("top", "--job", job)["words"] == COUNTS


def test_sentinel(tmp_path: Path, folder: Path) -> None:
    with netns_cluster(tmp_path, redis={"replication": "wait"}, workers=WORKERS) as cluster:
        # Given a switch to TLS that was interrupted after it reached one replica
        cluster.fab("provision")
        set_tls(cluster, True)
        obstacles = [cluster.folder(host) / "etc/tls" for host in ("h1", "h2")]
        for path in obstacles:
            path.touch()
        with start(cluster, command="provision") as partial:
            try:
                poll(lambda: "with TLS" in (cluster.folder("h3") / "log/redis.log").read_text())
            finally:
                os.killpg(partial.pid, signal.SIGINT)
        # Expect that replica to stay down, so that it cannot be promoted with stale data
        assert not (cluster.folder("h3") / "redis/reader.sock").exists()
        count_once(cluster, folder, "plain")

        # If the switch is completed, and the primary then fails
        for path in obstacles:
            path.unlink()
        cluster.fab("provision")
        with eavesdrop(cluster) as seen:
            count_once(cluster, folder, "hidden")
            cluster.fab("kill", "--process=redis", "--primary")
            count_once(cluster, folder, "promoted")
        # Expect replication and the failover to be encrypted too
        assert not seen
        redis = cluster.inventory.redis
        poll(lambda: open_ports(cluster) == {redis.port, redis.sentinel_port})
        assert_requires_a_certificate(cluster, redis.sentinel_port)

        # If TLS is turned off after the failover, expect every job to have survived
        switch_during_a_job(cluster, folder, tls=False)
        for job in ("plain", "hidden"):
            assert cluster.json("top", "--job", job)["words"] == COUNTS
