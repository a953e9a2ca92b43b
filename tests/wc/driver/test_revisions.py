"""Revisions retract files from a job and add new ones, without recounting the other files."""

import os

import pytest

from tests.wc.support.cluster import eventually
from tests.wc.support.sample_job import change, submit_job
from wc.backends.backend_types import Extent
from wc.driver.archive_repair import ArchiveRepair

pytestmark = pytest.mark.cluster


def finished_job(cluster, **options):
    job = submit_job(cluster, **options)
    job.start()
    job.wait()
    return job


def compacted_job(make_stepped, **options):
    job = finished_job(make_stepped(compact_after_seconds=0.0), **options)
    job.wait_until_compacted()
    return job


@pytest.mark.parametrize("is_compacted", [False, True], ids=["not compacted", "compacted"])
def test_a_revision_counts_only_the_new_and_changed_files(make_stepped, is_compacted):
    options = {"files": 4, "split_bytes": 100}  # two splits per file
    if is_compacted:
        job = compacted_job(make_stepped, **options)
    else:
        job = finished_job(make_stepped(), **options)
    changed, deleted, unchanged, kept = job.paths
    before = job.splits_counted()

    changed.write_text("other words")
    deleted.unlink()
    new = job.inputs / "new.txt"
    new.write_text("new words")
    job.revise(
        h1=change(retract=[changed], add=[changed]),
        h2=change(retract=[deleted]),
        h3=change(add=[new]),
    )
    job.wait_and_verify()
    assert job.splits_counted() == before + 2

    # A second revision retracts all but one file.
    for path in (changed, unchanged, new):
        path.unlink()
    job.revise(h1=change(retract=[changed]), h3=change(retract=[unchanged, new]))
    job.wait_and_verify()
    assert job.files("h1") == [str(kept)]


def test_a_retraction_survives_the_loss_of_two_replicas(make_stepped):
    job = compacted_job(make_stepped, files=4)
    job.paths[0].unlink()
    job.revise(h1=change(retract=[job.paths[0]]))
    job.wait()

    job.cluster.restart_redis("h1")
    job.cluster.restart_redis("h3")

    job.wait_until(lambda: all(job.cluster.counts(job.name)), "every replica has published")
    job.wait_and_verify()


def test_retracting_a_failed_file_makes_the_job_complete(stepped):
    job = finished_job(stepped, files={"bad.txt": b"a " * 5000 + b"caf\xe9", "good.txt": b"fine"})
    assert not any(outcome.complete for outcome in job.wait())
    answer = job.ask("h1", "count", stdin=["no-such-word"])
    assert (answer["words"], answer["complete"]) == ([["no-such-word", 0]], False)

    job.paths[0].unlink()
    job.revise(h1=change(retract=[job.paths[0]]))
    job.wait_and_verify()


def test_a_file_is_recounted_if_it_is_replaced_during_the_job(make_stepped):
    """The replacement has the same size and mtime, so only its ctime reveals the change."""
    cluster = make_stepped(nodes=2)
    job = submit_job(cluster, files={"tree.txt": b"old tree\n" * 30}, split_bytes=100)
    (file,) = job.paths
    job.enqueue()
    worker = cluster.worker("h1")
    worker.commit()

    before, other = file.stat(), job.inputs / "other"
    other.write_text("new tree\n" * 30)

    def copy_mtime():
        os.utime(other, ns=(before.st_atime_ns, before.st_mtime_ns))
        return other.stat().st_ctime_ns > before.st_ctime_ns

    eventually(copy_mtime, "the file system's clock has ticked")
    other.replace(file)
    worker.resume()

    job.wait_and_verify("h1")
    expected = [{"new": 30, "tree": 30}] * 2
    cluster.wait_until(lambda: cluster.counts(job.name) == expected, "h2 has the new counts too")


def test_a_file_with_mixed_counts_keeps_its_job_incomplete_until_it_is_retracted(
    make_stepped, monkeypatch
):
    monkeypatch.setattr("wc.driver.replaced_files.MAX_RECOUNTS", 0)
    cluster = make_stepped(nodes=1)
    files = {"a.txt": b"old tree\n" * 30, "b.txt": b"leaf\n", "c.txt": b"root\n"}
    job = submit_job(cluster, files=files, split_bytes=100)
    changed, other, _ = job.paths
    job.enqueue()
    before = changed.stat().st_ctime_ns
    eventually(lambda: changed.chmod(0o444) or changed.stat().st_ctime_ns > before, "a new ctime")
    cluster.worker("h1")
    assert not job.wait()[0].complete

    job.folder("h1").reopen()
    assert not job.wait()[0].complete
    job.revise(h1=change(retract=[other]))
    assert not job.wait()[0].complete
    job.revise(h1=change(retract=[changed]))
    assert job.wait()[0].complete


