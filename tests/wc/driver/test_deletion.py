"""A deleted job disappears from every host, and nothing can bring it back."""

import json

import pytest

from tests.wc.support.sample_job import submit_job
from wc.backends.redis import keys
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.spec import SpecError
from wc.replication.job_deletion import PURGE_SECONDS

pytestmark = pytest.mark.cluster


def delete(job, *hosts):
    for host in hosts:
        request = json.dumps({job.name: job.spec.origins})
        job.cluster.ask(job.cluster.node(host), "delete", stdin=request)


def leftovers(job, host):
    """Return the job's Redis keys, registry entries and directories on a host."""
    client, jobs = job.cluster.client(host), job.folder(host).path.parent
    found = [*client.keys(f"{{{job.name}}}*"), *jobs.glob(f"*{job.name}*")]
    if client.hexists(keys.REGISTRY, job.name):
        found.append(keys.REGISTRY)
    if client.sismember(keys.OPEN, job.name):
        found.append(keys.OPEN)
    return found


def test_a_deleted_job_does_not_come_back_if_one_host_missed_the_deletion(make_stepped):
    cluster = make_stepped(nodes=2, repair_interval_seconds=0.5)
    gone, kept = submit_job(cluster, "gone"), submit_job(cluster, "kept")
    cluster.start()
    gone.wait()
    kept.wait()
    cluster.node("h2").kill_processes()
    delete(gone, "h1")

    # Neither background repair nor the driver on h1 copies the job from h2.
    cluster.repair_daemon("h1")
    cluster.repair_daemon("h2")
    cluster.run(2, tick=0.5)
    assert cluster.client("h1").exists(keys.REPAIR), "background repair has not run"
    assert leftovers(gone, "h1") == []
    assert leftovers(gone, "h2") != []

    cluster.driver("h2")
    cluster.run(2, tick=0.5)
    for node in cluster.nodes:
        assert leftovers(gone, node.name) == []
        assert [job["name"] for job in cluster.ask(node, "jobs")["jobs"]] == ["kept"]
        assert cluster.ask(node, "names") == {"jobs": ["kept"], "deleted": ["gone"]}
    kept.wait_and_verify()


def test_a_job_that_is_deleted_while_the_driver_restores_it_leaves_no_directory(make_stepped):
    job = submit_job(make_stepped(nodes=1))
    folder = job.folder("h1")
    manifest = folder.manifest()
    delete(job, "h1")

    with pytest.raises(SpecError, match="was deleted"):
        folder.recreate(job.spec, manifest)

    assert leftovers(job, "h1") == []


def test_a_replaced_host_gets_the_tombstones_from_the_other_hosts(make_stepped):
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster)
    job.enqueue()
    delete(job, "h1", "h2")

    cluster.replace_host("h2")
    cluster.driver("h2")
    cluster.run(2, tick=0.5)

    assert cluster.client("h2").hexists(keys.DELETED, job.name)
    assert leftovers(job, "h2") == []


def test_a_late_commit_to_a_deleted_job_is_purged(make_stepped):
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, "gone")
    job.enqueue()
    worker = cluster.worker("h1")
    worker.count()
    delete(job, "h1", "h2")
    cluster.run(2, tick=0.5)

    worker.commit()
    worker.resume()
    assert leftovers(job, "h1") != []
    cluster.clock.advance(PURGE_SECONDS)

    submit_job(cluster, "next").wait_and_verify()
    assert leftovers(job, "h1") == leftovers(job, "h2") == []


def test_the_name_of_a_deleted_job_cannot_be_reused(make_stepped):
    """If the name were reused, a late commit for the old job could be counted in the new job."""
    job = submit_job(make_stepped(nodes=1))
    delete(job, "h1")
    with pytest.raises(SpecError, match="cannot be reused"):
        job.folder("h1").prepare(job.spec, Manifest(1, []))


def test_a_job_can_be_deleted_after_an_earlier_deletion_was_interrupted(make_stepped):
    job = submit_job(make_stepped(nodes=1))
    job.folder("h1").path.with_name(f".deleted-{job.name}").joinpath("rest").mkdir(parents=True)
    delete(job, "h1")
    assert leftovers(job, "h1") == []
