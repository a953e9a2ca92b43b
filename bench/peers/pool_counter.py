"""Count words with Counters in a multiprocessing pool, and merge them in the parent process."""

from __future__ import annotations

import multiprocessing
from collections import Counter

from answer import Answer, answer_of, main

#: The maximum number of files per task. Batching reduces the overhead for small files.
BATCH_FILES = 64


def count_files(paths: list[str]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for path in paths:
        with open(path, "rb") as file:
            counts.update(file.read().decode().split())
    return counts


def count(paths: list[str], workers: int) -> Answer:
    step = max(1, min(BATCH_FILES, len(paths) // (workers * 8)))
    parts = [paths[start : start + step] for start in range(0, len(paths), step)]
    counts: Counter[str] = Counter()
    with multiprocessing.Pool(workers) as pool:
        for part in pool.imap_unordered(count_files, parts):
            counts.update(part)
    return answer_of(counts)


if __name__ == "__main__":
    main(count)
