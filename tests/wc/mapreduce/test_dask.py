"""Run jobs on a real Dask cluster, whose workers do not have faultline installed."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import tempfile
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from distributed import Scheduler
from moto.core.models import DEFAULT_ACCOUNT_ID
from moto.moto_server.werkzeug_app import create_backend_app
from moto.s3.models import s3_backends
from werkzeug.serving import make_server

from tests.runner.large import large
from tests.support.netns import poll
from tests.wc.mapreduce import project, word_counts, workers
from tests.wc.mapreduce.word_counts import write_books
from tests.wc.mapreduce.workers import BackgroundJob, has_exited, run_app
from wc.mapreduce.word_count_job import EXTENSION, WordCountJob

pytestmark = pytest.mark.cluster

S3 = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
LOOPBACK = ("--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0")


class DaskCluster:
    """A Dask scheduler and at most one worker. Either process can be killed and restarted."""

    def __init__(self, directory: Path, variables: dict[str, str]) -> None:
        self.venv = directory / "venv"
        self.packages = workers.create_venv(self.venv)
        self.address = ""
        self.worker_home = directory
        self._variables = variables
        self._homes = (directory / f"process-{number}" for number in count())
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def options(self) -> tuple[str, ...]:
        return "--engine", "dask", "--address", self.address

    def start_scheduler(self) -> None:
        if "scheduler" not in self._processes:
            self.kill("worker")
            log = self._spawn("scheduler", "--port", "0") / "log"
            pattern = re.compile(r"tcp://127\.0\.0\.1:[1-9]\d*(?=\D)")
            poll(lambda: pattern.search(log.read_text()))
            self.address = pattern.findall(log.read_text())[0]

    def start_worker(self) -> None:
        if "worker" not in self._processes:
            self.worker_home = self._spawn("worker", "--no-nanny", "--nthreads=2", self.address)
            poll(lambda: "Registered to" in (self.worker_home / "log").read_text())

    def kill(self, name: str) -> None:
        """Kill the scheduler or the worker. Task processes are left to exit on their own."""
        if process := self._processes.pop(name, None):
            process.kill()
            process.wait()

    def close(self) -> None:
        self.kill("worker")
        self.kill("scheduler")

    def _spawn(self, name: str, *arguments: str) -> Path:
        home = next(self._homes)
        home.mkdir()
        inherited = ("PATH", "HOME", "PYTHONPYCACHEPREFIX")
        environment = {key: os.environ[key] for key in inherited if key in os.environ}
        environment |= self._variables | {"TMPDIR": str(home), "WORKER_HOME": str(home)}
        # Disable Dask's profiler, which uses CPU time even while the cluster is idle.
        environment["DASK_DISTRIBUTED__WORKER__PROFILE__ENABLED"] = "False"
        command = [self.venv / "bin/python", "-m", f"distributed.cli.dask_{name}", *LOOPBACK]
        with (home / "log").open("w") as log:
            self._processes[name] = subprocess.Popen(
                [*command, *arguments], cwd=home, env=environment, stdout=log, stderr=log
            )
        return home


@pytest.fixture(scope="module")
def s3_variables() -> Iterator[dict[str, str]]:
    """Start a mock S3 server, and return the environment variables that select it."""
    server = make_server("127.0.0.1", 0, create_backend_app("s3"), threaded=True)
    threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
    yield {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.port}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    server.shutdown()


@pytest.fixture(scope="module")
def shared_cluster(
    tmp_path_factory: pytest.TempPathFactory, s3_variables: dict[str, str]
) -> Iterator[DaskCluster]:
    with closing(DaskCluster(tmp_path_factory.mktemp("dask"), s3_variables)) as cluster:
        yield cluster


@pytest.fixture
def without_workers(shared_cluster: DaskCluster) -> DaskCluster:
    shared_cluster.close()
    shared_cluster.start_scheduler()
    return shared_cluster


@pytest.fixture
def cluster(shared_cluster: DaskCluster) -> DaskCluster:
    shared_cluster.start_scheduler()
    shared_cluster.start_worker()
    return shared_cluster


def test_a_job_finishes_even_if_its_worker_starts_late_and_is_then_killed(
    without_workers: DaskCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, options = without_workers, without_workers.options
    convert, text = "hang_once() or word.upper()", "a\nb\na\n"
    with BackgroundJob(tmp_path / "upper", convert, text, *options) as job:
        # Without any workers, a job says that it is waiting, and eventually times out.
        with monkeypatch.context() as patch:
            patch.setenv("FAULTLINE_WORKER_TIMEOUT", "1")
            message = run_app(tmp_path / "impatient", "word", "a\n", *options, code=2)
        assert "no workers after 1 s" in message
        poll(lambda: "has no workers" in job.log)
        cluster.start_worker()
        task = job.wait_for_task()

        # A second job on the same worker uses its own helper.py. Its task fails once and is
        # retried.
        convert = "1 / 0 if is_first_call() else word.lower()"
        output = run_app(tmp_path / "lower", convert, "Ab\n", *options)
        assert output == workers.expected_output({"ab": 1}, cluster.venv)

        # The first job's task dies when the worker is killed, and runs again on the new worker.
        cluster.kill("worker")
        poll(lambda: has_exited(task))
        cluster.start_worker()
        job.finish()
    output = (tmp_path / "upper/out/part-00000").read_text()
    assert output == workers.expected_output({"A": 2, "B": 1}, cluster.venv)
    poll(lambda: not workers.has_app_files(cluster.worker_home))


def test_a_crashed_task_is_reported_with_its_worker_and_exit_code(
    cluster: DaskCluster, tmp_path: Path
) -> None:
    """The worker must also delete its copy of the app's files."""
    message = run_app(tmp_path, "os._exit(3)", "a\n", *cluster.options, code=1)
    assert "on worker tcp://127.0.0.1" in message
    assert "exit code 3 while running map task 0" in message
    poll(lambda: not workers.has_app_files(cluster.worker_home))


