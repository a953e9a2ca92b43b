"""The word count's tasks, run one at a time. The command is in tests/cluster/jobs/."""

import pytest

from tests.wc.mapreduce.word_counts import counts_in, write_books
from wc.inputs.expand import expand
from wc.inputs.split_reader import BadInput
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile
from wc.mapreduce import word_count_job
from wc.mapreduce.engines.base import start_engine
from wc.mapreduce.word_count_job import WordCountJob, map_tasks, reduce_tasks

READING = Reading("whitespace")


def flip_a_bit(path):
    content = bytearray(path.read_bytes())
    content[100] ^= 1
    path.write_bytes(content)


@pytest.mark.parametrize(
    "damage", [flip_a_bit, lambda path: path.unlink(), lambda path: path.write_bytes(b"")]
)
def test_a_reduce_task_reruns_only_the_map_task_whose_output_is_damaged(
    tmp_path, monkeypatch, damage
):
    monkeypatch.setattr(word_count_job, "BATCH_BYTES", 2000)
    expected = write_books(tmp_path / "in")
    splits = map_tasks(expand(f"{tmp_path}/in/*", READING), READING, 20_000)
    job = WordCountJob(splits, 2, tmp_path / "job", READING)
    job.make_folder()
    for name in (*splits, "0"):  # An engine may run a task twice.
        job.map(name)
    damage(job.folder / "1")
    job.reduce(0)
    job.reduce(1)

    assert counts_in(job.output) == expected
    assert [name for name, runs in job.notes().items() if runs[-1]["again"]] == ["1"]


@pytest.mark.parametrize(
    ("files", "size", "compression", "maps", "reduces"),
    [
        (1, 100, "none", 1, 1),
        (100, 10**7, "none", 17, 8),
        (1, 10**9, "none", 16, 8),
        (100, 10**7, "gzip", 34, 16),
        (1000, 10**9, "none", 8000, 253),
        (40, 127 << 20, "none", 40, 19),
        (500, 50, "none", 1, 1),
        (30_000, 50, "none", 17, 1),
        (30_000, 50, "gzip", 16, 1),
    ],
)
def test_the_numbers_of_tasks_follow_the_amount_of_text(files, size, compression, maps, reduces):
    inputs = [InputFile(f"/{n}", size, 0, compression, compression == "gzip") for n in range(files)]
    assert (len(map_tasks(inputs, READING)), reduce_tasks(inputs)) == (maps, reduces)


def test_tiny_files_still_share_their_tasks_if_the_split_size_is_small():
    inputs = [InputFile(f"/{n}", 10, 0, "gzip", True) for n in range(1000)]
    assert len(map_tasks(inputs, READING, 4000)) == 10


def test_small_remote_files_share_their_tasks():
    inputs = [InputFile(f"s3://bucket/{n}", 1000, 0, "none", False) for n in range(10_000)]
    assert len(map_tasks(inputs, READING)) == 79


def test_a_reduce_task_in_a_pool_is_sent_the_splits_once_it_needs_them(tmp_path):
    expected = write_books(tmp_path / "in")
    splits = map_tasks(expand(f"{tmp_path}/in/*", READING), READING, 20_000)
    job = WordCountJob(splits, 2, tmp_path / "job", READING)
    job.make_folder()
    with start_engine("processes", "", job) as engine:
        list(engine.run(job, "map", list(splits)[1:]))
        assert len(list(engine.run(job, "reduce", range(2)))) == 2
    assert counts_in(job.output) == expected


def test_the_remedy_for_a_changed_file_suits_an_engine(tmp_path):
    write_books(tmp_path / "in")
    splits = map_tasks(expand(f"{tmp_path}/in/*", READING), READING)
    job = WordCountJob(splits, 1, tmp_path / "job", READING)
    job.make_folder()
    (tmp_path / "in/1.txt").write_text("shorter")
    with pytest.raises(BadInput, match=r"1.txt changed .*\)\. Run the command again\.$"):
        job.map("0")
