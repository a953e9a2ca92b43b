"""A cluster that an older version provisioned, upgraded by `fab provision` in the middle of a job.

The old version is a tree out of this repository's own history (upgrade_from.txt); what it wrote on
disks and into Redis is what the new version must read.
"""

from __future__ import annotations

import gzip
import pwd
import subprocess
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest
import toml

from provision.host import namespaces
from tests.end_to_end.conftest import Corpus
from tests.end_to_end.support import (
    admin,
    applied,
    count_of,
    host_names,
    job_files,
    same,
    stopped,
    until,
    workers,
)
from tests.large import large
from tests.machine import skip
from tests.netns import CHECKOUT, TestCluster, netns_cluster
from tests.wc.support import csv_truth
from wc.backends.redis.keys import JobKeys

pytestmark = pytest.mark.cluster
FINISHED, UNFINISHED, REFUSED = "finished", "unfinished", "refused"
#: Files of the Bible in a job of before: one for each host.
FEW = 3
#: Copies of its text in a later file. Slowed workers commit all of one copy in half a second.
COPIES = 60
#: A CSV file that is larger than a split.
TWEETS = b"id,text\n" + b'1,"green  tea\n2,""hot"""\n3,\n' * 1000


def old_commits() -> list[object]:
    """The latest released one always runs; the others are large."""
    lines = (Path(__file__).with_name("upgrade_from.txt")).read_text().splitlines()
    rows = [line.split() for line in lines if not line.startswith("#")]
    always = [commit for commit, *why in rows if why[0] == "released:"][-1]
    return [pytest.param(commit, marks=[] if commit == always else large) for commit, *_ in rows]


def git(*words: str) -> subprocess.CompletedProcess[bytes]:
    # With sudo the checkout may belong to somebody else, which git refuses by default.
    command = ["git", "-c", "safe.directory=*", "-C", str(CHECKOUT), *words]
    return subprocess.run(command, capture_output=True, check=False)


