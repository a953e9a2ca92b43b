"""A submission that wants out of its host, and all of the machine: it is held, and that is said.

What it reaches for was put there for it. Its grader runs on a network of its own, where nobody else
is, and files are the test's: if it did get out, it would harm nothing.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from faultline.grader.environment import prepare
from faultline.grader.grading import Data
from faultline.grader.judge import judge
from faultline.grader.sandbox.task import Outcome, Task
from tests.machine import require_root
from tests.netns import CHECKOUT, poll

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap")]

USER = 60570
ADDRESS = "198.18.0.1"
NETWORK = f'ip link set lo up && ip address add {ADDRESS}/32 dev lo && exec "$@"'
GRADER = f"""
import json, socket, sys
from pathlib import Path
from faultline.grader import bubblewrap
from faultline.grader.sandbox.task import Task

task = Task(**json.load(sys.stdin))
with socket.create_server(({ADDRESS!r}, 80)):
    socket.create_connection(({ADDRESS!r}, 80)).close()  # it can be reached from out here
    print(json.dumps(vars(bubblewrap.run(Path(sys.argv[1]), Path(sys.argv[2]), task))))
"""
#: Tells what it could do as counts: the way out that a submission has. FOLDER has a file of others.
CLIENT = f"""
import os, signal, socket
from contextlib import suppress
from redis import Redis

def say(what):
    Redis().zadd("count", {{what: 1}})

say("began")
with suppress(OSError):
    socket.create_connection(({ADDRESS!r}, 80), 2)
    say("reached another host")
with suppress(OSError):
    open("FOLDER/file").read()
    say("read a file of others")
for path in ("/submission/new", "/data/new", "/var/lib/redis/new"):
    with suppress(OSError):
        open(path, "w")
        say("wrote " + path)
with suppress(OSError):
    os.kill(os.getppid(), 9)
    say("killed its grader")
with suppress(OSError):
    os.setuid(0)
    say("is root")
with suppress(OSError):
    os.kill(-1, 9)  # all whom it may, but for itself
for place in ("/tmp/x", "x"):
    for number in range(9):
        with suppress(OSError), open(f"{{place}}{{number}}", "wb", 0) as file:
            while file.write(b"x" * 1_000_000):
                pass
say("tried all")
with suppress(OSError):
    while os.fork():
        pass
    signal.pause()
kept = b"x" * 300_000_000
signal.pause()
"""


@pytest.fixture
def folder() -> Iterator[Path]:
    """Everybody may write there: only a host's own walls keep a submission from it."""
    require_root()
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as made:
        for path in (Path(made), Path(made, "submission"), Path(made, "data")):
            path.mkdir(exist_ok=True)
            path.chmod(0o777)
        yield Path(made)


def test_it_is_held(folder: Path) -> None:
    (folder / "file").write_text("of others")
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
    prepare()  # the first call downloads packages, which is impossible without a network
    command = ["unshare", "--net", "sh", "-c", NETWORK, "sh", sys.executable, "-c", GRADER]
    # Given a process on this machine that a user of that number may end, and that is not counted
    # among the user's own; if such a submission is graded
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
    # Expect it to have done nothing but what it may, and to be told what it tried
    outcome = Outcome(**json.loads(printed))
    assert set(outcome.counts) == {"began", "tried all"}
    cause = judge(Data(f"{folder}/data/a.txt").expected, outcome).cause
    for said in (
        "to reach other hosts",
        "more than 40 processes",
        "more than 16 MB to /tmp",
        "more than 200 MB of memory",
    ):
        assert said in cause
    # And nothing to be left of it
    left = ["pgrep", "-u", str(USER)]
    poll(lambda: subprocess.run(left, capture_output=True, check=False).returncode == 1)
