"""Run jobs on real Dask and Spark clusters whose workers do not have faultline installed."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from tests.netns import poll
from tests.wc.mapreduce.clusters import SECONDS, Cluster
from tests.wc.mapreduce.spark import needs_spark

pytestmark = pytest.mark.cluster
SPARK = pytest.param("spark", marks=[needs_spark, pytest.mark.needs("default-jre-headless")])

#: Counts words. On the worker named "first", the word "wait" blocks until a file appears.
COUNT = """\
import os, pathlib, time
import helper
files = ["helper.py", "suffix.txt"]
def map(place, line):
    directory = pathlib.Path(place[0]).parent
    if line == "wait" and os.environ["WORKER"] == "first":
        (directory / f"{os.getpid()}.pid").touch()
        while not (directory / "resume").exists():
            time.sleep(0.05)
    yield helper.convert(line) + open("suffix.txt").read(), 1
def reduce(word, counts):
    yield sum(counts)
"""
#: Groups words by their counts, and reports on the process that it runs in.
INVERT = """\
import os, sys
import helper
files = ["helper.py"]
reader = "fields"
def map(place, fields):
    yield helper.convert(fields[1]), fields[0]
def reduce(count, words):
    yield " ".join(words), hash("a"), sys.prefix, int(__file__.startswith(os.environ["TMPDIR"]))
"""


@pytest.fixture
def cluster(engine: str, tmp_path: Path) -> Iterator[Cluster]:
    with closing(Cluster(engine, tmp_path / "cluster")) as cluster:
        yield cluster


def write_app(directory: Path, convert: str, text: str, source: str = COUNT) -> tuple[Path, Path]:
    """Create an app next to some files that must not be imported. Return it and its input."""
    directory.mkdir()
    files = {"wc.py": source, "helper.py": f"import os\nconvert = {convert}", "suffix.txt": "!"}
    files |= dict.fromkeys(("random.py", "dask.py", "pyspark.py"), "raise SystemExit('Shadowed.')")
    for name, content in {**files, "input": text}.items():
        (directory / name).write_text(content)
    return directory / "wc.py", directory / "input"


def blocked_task(cluster: Cluster, job: str, directory: Path) -> int:
    """Wait for one of a job's tasks to block, and return its process ID."""
    command = cluster.processes[job]
    poll(lambda: list(directory.glob("*.pid")) or command.poll() is not None, SECONDS)
    assert command.poll() is None, cluster.log(job)
    return int(next(directory.glob("*.pid")).stem)


