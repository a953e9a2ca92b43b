"""What a host tells the guard about its results, and about keys that are not its own."""

import shutil

import pytest

from tests.wc.losses.test_saved_results import finished_job, results, saved_file
from wc.backends.redis.keys import JobKeys
from wc.cli import redis_admin
from wc.host import config
from wc.protocol.holdings import lacking

pytestmark = pytest.mark.cluster


def test_a_replica_with_corrupt_counts_is_not_a_copy(make_stepped):
    cluster = make_stepped(nodes=1)
    job = finished_job(cluster)
    assert job.name in results(cluster, "--force")["copies"]

    client = cluster.client("h1")
    key = JobKeys(job.name).deltas("h1")
    split, counts = client.hgetall(key).popitem()
    client.hset(key, split, counts[:-1] + bytes([counts[-1] ^ 1]))
    assert results(cluster, "--force")["copies"] == {}


def test_a_reopened_job_is_at_risk_while_redis_is_down(make_stepped):
    cluster = make_stepped(nodes=1)
    job = finished_job(cluster)
    job.folder("h1").reopen()
    assert results(cluster, "--offline")["at_risk"] == {job.name: [0, 0]}


def test_no_copy_can_stand_in_for_a_result_whose_version_cannot_be_read(make_stepped):
    cluster = make_stepped(nodes=1, saves_results=True)
    job = finished_job(cluster)
    shutil.rmtree(job.folder("h1").path)  # as on a host that joined after the job
    saved_file(job).write_text("damaged")
    at_risk = results(cluster, "--offline")["at_risk"]
    assert lacking(at_risk, {job.name: [99, 0]}) == [job.name]


def test_keys_that_only_resemble_those_of_a_job_are_foreign(make_stepped):
    cluster = make_stepped(nodes=1)
    finished_job(cluster)
    host_config = config.load(cluster.node("h1").config_path)
    assert redis_admin.foreign_keys(host_config)["count"] == 0

    names = ["{user42}:profile", "{user42}:stats", "{job}:mine", "wc:mine", b"{\xff}:counts"]
    cluster.client("h1").mset(dict.fromkeys(names, "precious"))
    assert redis_admin.foreign_keys(host_config)["count"] == len(names)
