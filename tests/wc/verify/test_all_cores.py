"""A parallel recount gives exact counts, and reports a failure in any of its processes."""

import gzip
import os
from collections import Counter
from contextlib import suppress

import psutil
import pytest

from wc.verify import all_cores
from wc.verify.serial_count import Part


@pytest.fixture(autouse=True)
def three_cores(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2})
    monkeypatch.setattr(all_cores, "PART_BYTES", 100)


def count(folder, contents, tokenizer="whitespace-3", progress=lambda _: None):
    files = []
    for number, content in enumerate(contents):
        path = folder / f"{number}.txt"
        files.append((Part(str(path)), path.write_bytes(content)))
    return all_cores.count(files, tokenizer, "strict", folder, progress)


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


def test_csv_files_are_not_split_between_processes(tmp_path):
    content = b"id,text\n" + b'1,"a b\nc"\n' * 100
    assert count(tmp_path, [content] * 2, "tweets-csv-3") == {"a": 200, "b\nc": 200}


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
    files = [(Part(str(tmp_path / name)), 100) for name in ("text", "pipe", "pipe")]
    before = set(psutil.Process().children())

    def kill(_):
        for helper in set(psutil.Process().children()) - before:
            with suppress(psutil.NoSuchProcess):
                helper.kill()

    with pytest.raises(ValueError, match="killed by signal 9"):
        all_cores.count(files, "whitespace", "strict", tmp_path, kill)
