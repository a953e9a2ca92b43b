"""Hosts compact a finished job one at a time, and only if that saves memory."""

import pytest

from tests.wc.support.sample_job import submit_job
from wc.crdt.compaction import BaseTooLarge
from wc.crdt.shared_compaction import SharedCompaction
from wc.driver import final_compaction, mid_job_compaction

pytestmark = pytest.mark.cluster


def test_a_host_waits_for_earlier_hosts_to_compact_but_not_forever(make_stepped, monkeypatch):
    fold = SharedCompaction.fold

    def fail_on_h1(self, least=None):
        if self.kept == "h3":
            raise BaseTooLarge
        return fold(self, least)

    monkeypatch.setattr(SharedCompaction, "fold", fail_on_h1)
    monkeypatch.setattr(final_compaction, "TURN_BYTES", 1)
    monkeypatch.setattr(final_compaction, "TURN_SECONDS", 8.0)
    cluster = make_stepped(compact_after_seconds=0.0)
    job = submit_job(cluster)
    job.start()
    job.wait()

    def compacted():
        return [name for name, o in cluster.statuses(job.name)[0].origins.items() if o.through]

    cluster.run(4)
    assert compacted() == []
    cluster.wait_until(lambda: compacted() == ["h2", "h3"], "the other hosts have compacted")


def words(count):
    return " ".join(f"a-rather-long-word-{number}" for number in range(count)).encode()


@pytest.fixture
def finish_job(make_stepped, monkeypatch):
    """Return a function that counts some copies of a text, whose words compress well."""
    monkeypatch.setattr(mid_job_compaction, "MANY_WORDS", 1000)

    def finish(*, copies, compressed):
        files = {f"{number}.txt": words(2000) for number in range(copies)}
        job = submit_job(
            make_stepped(compact_after_seconds=0.0), files=files, compressed=compressed
        )
        job.start()
        job.wait()
        return job

    return finish


def test_compressed_counts_are_not_replaced_by_a_larger_base(finish_job):
    job = finish_job(copies=3, compressed=True)

    def all_hosts_have_decided():
        return all("not compacting" in node.log() for node in job.cluster.nodes)

    job.wait_until(all_hosts_have_decided, "every host leaves the job as it is")
    assert not any(status.has_bases for status in job.cluster.statuses(job.name))
    assert not any(job.cluster.folder.rglob("archive.sqlite"))


@pytest.mark.parametrize(("copies", "compressed"), [(3, False), (30, True)])
def test_a_finished_job_is_compacted_if_that_saves_memory(finish_job, copies, compressed):
    job = finish_job(copies=copies, compressed=compressed)
    job.wait_until(lambda: job.cluster.is_compacted(job.name), "the job is compacted")
