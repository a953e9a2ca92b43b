"""Jobs with many files or large files. The slowest tests require FAULTLINE_LARGE=1."""

from __future__ import annotations

import shutil
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from faultline.cluster.jobs.inputs.plan_files import FILES_PER_SPLIT
from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import (
    admin,
    answer_of,
    count_of,
    host_names,
    same,
    shares_cluster,
    shares_one_host,
    start,
    stopped,
    until,
    workers,
)
from tests.runner.large import large
from tests.support.netns import TestCluster
from wc.backends.redis.keys import JobKeys
from wc.driver.queueing.outbox import BACKLOG_FILES, ENQUEUE_FILES

pytestmark = pytest.mark.cluster

MB = 1_000_000
MANY_FILES = 75_000
#: The free space needed in a tmpfs to store MANY_FILES files. Each file takes a page and an inode.
MEMORY_NEEDED = 1000 * MB
#: The most memory that a worker may use, however large its input is.
WORKER_MB = 150


@pytest.fixture
def quick_folder(public: Path) -> Iterator[Path]:
    """A folder for many files. It is in memory if there is enough room, and on disk otherwise."""
    memory = Path("/dev/shm")
    roomy = memory.is_dir() and shutil.disk_usage(memory).free > MEMORY_NEEDED
    path = Path(tempfile.mkdtemp(prefix="faultline-", dir=memory if roomy else public))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@large
@shares_cluster
def test_many_small_files_are_grouped_into_splits_and_enqueued_gradually(
    cluster: TestCluster, quick_folder: Path
) -> None:
    expected: Counter[str] = Counter()
    for number in range(MANY_FILES):
        if number % 1000 == 0:
            part = quick_folder / f"{number // 1000:03}"
            part.mkdir()
        text = f"word{number % 977} " * 9 + f"only{number} the end of it"
        (part / f"{number}.txt").write_text(text)
        expected.update(text.split())
    clients = {host: admin(cluster, host) for host in host_names(cluster)}

    def enqueued() -> dict[str, int]:
        """Return how many files each host has enqueued, assuming that every split is full."""
        key = JobKeys("many").manifest
        highs = {host: int(c.hget(key, f"{host}/high") or 0) for host, c in clients.items()}
        return {host: FILES_PER_SPLIT * high for host, high in highs.items()}

    # While the workers are suspended, the drivers fill their queues up to the backlog limit.
    with stopped(workers(cluster)):
        process = start(
            cluster,
            "--input",
            f"{quick_folder}/*/*.txt",
            "--name",
            "many",
            "--json",
            "--top",
            "all",
        )
        until(lambda: any(enqueued().values()))
        begun = time.monotonic()
        until(lambda: min(enqueued().values()) > BACKLOG_FILES)
        seconds = time.monotonic() - begun
        assert max(enqueued().values()) <= BACKLOG_FILES + ENQUEUE_FILES + FILES_PER_SPLIT
    begun = time.monotonic()
    answer = answer_of(process)
    rate = len(clients) * BACKLOG_FILES / seconds
    print(f"enqueued {rate:,.0f} files/s; then counted in {time.monotonic() - begun:.1f} s")
    assert answer["complete"]
    # There can be one extra split per host, because a host's last split may be only partly full.
    assert 0 <= answer["total"] - MANY_FILES // FILES_PER_SPLIT <= len(clients)
    assert same(count_of(answer), expected)


def count_large(cluster: TestCluster, bible: Corpus, folder: Path, files: int, size: int) -> None:
    """Count files of about ``size`` bytes each, and check the counts and the workers' memory."""
    whole = b"".join(file.read_bytes() for file in bible.files)
    copies = size // len(whole)
    for number in range(files):
        with (folder / f"{number}.txt").open("wb") as out:
            for _ in range(copies):
                out.write(whole)
    programs = {
        f"{host} {name}": pid
        for host in host_names(cluster)
        for name, pid in cluster.programs(host).items()
        if not name.startswith("extra-workers:")  # extra workers may stop at any moment
    }
    for pid in programs.values():
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # reset the peak memory use
    begun = time.monotonic()
    answer = cluster.call("start-job", "--input", f"{folder}/*.txt", "--top", "all")
    seconds = time.monotonic() - begun
    peaks = {name: peak(pid) for name, pid in programs.items()}
    total = files * copies * len(whole)
    print(f"{total / MB:.0f} MB in {seconds:.1f} s; peak MB: {peaks}")
    assert answer["complete"]
    count = files * copies
    assert same(count_of(answer), Counter({w: count * n for w, n in bible.counts.items()}))
    assert max(mb for name, mb in peaks.items() if "worker" in name) < WORKER_MB


def peak(pid: int) -> float:
    """Return a process's peak resident memory, in MB."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(round(int(li.split()[1]) * 1024 / MB, 1) for li in lines if li.startswith("VmHWM"))


@shares_one_host
def test_a_large_file_is_counted_in_little_memory(one_host, bible, folder):
    count_large(one_host, bible, folder, files=1, size=200 * MB)


@large
@shares_cluster
@pytest.mark.parametrize(("files", "size"), [(35, 10 * MB), (1, 600 * MB)])
def test_hundreds_of_megabytes_are_counted_in_little_memory(cluster, bible, folder, files, size):
    needed = 2 * files * size
    free = shutil.disk_usage(folder).free
    if free < needed:
        pytest.skip(f"needs {needed // MB} MB in {folder}, but only {free // MB} MB are free")
    count_large(cluster, bible, folder, files, size)
