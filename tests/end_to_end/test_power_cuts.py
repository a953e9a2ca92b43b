"""The word count is exact after power cuts in every phase of a job, and after a full disk."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import psutil
import pytest

import faultline
from tests import forked
from tests.disks import give_disks
from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import JOB_SECONDS, count_of, same, stopped, workers
from tests.netns import CHECKOUT, TestCluster, netns_cluster, poll
from wc.counts.delta import pack
from wc.jobs.folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.replication.bases.delta_archive import Archive

pytestmark = [pytest.mark.cluster, pytest.mark.needs("e2fsprogs")]

CUTS = 30
HOSTS = ("h1", "h2", "h3")
PHASES = ("start", "counting", "compaction", "retraction")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    with netns_cluster(
        tmp_path_factory.mktemp("power"),
        workers={"per_host": 1, "lease_seconds": 1},
        redis={"checkpoint_seconds": 1, "compact_after": 0},
        repair={"interval_seconds": 0},  # a program less to start; drivers repair, too
    ) as found:
        give_disks(found, "128MiB")
        found.fab("provision")
        yield found


class PowerCuts:
    """Cuts the power of one host or of all, at seeded moments of a job's phases."""

    def __init__(self, cluster: TestCluster) -> None:
        self._cluster, self._api = cluster, faultline.Cluster(cluster.path)
        self._random = Random(57)
        #: The number of cuts by phase and number of hosts.
        self.done: Counter[tuple[str, int]] = Counter()

    def during(
        self, phase: str, begun: Callable[[str], object], over: Callable[[str], object]
    ) -> None:
        """Cut a moment after the phase has begun on a host, unless it is over there by then.

        The processes stand still from that moment on, because a cut takes longer than some phases.
        """
        host = self._random.choice(HOSTS)
        hosts = HOSTS if 3 * self.done[phase, 3] < self.done[phase, 1] else (host,)
        programs = [program for name in hosts for program in self._programs(name)]
        deadline = time.monotonic() + JOB_SECONDS
        while not (begun(host) or over(host)):
            assert time.monotonic() < deadline, f"no {phase} on {host}"
            time.sleep(0.001)
        time.sleep(self._random.uniform(0, 0.01))  # the moment itself, not a wait for one
        with stopped(programs):
            if not over(host):
                self._api.power_cut(host=hosts)
                self.done[phase, len(hosts)] += 1

    def _programs(self, host: str) -> list[int]:
        supervisord = int((self._cluster.folder(host) / "run/supervisord.pid").read_text())
        return [child.pid for child in psutil.Process(supervisord).children()]


@contextmanager
def repeated(cluster: TestCluster, *words: str) -> Iterator[dict[str, Any]]:
    """Run a command during the block, and again until it succeeds. Yields its later answer."""
    answer: dict[str, Any] = {}

    def succeeds() -> bool:
        done = forked.run(cluster.command(*words, "--json"), CHECKOUT, JOB_SECONDS)
        assert "Traceback" not in done.stderr
        answer.update(json.loads(done.stdout))
        if not done.returncode:
            return True
        # A retraction may have been done though its answer was lost.
        return "No file in job" in answer.pop("error")["message"]

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(poll, succeeds, JOB_SECONDS)
        yield answer
        running.result()


def words_of(files: Iterable[Path]) -> Counter[str]:
    return Counter(word for file in files for word in file.read_text().split())


def require_valid(cluster: TestCluster, job: str, files: Iterable[Path]) -> None:
    def is_valid() -> bool:
        """A host that was slow to start may still be catching up."""
        done = forked.run(cluster.command("verify", "--job", job, "--json"), CHECKOUT, JOB_SECONDS)
        assert json.loads(done.stdout).get("verdict") != "invalid", done.stdout
        return not done.returncode

    poll(is_valid, JOB_SECONDS)
    assert same(count_of(cluster.json("top", "--job", job, "--limit", "0")), words_of(files))


