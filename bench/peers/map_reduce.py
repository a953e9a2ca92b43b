"""Run our apps' map functions on other systems, using each system's native grouping.

    python bench/peers/map_reduce.py dask --app wordcount --workers 2 --output OUT FILE... @LISTING

A LISTING is a file with one path per line. The output is a single text file.

counter  multiprocessing, with one dict per file, merged by the parent process.
dask     A Dask bag with one partition per file, using `foldby`.
spark    A PySpark RDD with one partition per file, using `reduceByKey`. Requires Java.
"""

from __future__ import annotations

import argparse
import multiprocessing
import operator
import os
import runpy
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

APPS = Path(__file__).resolve().parent.parent.parent / "apps"


def pairs(app: str, path: str) -> Iterator[tuple[str, Any]]:
    """Run an app's map function on a file and yield the (key, value) pairs.

    For the `index` app, each value is wrapped in a set so that values can be merged.
    """
    function = runpy.run_path(str(APPS / f"{app}.py"))["map"]
    text = Path(path).read_text()
    if app == "wordcount":
        yield from function((path, 0), text)
        return
    for line in text.split("\n"):
        for word, place in function((path, 0), line):
            yield word, frozenset((place,))


def adder(app: str) -> Callable[[Any, Any], Any]:
    return operator.add if app == "wordcount" else operator.or_


def folded(app: str, path: str) -> dict[str, Any]:
    counts: dict[str, Any] = {}
    add = adder(app)
    for key, value in pairs(app, path):
        counts[key] = add(counts[key], value) if key in counts else value
    return counts


def counter(app: str, paths: list[str], workers: int) -> Iterator[tuple[str, Any]]:
    total: dict[str, Any] = {}
    add = adder(app)
    with multiprocessing.Pool(workers) as processes:
        for counts in processes.imap_unordered(partial(folded, app), paths):
            for key, value in counts.items():
                total[key] = add(total[key], value) if key in total else value
    yield from total.items()


def dask(app: str, paths: list[str], workers: int) -> Iterator[tuple[str, Any]]:
    import dask.bag
    from dask.multiprocessing import get

    add = adder(app)
    bag = dask.bag.from_sequence(paths, npartitions=len(paths)).map(partial(pairs, app)).flatten()
    zero = 0 if app == "wordcount" else frozenset()
    totals = bag.foldby(0, lambda total, pair: add(total, pair[1]), zero, add, zero)
    yield from totals.compute(scheduler=get, num_workers=workers)


def spark(app: str, paths: list[str], workers: int) -> Iterator[tuple[str, Any]]:
    from pyspark.sql import SparkSession

    os.environ["PYSPARK_PYTHON"] = sys.executable
    session = (
        SparkSession.builder.master(f"local[{workers}]")
        .config("spark.driver.memory", "4g")
        .config("spark.driver.host", "127.0.0.1")
        .config("spark.ui.enabled", "false")
        .getOrCreate()
    )
    files = session.sparkContext.parallelize(paths, len(paths))
    totals = files.flatMap(partial(pairs, app)).reduceByKey(adder(app), workers * 4)
    yield from totals.collect()
    session.stop()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        fromfile_prefix_chars="@",
    )
    systems = {"counter": counter, "dask": dask, "spark": spark}
    parser.add_argument("system", choices=systems)
    parser.add_argument("--app", choices=("wordcount", "index"), required=True)
    parser.add_argument("--workers", type=int, default=2, help="Number of processes (default: 2).")
    parser.add_argument("--output", required=True, type=Path)
    parser.add_argument("files", nargs="+")
    arguments = parser.parse_args()
    with arguments.output.open("w") as out:
        for key, value in systems[arguments.system](
            arguments.app, arguments.files, arguments.workers
        ):
            text = "\t".join(sorted(value)) if isinstance(value, frozenset) else value
            out.write(f"{key}\t{text}\n")


if __name__ == "__main__":
    main()
