"""The hosts of every release open whole after `fab provision`, with the same answers."""

import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest

from provision.agent import history
from provision.host.operations import MACHINE_LOCK
from provision.inventory.schema import DEFAULT_DATA
from tests.end_to_end.support import count_of, until, wait_for_fork_servers
from tests.migrations.releases import RELEASES, answers_of, unpack_hosts
from tests.runner.machine import require_root
from tests.support.netns import TestCluster, write_inventory

pytestmark = pytest.mark.cluster

#: The first release whose rules for each job are still today's.
SAME_RULES_SINCE = {"tweets": "0bfc2d91", "sorted": "3b824797", "halfway-map": "3b824797"}
SAME_WORDS_SINCE = "fa479e8b"
COUNT_AGAIN = "has to be counted again"


@dataclass
class Release:
    commit: str
    cluster: TestCluster
    answers: dict

    @property
    def files(self):
        return Path(DEFAULT_DATA, f"{self.cluster.name}-files")

    def has_todays_rules(self, job):
        first = SAME_RULES_SINCE.get(job, SAME_WORDS_SINCE)
        return RELEASES.index(self.commit) >= RELEASES.index(first)

    def jobs(self, *names):
        """Return the answers about those of the named jobs that the release could run."""
        return {name: job for name, job in self.answers["jobs"].items() if name in names}

    def counts(self, job):
        return count_of(self.cluster.call("top", "--job", job, "--limit", "0"))


@pytest.fixture(
    scope="module",
    params=[pytest.param(commit, marks=pytest.mark.xdist_group(commit)) for commit in RELEASES],
)
def release(request, tmp_path_factory):
    require_root()
    answers = answers_of(request.param)
    cluster = write_inventory(tmp_path_factory.mktemp("release") / "inventory.toml", {})
    with cluster.path.open("a") as inventory:
        inventory.write(answers["inventory"])
    release = Release(request.param, cluster, answers)

    try:
        # The lock keeps another test's `fab destroy` from removing the base directory meanwhile.
        unpack_hosts(request.param, DEFAULT_DATA, prefix=MACHINE_LOCK.split())
        # Unpacking has changed this file's ctime, so the stream would take it for a new file.
        (release.files / "watching/earlier.txt").unlink(missing_ok=True)

        cluster.fab("provision")
        wait_for_fork_servers(cluster)
        yield release
    finally:
        shutil.rmtree(release.files)
        cluster.fab("destroy", "--yes")


def test_finished_jobs_keep_their_counts_and_verdicts(release):
    cluster = release.cluster
    listed = {job["name"] for job in cluster.call("jobs")["jobs"]}
    assert listed == set(release.answers["jobs"])

    names = ("finished", "letters", "tweets", "failed", "compressed", "utf16", "stream", "repaired")
    for name, job in release.jobs(*names, "sorted").items():
        if name != "sorted":
            assert release.counts(name) == job["counts"], name
        assert (
            cluster.call("status", "--job", name, code=(0, 1))["job"]["complete"] == job["complete"]
        )

        verification = cluster.call("verify", "--job", name, code=(0, 2))
        if release.has_todays_rules(name):
            assert verification["verdict"] == job["verdict"], verification
        else:
            assert verification["verdict"] == "unknown"
            assert COUNT_AGAIN in verification["reason"]


def test_unfinished_jobs_resume_or_else_keep_their_counts(release):
    cluster = release.cluster
    for name, job in release.jobs("unfinished", "watching", "halfway-map").items():
        if not release.has_todays_rules(name):
            resume = job["command"][1:] if name == "halfway-map" else ("start-job", "--name", name)
            assert COUNT_AGAIN in cluster.error(*resume)
            assert name == "halfway-map" or release.counts(name) == job["counts"]
            continue

        if name == "watching":
            (release.files / "watching/new.txt").write_text("upgraded")
            until(lambda: release.counts("watching")["upgraded"])
            cluster.call("end-stream", "--job", name)

        resume = job["command"][1:] if name == "halfway-map" else ("start-job", "--name", name)
        cluster.call(*resume)
        assert cluster.call("verify", "--job", name.removesuffix("-map"))["verdict"] == "valid"


def test_windows_faults_and_deletions_are_kept(release):
    cluster = release.cluster
    if windows := release.answers["windows"]:
        answer = cluster.call("windows", "--job", "stream", "--limit", "20")
        assert answer["windows"] == [{"missing": 0} | window for window in windows["windows"]]

    if faults := release.answers["faults"]:
        # `fab faults` will not look back this far for ever.
        logs = [history.read(str(cluster.folder(host))) for host in ("h1", "h2")]
        logged = history.since("".join(logs), start=0)
        assert {fault["id"] for fault in logged} == {fault["id"] for fault in faults["faults"]}
        assert all(fault["traits"] for fault in logged)

    if deleted := release.answers["deleted"]:
        answer = cluster.call(
            "start-job", "--name", deleted, "--input", f"{release.files}/letters/*"
        )
        assert answer["job"] == f"{deleted}.2"


def test_a_compacted_file_can_be_retracted_and_the_job_exported(release, tmp_path):
    before = release.counts("finished")
    release.cluster.call(
        "retract", "--job", "finished", "--input", f"{release.files}/finished/1.txt"
    )
    retracted = before - release.counts("finished")
    assert (retracted["file1"], retracted["finished"], retracted["file2"]) == (21, 21, 0)

    options = ("--export", "h1", "--job", "finished", "--file", str(tmp_path / "backup"))
    assert release.cluster.call("merge-counters", *options)["jobs"] == ["finished"]
