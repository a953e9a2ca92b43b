"""A parallel recount gives exact counts, and reports a failure in any of its processes."""

import gzip
import os
from collections import Counter
from contextlib import suppress

import psutil
import pytest

from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile
from wc.verify import all_cores
from wc.verify.count_table import to_counter
from wc.verify.serial_count import Part, cut
from wc.verify.word_table import drain


@pytest.fixture(autouse=True)
def three_cores(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2})
    monkeypatch.setattr(all_cores, "PART_BYTES", 100)


def count(folder, contents, tokenizer="whitespace", progress=lambda _: None):
    files = []
    for number, content in enumerate(contents):
        path = folder / f"{number}.txt"
        files.append(InputFile(str(path), path.write_bytes(content), 0, "none", False))
    return to_counter(drain(all_cores.count(files, Reading(tokenizer), folder, progress)))


def test_a_parallel_recount_is_exact_for_both_plain_and_compressed_files(tmp_path):
    """The text has 7,000 distinct words, so a helper's counts span several lines of output."""
    text = " ".join(f"\xe9{number % 7000}" for number in range(20_000))
    contents = [text.encode(), gzip.compress(text.encode()), b"", b'"\\ \0']
    progress = []
    counts = count(tmp_path, contents, progress=progress.append)
    assert counts == Counter([*text.split() * 2, '"\\', "\0"])
    assert progress == sorted(progress)
    assert progress[-1] == sum(map(len, contents))
    assert len(list(tmp_path.iterdir())) == len(contents), "temporary files were left behind"


@pytest.mark.parametrize("key", [b"1", b'6"'], ids=["paired quotes", "a misleading quote"])
def test_a_csv_file_is_counted_exactly_wherever_it_is_cut(tmp_path, key):
    content = b"id,text\n%b,first\n" % key + b'1,"a b\n2,c"\n,\n' * 100
    expected = {"first": 1, "a": 100, "b\n2,c": 100, "nan": 99}
    assert count(tmp_path, [content], "tweets-csv") == expected
    assert len([*cut(Part(str(tmp_path / "0.txt")), "tweets-csv", 100)]) > 1


def test_a_malformed_record_is_reported_by_its_line_in_the_whole_file(tmp_path):
    with pytest.raises(ValueError, match="line 101 "):
        count(tmp_path, [b'{"text": "a"}\n' * 100 + b"{\n"], "tweets-csv")


@pytest.mark.parametrize("bad", range(3))
def test_the_error_names_the_invalid_file_no_matter_which_process_reads_it(tmp_path, bad):
    contents = [b"a" * 99 + (b"\xff" if number == bad else b"a") for number in range(3)]
    with pytest.raises(ValueError, match="can't decode byte 0xff") as caught:
        count(tmp_path, contents)
    assert f"{bad}.txt" in all_cores.reason(caught.value)


def test_a_recount_fails_if_a_helper_process_is_killed(tmp_path):
    """The helpers block on a named pipe, so they cannot finish before they are killed."""
    (tmp_path / "text").write_bytes(b"a")
    os.mkfifo(tmp_path / "pipe")
    files = [
        InputFile(str(tmp_path / name), 100, 0, "none", False) for name in ("text", "pipe", "pipe")
    ]
    before = set(psutil.Process().children())

    def kill(_):
        for helper in set(psutil.Process().children()) - before:
            with suppress(psutil.NoSuchProcess):
                helper.kill()

    with pytest.raises(ValueError, match="killed by signal 9"):
        all_cores.count(files, Reading(), tmp_path, kill)
