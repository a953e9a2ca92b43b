"""Listing, naming, deleting and cancelling jobs."""

import re

import pytest

from tests.end_to_end.support import (
    admin,
    host_names,
    in_background,
    jobs_on_disk,
    shares_cluster,
    shares_one_host,
    until,
    write_texts,
)
from wc.backends.redis.keys import JobKeys

pytestmark = pytest.mark.cluster


@pytest.fixture
def files(folder):
    return write_texts(folder, a="one two two")


def listed(cluster):
    return {job["name"]: job for job in cluster.call("jobs")["jobs"]}


@shares_cluster
def test_deleting_a_job_removes_it_from_the_job_list_and_every_host(cluster, files):
    cluster.call("start-job", "--input", files, "--name", "shelf")
    assert cluster.call("delete-job", "--job", "shelf", "--dry-run")["deleted"] == []
    job = listed(cluster)["shelf"]
    assert (job["state"], job["files"], job["bytes"], job["words"]) == ("complete", 1, 11, 2)
    assert list(job["memory"]) == host_names(cluster)
    assert all(job["memory"].values())
    assert re.search(r"^shelf +complete +1 +11 B +2 ", cluster.fab("jobs").stdout, re.MULTILINE)

    deleted = cluster.call("delete-job", "--job", "shelf")
    assert deleted == {"deleted": ["shelf"], "jobs": ["shelf"], "later": {}}
    assert "shelf" not in listed(cluster)
    assert "shelf" not in jobs_on_disk(cluster)
    for host in host_names(cluster):
        assert not admin(cluster, host).keys("{shelf}*")


@shares_one_host
def test_the_name_of_a_deleted_job_can_be_reused(one_host, files):
    start_job = ("start-job", "--input", files, "--name", "reused")
    one_host.call(*start_job)
    assert "Did you mean reused?" in one_host.error("top", "--job", "resued")
    one_host.call("delete-job", "--job", "reused")
    assert "was deleted" in one_host.error("top", "--job", "reused")
    shown = one_host.fab(*start_job).stdout
    assert "job reused.2: started (a deleted job was also named reused)" in shown
    assert one_host.call("top", "--job", "reused")["job"] == "reused.2"


@shares_one_host
def test_unnamed_jobs_get_different_names_if_they_start_concurrently(one_host, files):
    results = [in_background(one_host, "start-job", "--input", files) for _ in range(2)]
    assert len({result()["job"] for result in results}) == 2


@shares_one_host
def test_commands_default_to_the_latest_job(one_host, files):
    one_host.call("start-job", "--input", files)
    latest = one_host.call("start-job", "--input", files)["job"]
    assert one_host.call("top")["job"] == latest
    assert one_host.call("status")["job"]["name"] == latest
    assert one_host.call("verify")["job"] == latest

    # An empty name may come from an unset shell variable, so it must not select the latest job.
    one_host.fab("delete-job", "--job", "", code=2)
    assert latest in listed(one_host)


@shares_one_host
def test_old_jobs_can_be_selected_for_deletion_by_age_or_by_count(one_host, files):
    older, newer = (one_host.call("start-job", "--input", files)["job"] for _ in range(2))
    assert one_host.call("delete-job", "--older-than", "7d")["jobs"] == []
    assert older in one_host.call("delete-job", "--all-but", "1")["deleted"]
    assert list(listed(one_host)) == [newer]


@shares_one_host
def test_a_running_job_can_be_cancelled_but_not_deleted(one_host, files):
    with one_host.hold("h1", "before-commit") as held:
        follower = in_background(one_host, "start-job", "--input", files, "--name=endless", code=2)
        held.wait()
        until(lambda: listed(one_host)["endless"]["state"] == "counting")
        assert "fab cancel-job --job endless" in one_host.error("delete-job", "--job", "endless")
        assert one_host.call("cancel-job", "--job", "endless")["deleted"] == ["endless"]
        assert "endless" not in listed(one_host)
        assert "endless was deleted" in follower()["error"]["message"]
    until(lambda: not admin(one_host, "h1").exists(JobKeys("endless").manifest))


@shares_one_host
def test_map_reduce_refuses_to_use_an_unrelated_directory_for_its_files(one_host, files, folder):
    """Without this check, a job named "git" would use `.git` as scratch space and delete it."""
    (folder / ".git").mkdir()
    refused = one_host.fab(
        "map-reduce", "--engine", "cluster", "--app", "wordcount", "--input", files,
        "--output", f"{folder}/out", "--folder", str(folder), "--name", "git", code=2,
    )  # fmt: skip
    assert ".git already exists and is not a job directory" in refused.stderr
