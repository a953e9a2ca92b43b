"""A stream of tweets gets whole records, however the file was saved."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from wc.counts import delta, kernel
from wc.inputs.record_batches import record_batches
from wc.inputs.split_reader import SplitReader
from wc.jobs.manifests.splits import FileSplit
from wc.verify import tweets


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("begin", ["é;text", "sep=;\né; Text"])
def test_batches_of_tweets(tmp_path: Path, line_end: str, begin: str) -> None:
    rows = [*begin.split("\n"), "1;tea", '2;"now; then"', "", '3;"green\ntea"', "4;tea"]
    path = tmp_path / "tweets.csv"
    path.write_text(line_end.join([*rows, ""]), newline="")
    status = path.stat()
    words: Counter[str] = Counter()
    parts = dict.fromkeys(record_batches(str(path), 3), 1)
    for offset, length in parts:
        split = FileSplit(str(path), offset, length, status.st_size, status.st_mtime_ns, "records")
        words.update(delta.unpack(kernel.count(SplitReader(split, False), "tweets-csv-2")))
    assert len(parts) == 2
    assert words == {"tea": 2, "now;": 1, "then": 1, "green\ntea": 1}
    assert tweets.count_records(str(path), parts) == words
