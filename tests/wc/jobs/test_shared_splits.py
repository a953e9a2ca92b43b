"""When several files share a split, a job still copes with crashes, bad files and revisions."""

import pytest

from tests.wc.support.sample_job import change, submit_job
from wc.inputs import split_reader

pytestmark = pytest.mark.cluster


def test_each_file_is_counted_once_if_a_worker_crashes_partway_through_a_shared_split(
    make_stepped, monkeypatch
):
    monkeypatch.setattr(split_reader, "PIECE_BYTES", 1)  # read one file at a time
    cluster = make_stepped(nodes=1)
    job = submit_job(cluster, files=8, share=4)
    job.enqueue()
    victim = cluster.worker("h1")
    victim.run_to("while-counting")
    victim.kill()

    cluster.worker("h1", index=1)
    (outcome,) = job.wait_and_verify()
    assert (outcome.splits, job.stat("takeovers")) == (2, 1)


def test_a_revision_fixes_a_shared_split_that_failed_because_of_one_bad_file(stepped):
    # Each host has one split of four files.
    files = {f"{number:02}.txt": b"words in file%d" % number for number in range(12)}
    job = submit_job(stepped, files=files | {"01.txt": b"good " * 1000 + b"\xff bad"}, share=4)
    _, bad, deleted, changed, *_ = job.paths  # these files are on h2, h3 and h1, respectively
    changed.write_text("changed words")
    stepped.start()

    dead = {split: error for outcome in job.wait() for split, error in outcome.dead.items()}
    paths = {split: error["path"] for split, error in dead.items()}
    assert paths == {"h1/1": str(changed), "h2/1": str(bad)}
    assert f"{changed} changed after the job was planned" in dead["h1/1"]["error"]
    assert f"{bad} is not valid UTF-8 at byte 5000, line 1" in dead["h2/1"]["error"]
    assert all("3 other files in the same split" in error["error"] for error in dead.values())

    bad.unlink()
    deleted.unlink()
    new = [job.inputs / f"new{number}.txt" for number in range(3)]
    for path in new:
        path.write_text(f"new words in {path.name}")
    answers = job.revise(
        h1=change(retract=[changed], add=[changed], share=4),
        h2=change(retract=[bad]),
        h3=change(retract=[deleted], add=new, share=4),
    )

    # Each host retracts its split and recounts the remaining files. New files go in a second split.
    assert [len(answer["retracts"]) for answer in answers.values()] == [1, 1, 1]
    assert [answer["counted"] for answer in answers.values()] == [2, 1, 2]
    job.wait_and_verify()
    listed = [path for host in job.spec.origins for path in job.files(host)]
    assert sorted(listed) == sorted(map(str, job.inputs.iterdir()))


def test_only_the_other_files_in_a_split_are_recounted_if_a_compacted_file_is_retracted(
    make_stepped,
):
    cluster = make_stepped(nodes=1, compact_after_seconds=0.0)
    job = submit_job(cluster, files=8, share=4)
    first, second, third, *_ = job.paths
    cluster.start()
    job.wait()
    job.wait_until_compacted()
    before = job.splits_counted()

    first.unlink()
    job.revise(h1=change(retract=[first]))
    job.wait_and_verify()
    assert job.splits_counted() == before + 1

    # Retracting only `second` fails, because the deleted file `third` would have to be recounted.
    second.unlink()
    third.unlink()
    with pytest.raises(AssertionError, match=f"{third} .*shares a split .*retracted"):
        job.revise(h1=change(retract=[second]))
    job.revise(h1=change(retract=[second, third]))
    job.wait_and_verify()