@pytest.fixture(params=old_commits())
def old_tree(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return tree_of(request.param, tmp_path)


def tree_of(commit: str, tmp_path: Path) -> Path:
    """An old commit's files. A shallow clone lacks them."""
    archive = git("archive", "--format=tar", commit)
    if archive.returncode != 0:
        reason = (
            f"no commit {commit} here ({archive.stderr.decode().strip()}): git fetch --unshallow"
        )
        skip(reason)
    tree = tmp_path / "old"
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    return tree


def worker_code(tree: Path) -> set[bytes]:
    return {file.read_bytes() for file in tree.glob("wc/**/*.py")}


def exists(cluster: TestCluster, job: str, key: str) -> bool:
    """Whether a job's key of every origin is on every replica."""
    names = host_names(cluster)
    keys = [getattr(JobKeys(job), key)(origin) for origin in names]
    return all(admin(cluster, host).exists(*keys) == len(keys) for host in names)


def texts(folder: Path) -> Counter[str]:
    return Counter(" ".join(path.read_text() for path in folder.iterdir()).split())


def dead(cluster: TestCluster, job: str) -> bytes:
    return b" ".join(admin(cluster, "h1").hvals(JobKeys(job).dead))  # type: ignore[arg-type]


def test_upgrade_in_the_middle_of_a_job(
    old_tree: Path, bible: Corpus, folder: Path, tmp_path: Path
) -> None:
    inputs = {name: folder / name for name in (FINISHED, UNFINISHED, REFUSED)}
    for path in inputs.values():
        path.mkdir(mode=0o755)
    with netns_cluster(
        tmp_path, workers={"per_host": 1, "lease_seconds": 2}, redis={"compact_after": 1}
    ) as new:
        # Given a cluster of the old version, which knows no [runs]
        known = toml.loads(new.path.read_text())
        del known["runs"]
        old = replace(new, checkout=old_tree, path=tmp_path / "old.toml")
        old.path.write_text(toml.dumps(known))
        old.fab("provision")
        # ... two jobs that have ended, of which one has every split inside a base, and one file
        # retracted; and a job with a split that was given up
        for job in (FINISHED, UNFINISHED):
            for file in bible.files[:FEW]:
                (inputs[job] / file.name).write_bytes(file.read_bytes())
            count(old, job, inputs[job])
            until(lambda job=job: exists(old, job, "base"))
        old.fab("retract", "--input", f"{inputs[FINISHED]}/0.txt", "--job", FINISHED)
        (inputs[FINISHED] / "0.txt").unlink()
        # ... which the new controller can verify on the old hosts
        assert new.json("verify", "--job", FINISHED)["verdict"] == "valid"
        (inputs[REFUSED] / "0.txt").write_bytes(b"planning reads the beginning " * 2000 + b"\xff")
        (inputs[REFUSED] / "1.txt").write_bytes(b"words that are counted")
        count(old, REFUSED, inputs[REFUSED], code=1)
        # ... and a CSV job
        (tweets := folder / "tweets").mkdir(mode=0o755)
        (tweets / "0.csv").write_bytes(TWEETS)
        count(old, "tweets", tweets, "--tokenizer", "tweets-csv")
        # ... and the other of the two in the middle of a revision, its workers slowed: a base, a
        # retracted dot inside it, deltas, claims, and a fault in force
        (inputs[UNFINISHED] / "0.txt").unlink()
        for file in bible.files[FEW:]:
            (inputs[UNFINISHED] / f"new-{file.name}").write_bytes(file.read_bytes() * COPIES)
        slow, client = workers(old), admin(old, "h2")
        old.fab("slow-worker", "--all", "--cpu", "1", "--for", "3600")
        before = applied(client, UNFINISHED, "h2")
        # They stand still while it is started, which takes longer than some of its splits.
        with stopped(slow):
            old.fab("start-job", "--update", "--name", UNFINISHED, "--no-wait")
        until(lambda: applied(client, UNFINISHED, "h2") > before)
        environment = (old.folder("h1") / "env").resolve()
        with stopped(slow):
            assert not job_files(old, UNFINISHED, "outcome.json")
            queue_more_tweets(old, tweets)
            # If the new version provisions
            new.fab("provision")
        # Expect it to have put its own code in place, to have nothing more to do, and to know the
        # fault and all jobs
        if worker_code(old_tree) != worker_code(CHECKOUT):  # or only the controller has changed
            assert (new.folder("h1") / "env").resolve() != environment
        answer = new.json("provision")
        assert sum(host["changed"] for host in answer["hosts"].values()) == 0
        assert len(new.json("status")["faults"]) == len(host_names(new))
        for job in inputs:
            assert new.json("status", "--job", job)["job"]["name"] == job
        # If the fault is ended
        new.fab("restore-worker", "--all")
        assert not new.json("status")["faults"]
        # Expect the job to go on to its end
        answer = new.json("start-job", "--name", UNFINISHED, "--top", "all")
        assert answer["complete"]
        assert same(count_of(answer), texts(inputs[UNFINISHED]))
        # ... and what was counted before to be what it was
        for job in (FINISHED, UNFINISHED):
            assert new.json("verify", "--job", job)["verdict"] == "valid"
            found = new.json("top", "--job", job, "--limit", "0")
            assert same(count_of(found), texts(inputs[job]))
            # ... also of a word that is not in the set, which the old version published as all
            words = new.json("count", "--job", job, "--words", "the no-such-word")["words"]
            assert words == [["the", texts(inputs[job])["the"]], ["no-such-word", 0]]
        assert b"0.txt" in dead(new, REFUSED)
        # If what has changed since is counted, in jobs that the old version began
        (inputs[FINISHED] / "1.txt").write_text("quite another text")
        (inputs[REFUSED] / "0.txt").write_text("UTF-8 now")
        for job in (FINISHED, REFUSED):
            answer = new.json("start-job", "--update", "--name", job, "--top", "all")
            assert answer["complete"]
            assert same(count_of(answer), texts(inputs[job]))
            assert new.json("verify", "--job", job)["verdict"] == "valid"
        finish_tweets(new, tweets, old_tree)
        # If it is all removed, by the new version
        new.fab("destroy", "--yes")
        # Expect nothing to be left of what the old one made
        assert not namespaces.of_cluster(new.name)
        assert not new.folder("h1").parent.exists()
        assert not [user for user in pwd.getpwall() if user.pw_name.startswith(f"fl-{new.name}")]


def queue_more_tweets(old: TestCluster, folder: Path) -> None:
    """Leave two files for the new workers. One ends with an empty row, which old jobs count."""
    (folder / "1.csv").write_bytes(TWEETS)
    (folder / "2.csv.gz").write_bytes(gzip.compress(TWEETS + b",\n"))
    old.fab("start-job", "--update", "--name", "tweets", "--no-wait")


def finish_tweets(new: TestCluster, folder: Path, old_tree: Path) -> None:
    """Expect the CSV job to finish under its original rules, and to accept another file."""
    words = csv_truth.words(TWEETS) or []
    empty_row = [] if (old_tree / "wc/text/csv_empty_rows.py").exists() else ["nan"]
    answer = new.json("start-job", "--name", "tweets", "--top", "all")
    assert same(count_of(answer), Counter([*words * 3, *empty_row]))
    (folder / "3.csv").write_bytes(TWEETS)
    answer = new.json("start-job", "--update", "--name", "tweets", "--top", "all")
    assert same(count_of(answer), Counter([*words * 4, *empty_row]))
    assert new.json("verify", "--job", "tweets")["verdict"] == "valid"


def count(cluster: TestCluster, job: str, folder: Path, *options: str, code: int = 0) -> None:
    cluster.fab(
        "start-job", "--input", f"{folder}/*", "--name", job, "--split-size", "16KiB",
        "--top", "0", *options, code=code,
    )  # fmt: skip
