"""The sandbox reports an outcome for every run, whatever the submission does."""

from __future__ import annotations

import os
import subprocess
from types import SimpleNamespace

import psutil
import pytest

from faultline.course.grader import bubblewrap, run_process
from faultline.course.grader.sandbox import activity
from faultline.course.grader.sandbox.redis_service import Entries
from faultline.course.grader.sandbox.sandbox_messages import Task
from tests.course.grader.planted import NO_FUNCTION_LOAD, NO_PANDAS, REFERENCE, copy_with_edits
from tests.support.netns import poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

USER = 60574
FILES = {"a.txt": "one", "b/c.txt": "two one", "b/d/e.txt": "one two"}
COUNTS = {"one": 3, "two": 2}


@pytest.fixture
def submission(tmp_path):
    """The path of the submission for the `run` fixture. Each test must create the folder."""
    return tmp_path / "submission"


@pytest.fixture
def run(environment, submission, tmp_path):
    """A function that runs the submission on FILES with one worker, and returns the outcome."""
    for path, text in FILES.items():
        (tmp_path / "data" / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "data" / path).write_text(text)

    def run(*, keep_client=False, memory_mb=400, disk_mb=32):
        task = Task(
            fault="one-worker",
            data="/data/**/*.txt",
            seconds=120,
            user=USER,
            memory=memory_mb << 20,
            processes=40,
            disk=disk_mb << 20,
            seed=1,
            keep_client=keep_client,
        )
        return bubblewrap.run(submission, tmp_path / "data", task, environment)

    return run


def test_an_unconventional_submission_is_judged_by_its_counts(run, submission):
    """The submission has capitalized file names, UTF-16 Lua, a custom key and no checkpoint.py.

    It also prints and logs more than the sandbox can store.
    """
    noisy = "entry, fields = item\n            for write in (print, logging.info):\n"
    noisy += "                for _ in range(3):\n                    write('x' * 1_000_000)"
    edits = [
        NO_FUNCTION_LOAD,
        ("config.json", '"count"', '"wörter"'),
        ("worker.py", "entry, fields = item", noisy),
    ]
    copy_with_edits(REFERENCE, submission, [*edits, *NO_PANDAS])
    (submission / "checkpoint.py").unlink()
    library = submission / "mylib.lua"
    library.write_text(library.read_text(), encoding="utf-16")
    for name in ("mylib.lua", "worker.py", "mrds.py"):
        (submission / name).rename(submission / name.capitalize())
    outcome = run(disk_mb=2)
    assert (outcome.ended, outcome.complete, outcome.counts) == ("", True, COUNTS), outcome
    assert "bytes omitted" in outcome.output
    assert len(outcome.output) < 10_000


def test_the_sandbox_reports_malformed_counts_and_a_broken_lua_library(run, submission):
    """The client uses shared memory and cpulimit, to check that the sandbox provides both."""
    client = """
import multiprocessing, os, time
from multiprocessing.shared_memory import SharedMemory
from redis import Redis

words = {b"\\xff\\0": 1, "half": 1.5, "endless": float("inf"), "x" * 10_000_000: 2}
with multiprocessing.Pool(1) as pool, multiprocessing.Lock():  # these need a /dev/shm
    SharedMemory(create=True, size=1000).unlink()
    worker = multiprocessing.active_children()[0].pid
    os.system(f"sudo cpulimit -p {worker} --limit 10 --background")
    while ") T " not in open(f"/proc/{worker}/stat").read():
        time.sleep(0.01)
redis = Redis()
redis.pipeline().fcall("commit", 0).execute(raise_on_error=False)
redis.zadd("total", words)
redis.set("count", "not a sorted set")
redis.set("files", "not a stream")
"""
    submission.mkdir()
    (submission / "client.py").write_text(client)
    (submission / "mylib.lua").write_text("#!lua name=mylib\nlocal x = = 1\n")
    outcome = run(keep_client=True)
    assert "not an integer" in outcome.ended, outcome.output
    assert (outcome.complete, outcome.group) == (True, False)
    words = {"\\xff\0": 1, "half": 1, "endless": 1 << 53, "x" * 10_000_000: 2}
    assert outcome.counts == words
    assert outcome.library_error.startswith("mylib.lua: Error compiling function: line 2: ")


def test_the_error_names_the_importing_line_if_a_starter_file_is_missing(run, submission):
    copy_with_edits(REFERENCE, submission, NO_PANDAS)
    (submission / "base.py").unlink()
    assert "Line 10 of worker.py imports base.py, which is missing" in run().ended


def test_a_file_is_reported_by_name_if_it_cannot_be_copied_into_the_sandbox(run, submission):
    submission.mkdir()
    os.mkfifo(submission / "pipe")
    assert "Cannot copy pipe " in run().ended


def test_the_memory_limit_includes_the_memory_used_by_redis(run, submission):
    submission.mkdir()
    (submission / "client.py").write_text("""
import signal
from redis import Redis

Redis().setrange("large", 150 << 20, "x")
signal.pause()
""")
    outcome = run(keep_client=True, memory_mb=100)
    assert "more than 100 MB of memory" in outcome.ended, outcome
    assert outcome.memory > 100 << 20


@pytest.mark.parametrize(
    ("command", "is_counting"),
    [(["sleep", "600"], False), (["sh", "-c", "while :; do :; done"], True)],
    ids=["idle", "busy"],
)
def test_a_process_is_considered_stuck_only_if_it_uses_no_cpu_time(
    command, is_counting, monkeypatch
):
    now = 0.0
    monkeypatch.setattr(activity, "load", SimpleNamespace(now=lambda: now))
    entries = Entries(pending=1, unread=0, group=True, claims=0)
    with subprocess.Popen(command) as child:
        try:
            process = psutil.Process(child.pid)
            monitor = activity.Activity(child.pid, 1, only_waits=False)
            assert not monitor.poll([], entries, 0)
            if is_counting:
                poll(lambda: process.cpu_times().user > activity.COUNTING_SECONDS)
            now += activity.QUIET_SECONDS + 1
            is_stuck = bool(monitor.poll([process], entries, 0))
            assert (monitor.at_work, is_stuck) == (is_counting, not is_counting)
        finally:
            child.kill()


def test_the_outcome_blames_the_grader_if_the_sandbox_crashes(run, submission, monkeypatch):
    crash = ["sh", "-c", "echo started; echo out of memory >&2"]
    monkeypatch.setattr(run_process, "command", lambda _: crash)
    submission.mkdir()
    outcome = run()
    assert outcome.grader_failed
    assert outcome.ended == "The grader exited unexpectedly: out of memory"


def test_a_virtual_environment_does_not_use_up_the_disk(run, submission):
    copy_with_edits(REFERENCE, submission, NO_PANDAS)
    packages = submission / "my-env/lib/python3.11/site-packages"
    packages.mkdir(parents=True)
    for number in range(5):
        (packages / f"module_{number}.py").write_bytes(bytes(1 << 20))

    assert run(disk_mb=4).counts == COUNTS
