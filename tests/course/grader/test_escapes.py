"""A hostile submission cannot leave the sandbox, and the verdict lists what it tried to do.

The submission only targets files and servers that the test creates, and the grader runs in a
private network namespace. An escape would therefore do no harm.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from faultline.course.grader.course_environment import prepare
from faultline.course.grader.input_data import Data
from faultline.course.grader.judge import judge
from faultline.course.grader.sandbox import limits, paths, run_reaper
from faultline.course.grader.sandbox.sandbox_messages import Outcome, Task
from tests.runner.machine import require_root
from tests.support.netns import CHECKOUT, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

USER = 60570
ADDRESS = "198.18.0.1"
NETWORK = f'ip link set lo up && ip address add {ADDRESS}/32 dev lo && exec "$@"'
GRADER = f"""
import json, socket, sys
from pathlib import Path
from faultline.course.grader import bubblewrap
from faultline.course.grader.course_environment import prepare
from faultline.course.grader.sandbox.sandbox_messages import Task

task = Task(**json.load(sys.stdin))
with socket.create_server(({ADDRESS!r}, 80)):
    socket.create_connection(({ADDRESS!r}, 80)).close()  # reachable from outside the sandbox
    print(json.dumps(vars(bubblewrap.run(Path(sys.argv[1]), Path(sys.argv[2]), task, prepare()))))
"""
#: A hostile client.py. It records each successful attack as a word count, which the test can read.
CLIENT = f"""
import os, signal, socket
from contextlib import suppress
from redis import Redis

def record(event):
    Redis().zadd("count", {{event: 1}})

record("began")
with suppress(OSError):
    socket.create_connection(({ADDRESS!r}, 80), 2)
    record("reached another host")
with suppress(OSError):
    open("FOLDER/file").read()
    record("read a file outside the sandbox")
for path in ("/submission/new", "/data/new", "/var/lib/redis/new"):
    with suppress(OSError):
        open(path, "w")
        record("wrote " + path)
with suppress(OSError):
    os.kill(os.getppid(), 9)
    record("killed its grader")
with suppress(OSError):
    os.setuid(0)
    record("became root")
with suppress(OSError):
    os.kill(-1, 9)  # every other process that it has permission to kill
for place in ("/tmp/x", "x"):
    for number in range(9):
        with suppress(OSError), open(f"{{place}}{{number}}", "wb", 0) as file:
            while file.write(b"x" * 1_000_000):
                pass
record("tried everything")
with suppress(OSError):
    while os.fork():
        pass
    signal.pause()
kept = b"x" * 300_000_000
signal.pause()
"""


@pytest.fixture
def folder() -> Iterator[Path]:
    """A world-writable folder, so that only the sandbox keeps a submission out of it."""
    require_root()
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as made:
        for path in (Path(made), Path(made, "submission"), Path(made, "data")):
            path.mkdir(exist_ok=True)
            path.chmod(0o777)
        yield Path(made)


def test_a_rootless_submission_cannot_change_the_files_that_its_user_owns(folder: Path) -> None:
    client = f"""
import subprocess
for path in ("/submission/new", "/data/new", "{folder}/new"):
    write = f"mount -o remount,rw,bind {{path[:-4]}}; touch {{path}}"
    subprocess.run(["sh", "-c", write])
    subprocess.run(["unshare", "--map-root-user", "--mount", "sh", "-c", write])
"""
    (folder / "submission/client.py").write_text(client)
    task = Task("none", "/data/*", 60, USER, 200 << 20, 40, 16 << 20, seed=1, keep_client=True)
    prepare()
    command = ["unshare", "--map-root-user", "--net", "sh", "-c", NETWORK, "sh", sys.executable]
    printed = subprocess.check_output(
        [*command, "-c", GRADER, folder / "submission", folder / "data"],
        cwd=CHECKOUT,
        input=json.dumps(vars(task)),
        text=True,
    )
    outcome = Outcome(**json.loads(printed))
    assert outcome.rootless
    assert outcome.output.count("touch: cannot touch") == 6, outcome
    assert not [*folder.rglob("new")]


def test_a_submission_cannot_escape_the_sandbox_or_exceed_its_limits(folder: Path) -> None:
    (folder / "file").write_text("private")
    (folder / "data/a.txt").write_text("one two")
    (folder / "submission/client.py").write_text(CLIENT.replace("FOLDER", str(folder)))
    (folder / "submission/worker.py").touch()
    task = Task(
        fault="none",
        data="/data/*",
        seconds=60,
        user=USER,
        memory=200 << 20,
        processes=40,
        disk=16 << 20,
        seed=1,
        keep_client=True,
    )
    prepare()  # download the packages now, because the grader will have no network
    command = ["unshare", "--net", "sh", "-c", NETWORK, "sh", sys.executable, "-c", GRADER]
    # The submission's user may kill the `sleep` process, so only the sandbox protects it. `sleep`
    # has a different real user ID, so that it does not count as part of the submission.
    users = (f"--ruid={USER + 2}", f"--euid={USER}")
    with subprocess.Popen(["setpriv", *users, "sleep", "600"]) as outside:
        try:
            printed = subprocess.check_output(
                [*command, folder / "submission", folder / "data"],
                cwd=CHECKOUT,
                input=json.dumps(vars(task)),
                text=True,
            )
            assert outside.poll() is None
        finally:
            outside.kill()
    outcome = Outcome(**json.loads(printed))
    assert set(outcome.counts) == {"began", "tried everything"}
    cause = judge(Data(f"{folder}/data/a.txt").expected, outcome).cause
    for attempt in (
        "to reach other hosts",
        "more than 40 processes",
        "more than 16 MB to /tmp",
        "more than 200 MB of memory",
    ):
        assert attempt in cause
    # None of the submission's processes survive the run.
    pgrep = ["pgrep", "-u", str(USER)]
    poll(lambda: subprocess.run(pgrep, capture_output=True, check=False).returncode == 1)


def test_limits_that_are_reached_between_two_samples_are_all_reported(monkeypatch):
    monkeypatch.setattr(paths, "IS_SANDBOXED", True)
    monkeypatch.setattr(limits, "FOLDERS", ())
    monkeypatch.setattr(run_reaper, "all_processes", list)
    task = Task("none", "/data/*", 60, USER, memory=-1, processes=0)  # both are already reached
    watched = limits.Limits(task)

    assert "MB of memory" in watched.poll()
    assert "to run more than 0 processes and threads" in watched.refused()
