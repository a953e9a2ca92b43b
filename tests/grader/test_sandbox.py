"""One run of a submission gives an outcome, whatever the submission does.

Their data is small, and most bring a client of their own: what is tested here is their host.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from faultline.grader import bubblewrap
from faultline.grader.sandbox import activity
from faultline.grader.sandbox.redis_service import Entries
from faultline.grader.sandbox.task import Outcome, Task
from tests.grader.planted import REFERENCE
from tests.machine import require_root
from tests.netns import CHECKOUT, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

USER = 60574
#: Seconds for what ends by itself, also on a busy machine.
PATIENCE = 120.0
LOAD = "        self.rds.function_load(LIBRARY.read_text(), replace=True)\n"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Make three files in folders of several depths. Each word is there as often as its length."""
    require_root()
    for path, text in {"a.txt": "one", "b/c.txt": "two one", "b/d/e.txt": "one two"}.items():
        target = tmp_path / "data" / path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text)
    return tmp_path


COUNTS = {"one": 3, "two": 2}


def run(
    folder: Path, *, seconds: float = PATIENCE, own_client: str = "", library: str = ""
) -> Outcome:
    """Run the submission in ``folder`` with one worker, or with a client of its own."""
    submission = folder / "submission"
    if own_client:
        submission.mkdir()
        (submission / "client.py").write_text(own_client)
        (submission / "mylib.lua").write_text(library)
    task = Task(
        fault="one-worker",
        data="/data/**/*.txt",
        seconds=seconds,
        user=USER,
        memory=400 << 20,
        processes=40,
        disk=32 << 20,
        seed=1,
        keep_client=bool(own_client),
    )
    return bubblewrap.run(submission, folder / "data", task)


def change(folder: Path, changes: dict[str, tuple[str, str]]) -> Path:
    """Copy the reference, with changes: {file: (what is there, what takes its place)}."""
    submission = folder / "submission"
    shutil.copytree(REFERENCE, submission)
    for file, (there, instead) in changes.items():
        text = (submission / file).read_text()
        assert there in text, f"{file} has no {there!r} any more"
        (submission / file).write_text(text.replace(there, instead))
    return submission


def test_editors_and_years(folder: Path) -> None:
    """Given a solution of an early lab, without checkpoints, whose files have capitals and whose
    library is in UTF-16; it counts into a set of its own name, and prints and logs more than its
    host keeps. Expect it to be judged by its counts."""
    loud = "entry, fields = item\n            for write in (print, logging.info):\n"
    loud += "                for _ in range(60):\n                    write('x' * 1_000_000)"
    submission = change(
        folder,
        {
            "mrds.py": (LOAD, ""),
            "config.json": ('"count"', '"wörter"'),
            "worker.py": ("entry, fields = item", loud),
        },
    )
    (submission / "checkpoint.py").unlink()
    library = submission / "mylib.lua"
    library.write_text(library.read_text(), encoding="utf-16")
    for name in ("mylib.lua", "worker.py", "mrds.py"):
        (submission / name).rename(submission / name.capitalize())
    outcome = run(folder)
    assert (outcome.ended, outcome.complete, outcome.counts) == ("", True, COUNTS), outcome
    assert "bytes omitted" in outcome.output
    assert len(outcome.output) < 10_000


def test_a_worker_that_raises(folder: Path) -> None:
    """Expect the run to end as soon as no worker is left, with the traceback."""
    change(folder, {"worker.py": ("entry, fields = item", "raise ValueError(item)")})
    outcome = run(folder)
    assert outcome.ended.startswith("All workers exited"), outcome
    assert 'File "/home/student/worker.py"' in outcome.traceback
    assert "ValueError: (b'" in outcome.traceback


