"""A job finishes even if some hosts are dead or unreachable. Those hosts catch up later."""

import pytest

from tests.wc.support.sample_job import change, submit_job

pytestmark = pytest.mark.cluster


def test_a_job_finishes_even_if_a_host_dies(make_stepped):
    cluster = make_stepped(adopt_after_seconds=0.5)
    job = submit_job(cluster, files=6)
    job.enqueue()
    doomed = cluster.worker("h2")
    doomed.commit()
    doomed.claim()
    cluster.node("h2").power_off()

    worker = cluster.worker("h1")
    outcomes = job.wait_and_verify("h1", "h3")
    assert [outcome.away for outcome in outcomes] == [["h2"], ["h2"]]

    # Replace the dead host. No workers are left to recount, so the new host must copy the counts.
    worker.kill()
    cluster.replace_host("h2")
    cluster.driver("h2")
    (outcome,) = job.wait_and_verify("h2")
    assert not outcome.first.ended, "the time at which the job first finished should be unknown"
    assert job.files("h2") == [str(job.paths[1]), str(job.paths[4])]


def test_compaction_waits_for_an_empty_replica_to_catch_up(make_stepped):
    cluster = make_stepped(adopt_after_seconds=0.5, compact_after_seconds=0.0)
    job = submit_job(cluster)
    cluster.node("h3").kill_redis()
    cluster.driver("h1")
    cluster.driver("h2")
    cluster.worker("h1")
    job.wait("h1", "h2")

    cluster.replace_host("h3")
    cluster.run(5, tick=0.5)  # long enough for several of the drivers' audits
    assert [job.store("h1").dot_sets(origin).through for origin in job.spec.origins] == [0, 0, 0]

    cluster.driver("h3")
    job.wait_until_compacted()
    job.wait_and_verify()


def test_a_partition_blocks_a_revision_but_not_the_original_job(make_stepped):
    """Every host has the whole initial plan, but each host knows only its part of a revision."""
    cluster = make_stepped(adopt_after_seconds=0.5)
    cluster.network.partition("h3")
    job = submit_job(cluster)
    cluster.start()
    outcomes = job.wait_and_verify()
    assert [outcome.away for outcome in outcomes] == [["h3"], ["h3"], ["h1", "h2"]]

    new = job.inputs / "new.txt"
    new.write_text("new words")
    job.revise(h3=change(add=[new]))
    cluster.run(1)
    for host in ("h1", "h2"):
        assert "cannot confirm revision 1" in cluster.node(host).log()
        assert "start-job --update --name job" in job.troubles(host)["origin h3"]
        assert job.outcome(host) is None

    cluster.network.heal()
    job.wait_and_verify("h1", "h2")
    assert "origin h3" not in job.troubles("h1")
    job.wait_and_verify()


def test_a_driver_repairs_the_metadata_on_its_own_replica(stepped):
    job = submit_job(stepped)
    job.start()
    job.wait()
    client = stepped.client("h3")
    client.hdel(job.keys.manifest, "h1", "h1/revision", "h1/retracted")
    client.hdel(job.keys.files, "h1", "h1/revision")

    job.folder("h3").reopen()  # reopen the job on h3 only

    job.wait_and_verify()
    assert client.hget(job.keys.files, "h1/revision") == b"0"
