"""A job that goes on while hosts are cut off from each other, and ends exact.

Workers stand still while a partition begins, so that it is in force before the next split is
counted: it begins in the middle of the job on a machine of any speed.
"""

from __future__ import annotations

import random
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from faultline.faults.network import topology
from faultline.jobs.planning import specifying, submission
from faultline.wc_client.hosts import JobHosts
from tests.end_to_end.support import admin, applied, stopped, until, workers
from tests.faults.network.wires import heal, partition
from tests.netns import TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("partitions")]
HOSTS = ("h1", "h2", "h3")
FILES, FILE_BYTES, SPLIT_BYTES = 6, 900_000, 8192
#: Splits that more are counted of while the partition is in force, and begin before it.
FEW = 3


@contextmanager
def slow(cluster: TestCluster) -> Iterator[list[int]]:
    """The workers' process ids. They are slow meanwhile: a job has a middle on any machine."""
    cluster.fab("slow-worker", "--unmeasured", "--all", "--cpu", "3", "--for", "86400")
    try:
        yield workers(cluster)
    finally:
        cluster.fab("restore-worker")


@pytest.fixture
def inputs() -> Iterator[str]:
    """Some 5 MB of words, in a folder that the workers' user may enter."""
    folder = Path(tempfile.mkdtemp(prefix="faultline-", dir="/var/tmp"))
    folder.chmod(0o755)
    chance = random.Random(7)
    words = [f"word{n}" for n in range(5000)]
    for number in range(FILES):
        text = " ".join(chance.choices(words, k=FILE_BYTES // 8))
        (folder / f"{number}.txt").write_text(text)
    yield f"{folder}/*.txt"
    shutil.rmtree(folder)


def counter(cluster: TestCluster, job: str) -> Callable[[], int]:
    """How many splits are applied: of each origin the most that any replica has."""
    clients = {host: admin(cluster, host) for host in HOSTS}
    return lambda: sum(max(applied(c, job, origin) for c in clients.values()) for origin in HOSTS)


def begin(cluster: TestCluster, pattern: str, job: str) -> None:
    """Start a job of many splits, of which workers claim two at a time."""
    request = specifying.JobRequest(pattern, job, "whitespace", "strict", SPLIT_BYTES, shared=True)
    with JobHosts(cluster.inventory) as hosts:
        shares = submission.files_by_origin(hosts, request)
        spec = replace(specifying.specify(cluster.inventory, request, shares), batch=2)
        submission.prepare(hosts, submission.submission(spec, shares), HOSTS)
        submission.activate(hosts, spec)


def test_every_kind_of_cut_during_one_job(cluster: TestCluster, inputs: str) -> None:
    """Given a long job. If packets are lost from some hosts to some others, in each of the 15 ways
    there are but for the hosts' names, then the workers of one host lose two Redis, and splits are
    counted in each partition and between any two. Expect exact counts; and of two read repairs the
    second to find and copy nothing."""
    job = "cut"
    classes = topology.classes(topology.pairs(HOSTS), HOSTS)
    counted = counter(cluster, job)
    with slow(cluster) as running:
        begin(cluster, inputs, job)
        until(lambda: counted() >= FEW)
        for damage in [*({"one_way": cuts} for cuts in classes), {"links": "h1:h1,h1:h3"}]:
            print(f"partition {damage}")
            for change in (partial(partition, unmeasured=True, **damage), heal):
                with stopped(running):
                    change(cluster)
                    before = counted()
                assert before < FILES * FILE_BYTES // SPLIT_BYTES - FEW, (
                    "the job was over too early"
                )
                until(lambda least=before + FEW: counted() >= least)
    cluster.fab("start-job", "--name", job)
    assert sorted(cluster.json("verify", "--job", job)["replicas"]) == list(HOSTS)
    assert cluster.json("read-repair", "--job", job)["converged"]
    again = cluster.json("read-repair", "--job", job)
    assert (again["missing"], again["copied"]) == (0, 0)
