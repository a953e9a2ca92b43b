"""A map-reduce job on three hosts writes the same bytes as a single process, despite faults."""

from __future__ import annotations

import json
import os
import re
import signal
from pathlib import Path

import pytest

from tests.end_to_end.support import (
    admin,
    applied,
    ended,
    host_names,
    jobs_on_disk,
    shares_cluster,
    start,
    until,
)
from tests.end_to_end.test_map_reduce import options, parts
from tests.support.netns import TestCluster
from tests.wc.mapreduce import project

pytestmark = [pytest.mark.cluster, shares_cluster]

#: An app whose tasks can be paused. If the file hold-map or hold-reduce exists, a task of that
#: phase appends its worker's PID to the file, and waits until the file is deleted.
APP = """
import multiprocessing, os, time

arguments = {"folder": ""}

def wait(phase):
    path = f"{arguments['folder']}/hold-{phase}"
    try:
        file = os.open(path, os.O_WRONLY | os.O_APPEND)
    except FileNotFoundError:
        return
    os.write(file, b"%d " % multiprocessing.parent_process().pid)
    while os.path.exists(path):
        time.sleep(0.05)

def map(place, line):
    wait("map")
    yield int(line) % 10, int(line)

def reduce(remainder, numbers):
    wait("reduce")
    yield sum(numbers), max(numbers)
"""


def kill_a_busy_worker(hold_file: Path) -> None:
    """Wait until ``hold_file`` has paused a task, then kill the worker that started the task."""
    until(hold_file.read_text)
    os.kill(int(hold_file.read_text().split()[0]), signal.SIGKILL)


def test_the_output_is_unchanged_by_faults_in_the_map_and_reduce_phases(
    cluster: TestCluster, folder: Path
) -> None:
    files = {f"{first}.txt": "\n".join(map(str, range(first, 300, 3))) for first in range(3)}
    project.write(folder, files)
    more = ("--reduces", "2", "--arg", f"folder={folder}")
    project.run(folder, APP, *more, input="*.txt", output="expected")
    expected = parts(folder / "expected")
    hold_map, hold_reduce = folder / "hold-map", folder / "hold-reduce"
    for path in (hold_map, hold_reduce):
        path.touch()
        path.chmod(0o666)

    more += ("--name", "mr", "--no-speculation", "--json")
    given = options(folder / "app.py", f"{folder}/*.txt", folder / "out", *more)
    process = start(cluster, *given, command="map-reduce")
    try:
        # In the map phase, kill a worker, and isolate h3 until h1's task is done.
        kill_a_busy_worker(hold_map)
        cluster.fab("partition", "--isolate", "h3", "--unmeasured")
        hold_map.unlink()
        until(lambda: applied(admin(cluster, "h1"), "mr-map", "h1"))
        cluster.fab("heal")
        # In the reduce phase, kill a worker and a Redis server.
        kill_a_busy_worker(hold_reduce)
        os.kill(cluster.programs("h2")["redis"], signal.SIGKILL)
    except BaseException:
        cluster.fab("heal")
        raise
    finally:
        hold_map.unlink(missing_ok=True)
        hold_reduce.unlink()
    out, err = ended(process)
    until(lambda: all(map(cluster.all_run, host_names(cluster))))

    answer = json.loads(out)
    assert parts(folder / "out") == expected
    assert (answer["lines"], answer["maps"], answer["reduces"], answer["differ"]) == (10, 3, 2, [])
    tasks_by_worker = re.findall(r"^h\d worker-\d +(\d+) ", err, re.MULTILINE)
    assert sum(map(int, tasks_by_worker)) >= 3 + 2
    assert ".mr" not in jobs_on_disk(cluster)
    assert "mr" in cluster.fab("verify", "--job", "mr").stdout