@pytest.mark.parametrize("loss", ["totals", "everything", "compacted totals"])
def test_chmod_on_an_input_does_not_discard_the_splits_of_a_reopened_job(make_stepped, loss):
    delay = 0.0 if loss == "compacted totals" else 3600.0
    cluster = make_stepped(nodes=1, saves_results=True, compact_after_seconds=delay)
    job = submit_job(cluster, files={"tree.txt": b"old tree\n" * 30}, split_bytes=100)
    job.start()
    job.wait()
    if not delay:
        job.wait_until_compacted()
    (file,) = job.paths
    before = file.stat().st_ctime_ns

    def chmod():
        file.chmod(0o444)
        return file.stat().st_ctime_ns > before

    with cluster.hold("h1", "before-turn") as held:
        cluster.client("h1").delete(job.keys.counts, job.keys.published)
        held.wait()
        if loss == "everything":
            cluster.client("h1").flushall()
        eventually(chmod, "the file system's clock has ticked")
    (outcome,) = job.wait_and_verify()
    assert "recounted" not in outcome.stats


def test_an_unknown_file_or_revision_is_refused(make_stepped):
    job = submit_job(make_stepped(nodes=1))
    with pytest.raises(AssertionError, match="not part of the job: /no/such"):
        job.revise(h1=change(retract=["/no/such"]))
    with pytest.raises(AssertionError, match="Revision 7 has not been prepared"):
        job.ask("h1", "activate", "--revision", "7")


def test_published_counts_stay_correct_if_the_vocabulary_crosses_the_publication_limit(
    make_stepped,
):
    text = b"one two two three three three"
    job = finished_job(make_stepped(nodes=2), files={"a.txt": text}, publish=3)

    def assert_published(top, distinct):
        outcomes, counts = job.wait(), job.expected_counts()
        assert job.cluster.counts(job.name) == [top] * 2
        for host, outcome in zip(job.spec.origins, outcomes, strict=True):
            assert job.store(host).extent() == Extent(3, distinct, 3)
            assert outcome.published["distinct"] == distinct
            # Words that are not published can still be looked up.
            answer = job.ask(host, "count", stdin=["one", "four", "four", "five"])
            assert answer["words"] == [[word, counts[word]] for word in ("one", "four", "five")]
            assert answer["complete"]

    assert_published({"three": 3, "two": 2, "one": 1}, distinct=3)

    more = job.inputs / "more.txt"
    more.write_text("four four four four")
    job.revise(h2=change(add=[more]))
    assert_published({"four": 4, "three": 3, "two": 2}, distinct=4)

    more.unlink()
    job.revise(h2=change(retract=[more]))
    assert_published({"three": 3, "two": 2, "one": 1}, distinct=3)


def test_a_word_lookup_excludes_a_file_that_was_retracted_after_compaction(make_stepped):
    job = compacted_job(make_stepped, files=4, publish=1)
    job.paths[0].unlink()
    job.revise(h1=change(retract=[job.paths[0]]))
    job.wait()

    expected = {**job.expected_counts(), "file0": 0, "no-such-word": 0}
    for host in job.spec.origins:
        assert dict(job.ask(host, "count", stdin=list(expected))["words"]) == expected


def test_compacted_splits_can_be_retracted_after_each_host_has_been_replaced(make_stepped):
    job = compacted_job(make_stepped)
    for host in job.spec.origins:
        job.cluster.replace_host(host)
        job.cluster.driver(host)
        job.cluster.worker(host)
        job.wait_until(lambda host=host: has_full_archive(job, host), "the archive is refilled")

    changed = job.paths[2]
    changed.write_text("other words")
    job.revise(h3=change(retract=[changed], add=[changed]))
    job.wait_and_verify()


def has_full_archive(job, host):
    archives = job.cluster.ask(job.cluster.node(host), "results", "--archives")["archives"]
    return archives and all(each["held"] == each["needed"] for each in archives)


def test_a_host_without_its_archive_uses_a_peers_to_retract_compacted_splits(
    make_stepped, monkeypatch
):
    monkeypatch.setattr(ArchiveRepair, "step", lambda *_: None)
    job = compacted_job(make_stepped)
    job.cluster.replace_host("h3")
    job.cluster.driver("h3")
    job.wait()
    assert job.cluster.is_compacted(job.name)

    # The original counts of h3's split now exist only in the archive on h1.
    splits = {"h3": [1], "h1": [1]}
    lacking = [job.ask(host, "lacking", stdin=splits) for host in job.spec.origins]
    assert lacking == [{"h3": [], "h1": []}, {"h3": [1], "h1": []}, splits]

    changed = job.paths[2]
    changed.write_text("other words")
    job.revise(h3=change(retract=[changed], add=[changed]))
    job.wait_and_verify()


def test_a_retraction_that_has_lost_both_archives_names_the_remedy(make_stepped):
    job = compacted_job(make_stepped)
    for host in ("h3", "h1"):
        (job.folder(host).path / "archive.sqlite").unlink()

    job.revise(h3=change(retract=[job.paths[2]]))
    job.cluster.run(1)

    assert "run `fab start-job --replace --name job`" in job.troubles("h3")["h3/driver"]
