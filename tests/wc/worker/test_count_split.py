"""If input cannot be counted, the split fails permanently and the error says where and why."""

from __future__ import annotations

import os
import random
from functools import partial
from pathlib import Path

import pytest

from wc.backends.backend_types import Claim
from wc.counts import kernel
from wc.inputs.expand import expand
from wc.inputs.split_counts import open_pieces
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.splits import Split
from wc.jobs.spec import JobSpec
from wc.text import tweets_csv
from wc.text.word_limit import LONGEST_WORD
from wc.worker import count_split
from wc.worker.count_split import Failure

MIB = 1 << 20


def count(path: Path, tokenizer: str = "whitespace", errors: str = "strict") -> list[object]:
    """Count each split of a file, and return a list of deltas and failures."""
    (file,) = expand(str(path), Reading(tokenizer))
    manifest = Manifest(4 * MIB, [file._replace(whole=file.whole or tokenizer == "tweets-csv")])
    spec = JobSpec("job", "", tokenizer, errors, 4 * MIB, 1, ("h1",), True, 0.0)

    def count_one(seq: int, split: Split) -> object:
        pieces, claim = open_pieces(split, spec.reading), Claim("h1", "h1", "", seq, split, 1)
        one = partial(kernel.count, pieces, tokenizer, errors)
        return count_split.count_split(spec, claim, "worker", pieces, one)

    return [count_one(seq, split) for seq, split in manifest.splits(1, manifest.total)]


def permanent_error(results: list[object]) -> str:
    """Assert that exactly one split has failed permanently, and return its error message."""
    (failure,) = (result for result in results if isinstance(result, Failure))
    assert failure.final
    return failure.error["error"]


@pytest.mark.parametrize("errors", ["strict", "replace"])
def test_an_overlong_word_fails_only_one_split(tmp_path: Path, errors: str) -> None:
    """The word is a run of 20 MiB of NUL bytes, which spans several splits."""
    path = tmp_path / "words"
    path.write_bytes(b"word " * MIB)
    os.truncate(path, 25 * MIB)
    with path.open("ab") as file:
        file.write(b" and more " * 10)
    deltas = count(path, errors=errors)

    text = permanent_error(deltas)
    assert text.startswith(f"{path} contains a word longer than 4 MiB at byte ")
    at = int(text.split(" at byte ")[1].split(".")[0])
    assert 5 * MIB <= at < 25 * MIB
    assert isinstance(deltas[-1], bytes)
    assert len(deltas[-1]) > 0


def test_a_split_fails_if_a_csv_record_is_too_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tweets_csv, "LONGEST_RECORD", MIB // 4)
    (tmp_path / "tweets").write_bytes(b"text\n" + b"x" * 2 * MIB)
    assert "on line 2 is longer than" in permanent_error(count(tmp_path / "tweets", "tweets-csv"))


def test_a_split_fails_if_a_csv_word_is_too_long(tmp_path: Path) -> None:
    (tmp_path / "tweets").write_bytes(b"text\na\n" + b"x" * (LONGEST_WORD + 1))
    error = permanent_error(count(tmp_path / "tweets", "tweets-csv"))
    assert "line 3 contains a word longer than 4 MiB" in error


def test_a_split_fails_if_its_counts_are_too_large_for_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "words"
    path.write_text(" ".join(map(str, random.Random(1).sample(range(10**6), 1000))))
    monkeypatch.setattr(count_split, "LARGEST_VALUE", 1000)
    error = permanent_error(count(path))
    assert f"{path} bytes 0 to " in error
    assert "smaller --split-size" in error
