"""A new cluster picks up the jobs that are imported from a backup, without their input."""

import shutil
from contextlib import closing

import pytest

from tests.wc.stepping.cluster import stepped_cluster
from tests.wc.support.sample_job import change, submit_job
from wc.driver import resumed_jobs
from wc.protocol.job_progress import Outcome

pytestmark = pytest.mark.cluster


def export(cluster, path):
    cluster.ask(cluster.node("h1"), "export", "--out", str(path))
    return path


def restore(cluster, path, host="h1"):
    reply = cluster.ask(cluster.node(host), "import", "--file", str(path))
    assert reply["targets"][host]["left"] == 0


def replace_all_hosts(cluster):
    for node in cluster.nodes:
        cluster.replace_host(node.name)


@pytest.mark.parametrize(("hosts_before", "hosts_after"), [(3, 1), (1, 2)])
def test_a_finished_job_can_be_restored_on_other_hosts(
    make_stepped, tmp_path, hosts_before, hosts_after
):
    with stepped_cluster(nodes=hosts_before) as old:
        job = submit_job(old)
        job.start()
        job.wait_and_verify()
        expected = [job.expected_counts()] * hosts_after
        backup = export(old, tmp_path / "backup")
        shutil.rmtree(job.inputs)

    new = make_stepped(nodes=hosts_after)
    restore(new, backup)
    new.drivers()
    new.wait_until(lambda: new.counts(job.name) == expected, "the counts are published", tick=0.3)


@pytest.mark.parametrize("retracted", [0, 1])
def test_a_newer_backup_also_updates_the_list_of_files(make_stepped, tmp_path, retracted):
    cluster = make_stepped(nodes=1, compact_after_seconds=0.0)
    job = submit_job(cluster)
    job.start()
    job.wait_until_compacted()
    older = export(cluster, tmp_path / "older")
    job.revise(h1=change(retract=job.paths[:retracted]))
    job.wait()
    job.wait_until_compacted()
    newer = export(cluster, tmp_path / "newer")
    expected = job.files("h1"), cluster.counts(job.name)
    shutil.rmtree(job.inputs)

    replace_all_hosts(cluster)
    job.start()
    restore(cluster, older)
    job.wait()
    restore(cluster, newer)
    job.wait_until(lambda: (job.outcome("h1") or Outcome()).revision, "the revision has finished")
    assert (job.files("h1"), cluster.counts(job.name)) == expected


def test_restored_jobs_take_turns_even_if_one_cannot_finish(make_stepped, tmp_path, monkeypatch):
    monkeypatch.setattr(resumed_jobs, "SLOTS", 1)
    cluster = make_stepped(nodes=2)
    stuck = submit_job(cluster, "a", manual_repair=True)
    waiting = submit_job(cluster, "b")
    stuck.start()
    stuck.wait()
    waiting.wait()
    backup = export(cluster, tmp_path / "backup")

    replace_all_hosts(cluster)
    restore(cluster, backup)
    cluster.drivers()
    cluster.run(resumed_jobs.TURN_SECONDS / 2)
    assert waiting.outcome("h1") is None
    waiting.wait_and_verify()
    assert stuck.outcome("h1") is None

    stuck.ask("h1", "repair")
    stuck.wait_and_verify()


def test_hundreds_of_jobs_can_use_one_replica_at_the_same_time(make_stepped):
    with closing(make_stepped(nodes=1).replicas()) as replicas:
        client = replicas.all[0].client
        for _ in range(200):
            client.connection_pool.get_connection()
        assert client.ping()