def count_under_cuts(cluster: TestCluster, cuts: PowerCuts, job: str, text: Corpus) -> None:
    """Count the files and retract one, with a cut in each phase."""
    folders = {host: JobFolder(cluster.folder(host) / "jobs" / job) for host in HOSTS}

    def has(name: str) -> Callable[[str], bool]:
        return lambda host: (folders[host].path / name).exists()

    def is_folded(host: str) -> bool:
        return f"{job}: compacted" in (cluster.folder(host) / "log/driver.log").read_text()

    def is_revised(host: str) -> bool:
        return manifest_file.revision(folders[host].manifest_path) > 0

    options = ("--input", text.glob, "--split-size", "4KB", "--top", "all")
    with repeated(cluster, "start-job", "--name", job, *options) as answer:
        cuts.during("start", has("."), lambda _: all(map(has("spec.json"), HOSTS)))
        cuts.during(
            "counting",
            lambda host: folders[host].read_progress()[0].get("applied"),
            has("outcome.json"),
        )
        cuts.during("compaction", has("archive.sqlite"), is_folded)
    assert same(count_of(answer), text.counts)
    retracted, *others = text.files
    with repeated(cluster, "retract", "--job", job, "--input", str(retracted)):
        cuts.during(
            "retraction",
            lambda host: has("manifest.next")(host) or is_revised(host),
            lambda host: is_revised(host) and folders[host].outcome(),
        )
    require_valid(cluster, job, others)


@pytest.mark.timeout(1200)  # thirty power cuts can take over seven minutes on a busy machine
def test_counts_are_exact_after_power_cuts_and_a_full_disk(
    cluster: TestCluster, bible: Corpus
) -> None:
    # If jobs lose power; expect each command to succeed, at once or when it is repeated
    cuts = PowerCuts(cluster)
    for job in (f"job-{number}" for number in count()):
        count_under_cuts(cluster, cuts, job, bible)
        if cuts.done.total() >= CUTS and len(cuts.done) == 2 * len(PHASES):
            break
        cluster.fab("delete-job", "--job", job)
    # Given a job that is counted while all disks are full
    cluster.fab("wait-ready")
    retracted, *others = bible.files
    retract = ("retract", "--job", "full", "--input", str(retracted))
    with stopped(workers(cluster)):
        cluster.fab("start-job", "--name", "full", "--input", bible.glob, "--no-wait")
        # A checkpoint that is under way may make room again, by replacing the last one.
        fill = ("fill-disk", "--all", "--for", "10m")
        poll(lambda: cluster.fab(*fill) and "is full" in cluster.fab("top", "--job", "full").stdout)
    # Expect all its words, and a change to be refused
    poll(lambda: count_of(cluster.json("top", "--job", "full", "--limit", "0")) == bible.counts)
    assert "No space left on device" in cluster.fab(*retract, code=2).stderr
    # If there is room again; expect both to succeed
    cluster.fab("fill-disk", "--off")
    cluster.fab(*retract)
    require_valid(cluster, "full", others)


def test_an_archive_keeps_its_last_transaction(cluster: TestCluster) -> None:
    """Given SQLite, whose transaction ends when its journal is removed."""
    archive, deltas = Archive(cluster.folder("h1") / "jobs"), {1: pack({"a": 1}), 2: pack({"b": 2})}
    for seq, delta in deltas.items():
        archive.add("h1", [(seq, delta)])
    cluster.fab("power-cut", "--host", "h1")
    assert archive.get("h1", list(deltas)) == deltas


def test_a_job_is_deleted_while_all_disks_are_full(cluster: TestCluster, bible: Corpus) -> None:
    cluster.fab("wait-ready")
    cluster.fab("start-job", "--name", "old", "--input", str(bible.files[0]))
    with faultline.Cluster(cluster.path).fill_disk(all=True):
        assert cluster.json("delete-job", "--job", "old")["deleted"] == ["old"]
    assert "old" not in [job["name"] for job in cluster.json("jobs")["jobs"]]