def has_exited(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def wait_for_cleanup(cluster: Cluster, worker: str) -> None:
    find = ["find", cluster.directory / worker, "-name", "helper.py"]  # tolerates vanishing files
    poll(lambda: not subprocess.run(find, capture_output=True, check=False).stdout, SECONDS)


@pytest.mark.parametrize("engine", ["dask", SPARK])
def test_a_two_step_job_survives_a_killed_worker(cluster: Cluster, tmp_path: Path) -> None:
    # Given a job that is in the middle of a map task.
    cluster.start()
    cluster.add_worker("first")
    app, text = write_app(tmp_path / "one", "str.upper", "a\nb\na\nwait\nc\nb\n")
    cluster.submit("counts", app, text, "--maps", "4", "--reduces", "2")
    task = blocked_task(cluster, "counts", app.parent)
    # If another worker joins and the first one is killed, expect the job to finish.
    cluster.add_worker("second")
    cluster.kill("first")
    poll(lambda: has_exited(task), SECONDS)
    cluster.finish("counts")

    # If a second step reads the output, and has a different helper.py.
    app, _ = write_app(tmp_path / "two", "float", "", INVERT)
    cluster.submit("groups", app, tmp_path / "one/counts")
    cluster.finish("groups")
    # Expect exact counts, hash seed 0, the worker's Python and the worker's copy of the app.
    command = ["env", "PYTHONHASHSEED=0", sys.executable, "-c", "print(hash('a'), end='')"]
    process = f"{subprocess.check_output(command, text=True)}\t{cluster.venv}\t1"
    lines = (tmp_path / "two/groups/part-00000").read_text().splitlines()
    assert lines == [f"1.0\tC! WAIT!\t{process}", f"2.0\tA! B!\t{process}"]

    # If an app fails, expect a single line, and none of these jobs to leave files on the worker.
    cluster.submit("fails", *write_app(tmp_path / "three", "int", "x\n"))
    message = cluster.finish("fails", 1)
    assert "map() failed" in message
    assert "ValueError" in message
    wait_for_cleanup(cluster, "second")


@pytest.mark.parametrize("engine", ["dask"])
def test_jobs_share_a_long_lived_cluster(cluster: Cluster, tmp_path: Path) -> None:
    # Given no workers, expect a job to say so, and to wait for a limited time.
    cluster.start()
    upper = write_app(tmp_path / "upper", "str.upper", "wait\nAb\n")
    cluster.submit("impatient", *upper, FAULTLINE_WORKER_TIMEOUT="1")
    cluster.submit("upper", *upper)
    assert "no workers after 1 s" in cluster.finish("impatient", 2)
    poll(lambda: "has no workers" in cluster.log("upper"), SECONDS)
    cluster.add_worker("first")
    blocked_task(cluster, "upper", tmp_path / "upper")

    # If other jobs use the worker at the same time, expect them not to affect each other.
    lower = write_app(tmp_path / "lower", "str.lower", "Ab\n")
    cluster.submit("lower", *lower)
    cluster.submit("exits", *write_app(tmp_path / "exits", "lambda _: os._exit(3)", "a\n"))
    cluster.submit("empty", *write_app(tmp_path / "empty", "str", ""))
    assert "exit code 3 while running map task 0" in cluster.finish("exits", 1)
    cluster.finish("lower")
    cluster.finish("empty")
    # Expect a task that fails only once to be retried.
    marker = repr(str(tmp_path / "failed"))
    once = f"lambda word: word if os.path.exists({marker}) else os.mkdir({marker})"
    cluster.submit("retried", *write_app(tmp_path / "retried", once, "a\n"))
    cluster.finish("retried")
    (tmp_path / "upper/resume").touch()
    cluster.finish("upper")
    assert (tmp_path / "lower/lower/part-00000").read_text() == "ab!\t1\n"
    assert (tmp_path / "upper/upper/part-00000").read_text() == "AB!\t1\nWAIT!\t1\n"

    # If the worker lacks one of our dependencies, expect the message to name both.
    hidden = (cluster.packages / "msgspec").rename(tmp_path / "msgspec")
    cluster.submit("incomplete", *lower)
    message = cluster.finish("incomplete", 2)
    assert "on worker tcp://127.0.0.1" in message
    assert f"{cluster.venv}/bin/python -m pip install msgspec" in message
    hidden.rename(cluster.packages / "msgspec")

    # If the command or the scheduler is killed, expect the worker to stop the task and clean up.
    for job, victim in (("killed", "killed"), ("orphan", "scheduler")):
        wait_for_cleanup(cluster, "first")
        cluster.submit(job, *write_app(tmp_path / job, "str", "wait\n"))
        task = blocked_task(cluster, job, tmp_path / job)
        cluster.kill(victim)
        poll(lambda task=task: has_exited(task), SECONDS)
    assert f"scheduler at {cluster.address} disconnected" in cluster.finish("orphan", 2)


@pytest.mark.parametrize(
    ("engine", "address", "variables", "expected"),
    [
        ("dask", "nonsense://127.0.0.1:1", {}, "tcp://HOST:PORT"),
        *(
            pytest.param("spark", *case, marks=SPARK.marks)
            for case in [
                ("spark://127.0.0.1", {}, "spark://HOST:PORT"),
                ("", {"JAVA_HOME": "/missing"}, "requires Java"),
                ("local[1]", {"PYSPARK_PYTHON": "/missing/python"}, "cannot use `/missing/python`"),
            ]
        ),
    ],
)
def test_a_setup_problem_is_reported_in_one_line(
    cluster: Cluster, tmp_path: Path, address: str, variables: dict[str, str], expected: str
) -> None:
    cluster.address = address
    cluster.submit("job", *write_app(tmp_path / "app", "str", "a\n"), **variables)
    assert expected in cluster.finish("job", 2)


@pytest.mark.parametrize("engine", ["processes", "dask"])
def test_local_tasks_die_with_the_command(cluster: Cluster, tmp_path: Path) -> None:
    cluster.submit("job", *write_app(tmp_path / "app", "str", "wait\n"), WORKER="first")
    task = blocked_task(cluster, "job", tmp_path / "app")
    cluster.kill("job")
    poll(lambda: has_exited(task), SECONDS)