def test_the_error_says_which_worker_lacks_a_dependency(
    cluster: DaskCluster, tmp_path: Path
) -> None:
    hidden = (cluster.packages / "msgspec").rename(cluster.venv / "hidden")
    try:
        message = run_app(tmp_path, "word", "a\n", *cluster.options, code=2)
    finally:
        hidden.rename(cluster.packages / "msgspec")
    assert "on worker tcp://127.0.0.1" in message
    assert f"{cluster.venv}/bin/python -m pip install msgspec" in message


def test_intermediate_files_pass_through_the_object_store(
    cluster: DaskCluster,
    s3_variables: dict[str, str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, value in s3_variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    bucket = S3.create_bucket("shuffle", "us-east-1")
    S3.put_object("shuffle", "text", b"a\nb\na\nc\nd\na\n")
    first = f"""
import glob
def map(place, line):
    with open("{tmp_path}/seen", "a") as log:
        log.write(line)
    yield line, 1
def reduce(word, counts):
    assert not glob.glob("{tmp_path}/.words*/0"), "the map output is on the controller"
    yield sum(counts)
"""
    options = (*cluster.options, "--maps=3", "--reduces=2")
    project.run(tmp_path, first, *options, input="s3://shuffle/text", output="s3://shuffle/words")

    assert sorted((tmp_path / "seen").read_text()) == list("aaabcd"), "a map task ran twice"
    names = ("_CONTENTS-2-parts-16-bytes", "_SUCCESS", "part-00000", "part-00001")
    assert set(bucket.keys) == {"text", *(f"words/{name}" for name in names)}
    # A second job can read the first job's output from S3.
    second = f"reader = 'fields'\ndef map(place, fields): yield fields[1], 1\n{project.REDUCE}"
    assert project.run(tmp_path, second, input="s3://shuffle/words") == "1\t3\n3\t1\n"


def test_a_word_count_is_exact_even_if_its_worker_is_killed(
    cluster: DaskCluster, tmp_path: Path
) -> None:
    expected = write_books(tmp_path / "in") + Counter(["kill"] * 10_000)
    (tmp_path / "in/kill.txt").write_text("kill " * 10_000)
    options = {"engine": "dask", "address": cluster.address, "split_size": 20_000, "reduces": 2}
    with workers.killer(cluster.venv, tmp_path, generation=1), ThreadPoolExecutor(1) as thread:
        job = thread.submit(word_counts.count, tmp_path / "in/*", tmp_path / "out", **options)
        poll(lambda: (tmp_path / "task-pid").is_symlink() or job.done())
        poll(lambda: has_exited(workers.first_task(tmp_path)))
        cluster.kill("worker")
        cluster.start_worker()
        assert job.result()["warnings"] == [], "the worker did not get the C extension"
    assert word_counts.counts_in(tmp_path / "out") == expected


def test_a_worker_that_cannot_load_the_extension_counts_from_and_to_s3_in_python(
    cluster: DaskCluster,
    s3_variables: dict[str, str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, value in s3_variables.items():
        monkeypatch.setenv(name, value)
    (tmp_path / "other.so").write_bytes(b"for another machine" * 10)
    monkeypatch.setattr(WordCountJob, "shipped_files", lambda _: {EXTENSION: tmp_path / "other.so"})
    bucket = S3.create_bucket("crawl", "us-east-1")
    S3.put_object("crawl", "in/1", b"a b a")
    S3.put_object("crawl", "in/2", b"c a")
    options = {"engine": "dask", "address": cluster.address, "reduces": 2}
    answer = word_counts.count("s3://crawl/in/*", "s3://crawl/out", **options)

    assert answer["words"] == [["a", 3], ["c", 1], ["b", 1]]
    (warning,) = answer["warnings"]
    assert "Python counter" in warning
    assert "cannot load the C extension" in warning
    names = (
        ".input.json",
        "_CONTENTS-2-parts-12-bytes-quoted",
        "_SUCCESS",
        "part-00000",
        "part-00001",
    )
    assert set(bucket.keys) == {"in/1", "in/2", *(f"out/{name}" for name in names)}
    assert word_counts.verify("s3://crawl/out")["verdict"] == "valid"


def test_the_worker_cleans_up_if_the_mapreduce_command_is_killed(
    cluster: DaskCluster, tmp_path: Path
) -> None:
    with BackgroundJob(tmp_path, "hang_once()", "a\n", *cluster.options) as job:
        task = job.wait_for_task()
        job.process.kill()
    poll(lambda: has_exited(task))
    poll(lambda: not workers.has_app_files(cluster.worker_home))


def test_the_job_and_its_tasks_stop_if_the_scheduler_is_killed(
    cluster: DaskCluster, tmp_path: Path
) -> None:
    with BackgroundJob(tmp_path, "hang_once()", "a\n", *cluster.options) as job:
        task = job.wait_for_task()
        cluster.kill("scheduler")
        poll(lambda: has_exited(task))
        job.finish(2)
    (message,) = job.log.splitlines()  # the log must not contain Dask's tracebacks
    assert f"scheduler at {cluster.address} disconnected" in message


def test_an_invalid_address_is_reported(tmp_path: Path) -> None:
    options = ("--engine", "dask", "--address", "nonsense://127.0.0.1:1")
    assert "tcp://HOST:PORT" in run_app(tmp_path, "word", "a\n", *options, code=2)


@large
def test_a_slow_reply_is_fetched_only_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gather = Scheduler.gather
    fetched = []

    async def delay_first_reply(scheduler, keys):
        fetched.extend(keys)
        if len(fetched) == 1:
            await asyncio.sleep(12)
        return await gather(scheduler, keys)

    monkeypatch.setattr(Scheduler, "gather", delay_first_reply)
    (tmp_path / "in").write_text("a")
    assert word_counts.count(tmp_path / "in", tmp_path / "out", engine="dask")["tokens"] == 1
    assert set(Counter(fetched).values()) == {1}


def test_a_job_gives_up_if_a_reply_is_lost_with_the_last_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gather = Scheduler.gather

    async def lose_workers(scheduler, keys):
        for address in list(scheduler.workers):
            await scheduler.remove_worker(address, stimulus_id="test")
        return await gather(scheduler, keys)

    monkeypatch.setattr(Scheduler, "gather", lose_workers)
    monkeypatch.setenv("FAULTLINE_WORKER_TIMEOUT", "0")
    (tmp_path / "in").write_text("a")
    message = word_counts.count(tmp_path / "in", tmp_path / "out", engine="dask", code=2)
    assert "has no workers" in message