def test_what_a_submission_stores(folder: Path) -> None:
    """Given strange words and scores in a set of another name, where others expect a set and a
    stream there are texts, and a library with a mistake. Expect all of that to be told."""
    client = """
import multiprocessing, os, time
from multiprocessing.shared_memory import SharedMemory
from redis import Redis

words = {b"\\xff\\0": 1, "half": 1.5, "endless": float("inf"), "x" * 10_000_000: 2}
with multiprocessing.Pool(1) as pool, multiprocessing.Lock():  # these need a /dev/shm
    SharedMemory(create=True, size=1000).unlink()
    busy = pool.apply_async(sum, [iter(int, 1)])
    worker = multiprocessing.active_children()[0].pid
    os.system(f"sudo cpulimit -p {worker} --limit 10 --background")
    while ") T " not in open(f"/proc/{worker}/stat").read():
        time.sleep(0.01)
redis = Redis()
redis.pipeline().fcall("commit", 0).execute(raise_on_error=False)
redis.zadd("total", words)
redis.set("count", "no set")
redis.set("files", "no stream")
"""
    library = "#!lua name=mylib\nlocal x = = 1\n"
    outcome = run(folder, own_client=client, library=library)
    assert "not an integer" in outcome.ended, outcome.output
    assert (outcome.complete, outcome.group) == (True, False)
    words = {"\udcff\0": 1, "half": 1, "endless": 1 << 53, "x" * 10_000_000: 2}
    assert outcome.counts == words
    assert outcome.library_error.startswith("mylib.lua: Error compiling function: line 2: ")


def test_an_endless_function(folder: Path) -> None:
    """Given a function that never ends once it has written. Expect the run to end in time and to
    name it."""
    change(
        folder,
        {
            "mylib.lua": (
                "if redis.call('SADD', done, entry) == 1 then",
                "redis.call('SADD', done, entry) while true do",
            )
        },
    )
    outcome = run(folder)
    assert "stuck in the Lua function commit" in outcome.ended
    assert not outcome.at_work


def test_a_missing_file(folder: Path) -> None:
    (change(folder, {}) / "base.py").unlink()
    outcome = run(folder)
    assert "Line 10 of worker.py imports base.py, which is missing" in outcome.ended


def test_memory_that_redis_uses(folder: Path) -> None:
    client = """
from redis import Redis

while True:
    Redis().rpush("list", "x" * 1_000_000)
"""
    outcome = run(folder, own_client=client)
    assert "more than 400 MB of memory" in outcome.ended, outcome
    assert outcome.memory > 400 << 20


def test_the_serial_counts_find_the_same_files(folder: Path) -> None:
    for command in (["serial.py"], ["parallel.py", "2"]):
        program = [sys.executable, f"labs/{command[0]}", *command[1:], f"{folder}/data/**"]
        printed = subprocess.check_output(program, cwd=CHECKOUT, text=True)
        assert printed == "".join(f"{word}: {count}\n" for word, count in COUNTS.items())


def test_signs_of_life(monkeypatch: pytest.MonkeyPatch) -> None:
    """Given a process that waits and one that counts. Expect only the first to be given up."""
    monkeypatch.setattr(activity, "QUIET_SECONDS", 3.0)
    entries = Entries(1, 0, True, 0)
    with (
        subprocess.Popen(["sleep", "600"]) as waiting,
        subprocess.Popen(["sh", "-c", "while :; do :; done"]) as counting,
    ):
        try:
            process = psutil.Process(waiting.pid)
            seen = activity.Activity(waiting.pid, 1, only_waits=False)
            poll(lambda: seen.poll([process], entries, 0))
            assert not seen.at_work
            process = psutil.Process(counting.pid)
            seen = activity.Activity(counting.pid, 1, only_waits=False)
            poll(lambda: process.cpu_times().user > 2 * activity.COUNTING_SECONDS)
            assert not seen.poll([process], entries, 0)
            assert seen.at_work
        finally:
            waiting.kill()
            counting.kill()


def test_a_file_that_cannot_be_copied(folder: Path) -> None:
    os.mkfifo(change(folder, {}) / "pipe")
    assert "Cannot copy pipe " in run(folder).ended
