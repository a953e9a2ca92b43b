"""The clusters that the end-to-end tests share, and input files that their workers can read."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.end_to_end.support import on_terminal, wait_until_ready
from tests.runner.machine import skip
from tests.support.environments import preinstall
from tests.support.netns import TestCluster, netns_cluster

#: The four gospels, as a range of verses for the `bible` program.
BIBLE = "mat1:1-joh21:25"
BIBLE_FILES = 9
BIBLE_PACKAGES = ["bible-kjv", "bible-kjv-text"]
#: The [workers] settings. With a short lease, a killed worker's splits are soon taken over.
WORKERS = {"per_host": 2, "lease_seconds": 2}
#: The address and credentials of the S3 server that test_storage.py starts on `one_host`.
S3_ADDRESS = "198.18.0.1", 9000
S3_CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "somebody",
    "AWS_SECRET_ACCESS_KEY": "top-secret-key",
    "AWS_REGION": "us-east-1",
    "AWS_ENDPOINT_URL": "http://{}:{}".format(*S3_ADDRESS),
    "AWS_METADATA_ENDPOINT": "http://{}:{}".format(*S3_ADDRESS),
    "AWS_ALLOW_HTTP": "true",
}


@dataclass(frozen=True)
class Corpus:
    """A glob of input files, and their word counts according to `str.split`."""

    glob: str
    counts: Counter[str]

    @property
    def files(self) -> list[Path]:
        return sorted(Path(self.glob).parent.glob(Path(self.glob).name))


@pytest.fixture(scope="package")
def provisioned(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[TestCluster, str]]:
    """The three-host cluster, and the output of `fab provision` on a terminal."""
    # Compaction is postponed, because some tests inspect the counts of individual splits.
    redis = {"compact_after": 3600}
    with netns_cluster(tmp_path_factory.mktemp("e2e"), workers=WORKERS, redis=redis) as cluster:
        preinstall(cluster.inventory)
        output = on_terminal(cluster, "provision")
        wait_until_ready(cluster)
        yield cluster, output


@pytest.fixture(scope="package")
def cluster(provisioned: tuple[TestCluster, str]) -> TestCluster:
    """A running netns cluster with three hosts and two workers per host."""
    return provisioned[0]


@pytest.fixture
def isolate_h3(cluster: TestCluster) -> Iterator[Callable[[], object]]:
    """A function that cuts off h3 in `cluster`. The partition is healed after the test."""
    yield lambda: cluster.call("partition", "--isolate", "h3", "--for", "600", "--unmeasured")
    cluster.call("heal", "--all")


@pytest.fixture(scope="package")
def one_host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """A running cluster with one host. Commands cost a third as much here as on `cluster`.

    The host has one permanent worker, and can start two more at its driver's request.
    """
    folder = tmp_path_factory.mktemp("one-host")
    credentials = folder / "credentials"
    credentials.write_text("".join(f"{name}={value}\n" for name, value in S3_CREDENTIALS.items()))
    credentials.chmod(0o600)
    with netns_cluster(
        folder,
        hosts=1,
        workers={"per_host": 1, "max_per_host": 3, "lease_seconds": 2},
        repair={"interval_seconds": 0},
        job={"credentials": credentials.name},
    ) as cluster:
        cluster.fab("provision")
        wait_until_ready(cluster)
        yield cluster


@pytest.fixture(scope="session")
def public() -> Iterator[Path]:
    """A folder that the workers can read, unlike pytest's temporary folders, which are private."""
    path = Path(tempfile.mkdtemp(prefix="faultline-", dir="/var/tmp"))
    path.chmod(0o755)
    try:
        yield path
    finally:
        shutil.rmtree(path)


@pytest.fixture
def folder(public: Path) -> Iterator[Path]:
    """An empty folder for one test's input files, which the workers can read."""
    path = Path(tempfile.mkdtemp(dir=public))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


@pytest.fixture(scope="session")
def bible(public: Path) -> Corpus:
    """The gospels of the King James Bible: 0.5 MB of whole lines, in nine files."""
    require_bible()
    text = subprocess.check_output(["bible", "-f", BIBLE], stdin=subprocess.DEVNULL, text=True)
    lines = text.splitlines(keepends=True)
    assert len(lines) > 3_700, f"bible -f {BIBLE} gave {len(lines)} verses"
    (public / "bible").mkdir(mode=0o755)
    for number in range(BIBLE_FILES):
        part = lines[number * len(lines) // BIBLE_FILES : (number + 1) * len(lines) // BIBLE_FILES]
        (public / f"bible/{number}.txt").write_text("".join(part))
    return Corpus(f"{public}/bible/*.txt", Counter(text.split()))


def require_bible() -> None:
    if not shutil.which("bible"):
        skip(f"needs the King James Bible: apt-get install {' '.join(BIBLE_PACKAGES)}")
