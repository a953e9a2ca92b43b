"""Count one CSV file in many splits while the cluster fails, and export the result."""

from __future__ import annotations

import os
import random
import signal
from collections import Counter
from pathlib import Path

import pandas as pd
import pytest

from tests.end_to_end.support import admin, applied, same, stopped, until, workers
from tests.netns import TestCluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("jobs")]

PHRASES = ["it's  late", 'he said "no"', '\n7,"not a record",en\n', "a\tb", "=1+1", "ü 😀", "null"]


def test_a_split_file_matches_pandas_despite_faults(cluster: TestCluster, folder: Path) -> None:
    # Given a file with a title, tweets that look like records, and empty rows in several splits
    chance, path = random.Random(7), folder / "tweets.csv"
    texts = [" ".join(chance.choices([*PHRASES, f"@{n}"], k=n % 20)) for n in range(50_000)]
    table = pd.DataFrame({"body": texts, "lang": "en"}).to_csv(index_label="id")
    path.write_text("Tweets,,\n" + table + ",,\n" * 10_000, encoding="utf-8-sig")
    column = pd.read_csv(path, skiprows=1, nrows=len(texts))["body"]
    expected = Counter(word for text in column for word in str(text).split(" "))
    options = ("--tokenizer", "tweets-csv", "--column", "body", "--split-size", "8KiB")
    worker, client = cluster.programs("h1")["workers:worker-0"], admin(cluster, "h1")
    try:
        # If a worker starts counting during a partition, and is then killed along with its Redis
        with stopped(workers(cluster)):
            cluster.fab("start-job", "--input", str(path), *options, "--name", "csv", "--no-wait")
            cluster.fab("partition", "--isolate", "h3", "--for", "600", "--unmeasured")
            os.kill(worker, signal.SIGCONT)
            until(lambda: applied(client, "csv", "h1"))
            os.kill(worker, signal.SIGKILL)
            cluster.fab("kill-redis", "--host", "h1")
    finally:
        cluster.fab("heal", "--all")
        cluster.fab("wait-ready")
    # Expect the job to be valid, and its export to contain exactly the counts from pandas
    assert cluster.json("start-job", "--name", "csv")["splits"] > 500
    assert cluster.json("verify", "--job", "csv")["verdict"] == "valid"
    cluster.fab("top", "--job", "csv", "--output", f"{folder}/words.tsv")
    rows = pd.read_csv(folder / "words.tsv", sep="\t", keep_default_na=False)
    assert len(rows) == len(expected)
    assert same(Counter(dict(zip(rows["word"], rows["count"], strict=True))), expected)
