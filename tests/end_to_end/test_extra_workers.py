"""Workers that run while a driver asks for them, on a host with a real supervisord and driver.

The wish is what a stream sends: the driver's own code writes it, as the driver's user, into the
driver's standard output.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from provision.host.supervisord.supervision import supervisorctl
from tests.netns import TestCluster, netns_cluster, poll

pytestmark = pytest.mark.cluster
ALWAYS = {"workers:worker-0"}
EXTRA = {"extra-workers:worker-1", "extra-workers:worker-2"}
WISH = """
import sys, time
from pathlib import Path
from wc.core import config
from wc.driver.queueing.worker_scale import WorkerScale
scale = WorkerScale(config.load(Path(sys.argv[1])))
while True:
    scale.request_workers(int(sys.argv[2]))
    time.sleep(0.2)
"""
TOKEN = "<!--XSUPERVISOR:BEGIN-->{}<!--XSUPERVISOR:END-->"


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """A host with one worker, and two more while they are needed."""
    workers = {"per_host": 1, "max_per_host": 3, "lease_seconds": 2}
    with netns_cluster(tmp_path_factory.mktemp("extra"), hosts=1, workers=workers) as found:
        found.fab("provision")
        poll(lambda: found.all_run("h1"))
        yield found


@contextmanager
def request_workers(cluster: TestCluster, count: int) -> Iterator[None]:
    """Repeated meanwhile, by the driver that runs now."""
    folder, user = cluster.folder("h1"), cluster.inventory.worker_user
    command = [f"{folder}/env/bin/python", "-c", WISH, f"{folder}/etc/wc.json", str(count)]
    with open(f"/proc/{cluster.programs('h1')['driver']}/fd/1", "wb") as output:
        process = subprocess.Popen(
            command, stdout=output, cwd="/", user=user, group=user, extra_groups=[]
        )
    try:
        yield
    finally:
        process.kill()
        process.wait()


def workers(cluster: TestCluster) -> dict[str, int]:
    """Process ids of the workers that run, by name."""
    return {name: pid for name, pid in cluster.programs("h1").items() if "worker-" in name}


def shown(cluster: TestCluster) -> dict[str, dict[str, Any]]:
    """What `fab status` shows of the host's processes."""
    return {p["name"]: p for p in cluster.json("status")["hosts"]["h1"]["processes"]}


def changed(cluster: TestCluster) -> int:
    return int(cluster.json("provision")["hosts"]["h1"]["changed"])


def log(cluster: TestCluster, program: str) -> str:
    return (cluster.folder("h1") / f"log/{program}.log").read_text()


def test_they_count_while_the_driver_asks_for_them(one: TestCluster, folder: Path) -> None:
    # Given nobody who asks for more workers. Expect none, and nothing amiss
    assert changed(one) == 0
    assert "worker-1" not in shown(one)
    assert "is not running" in one.fab("kill-worker", "--worker", "1", code=1).stderr
    # If the driver asks for more than there may be
    with request_workers(one, 9):
        poll(lambda: workers(one).keys() == ALWAYS | EXTRA)
        before = workers(one)
        # Expect those that may be
        assert {shown(one)[name]["restarts"] for name in ("worker-1", "worker-2")} == {0}
        # ... that they can be broken as others can
        one.fab("kill-worker", "--worker", "2")
        poll(lambda: workers(one).get("extra-workers:worker-2", 0) not in (0, *before.values()))
        assert ": ready" in one.fab("logs", "--host", "h1", "--process", "worker-2").stdout
        # ... and that they do a job alone, while the worker that always runs is stopped
        one.fab("pause-worker", "--worker", "0", "--for", "600")
        for number in range(9):
            (folder / f"{number}.txt").write_text("one two two\n" * 1000)
        answer = one.json("start-job", "--input", f"{folder}/*", "--name", "extra")
        assert dict(answer["words"]) == {"one": 9000, "two": 18000}
        one.fab("resume-worker")
    # If nobody asks any more. Expect them to be stopped, and nothing amiss again
    poll(lambda: workers(one).keys() == ALWAYS)
    poll(lambda: "stopped: worker-2" in log(one, "supervisord"))
    assert "worker-1" not in shown(one)
    assert one.json("verify", "--job", "extra")["verdict"] == "valid"


def test_nobody_else_can_ask(one: TestCluster) -> None:
    """Given a worker that prints a wish, and a program whose output supervisord looks through as it
    does the driver's. Expect neither to get workers, and the driver to get what it asks for."""
    poll(lambda: workers(one).keys() == ALWAYS)
    asked = TOKEN.format("workers 3")
    Path(f"/proc/{workers(one)['workers:worker-0']}/fd/1").write_text(f"{asked}\n")
    poll(lambda: asked in log(one, "worker-0"))
    programs = one.folder("h1") / "etc/programs.conf"
    with programs.open("a") as file:
        file.write(
            f"\n[program:foreign]\ncommand = sh -c 'printf \"{asked}\"; exec sleep 1000'\n"
            "stdout_capture_maxbytes = 1KB\nstdout_logfile = NONE\nstderr_logfile = NONE\n"
        )
    one.connector("h1").run(f"{supervisorctl(str(one.folder('h1')))} update")
    poll(lambda: "ignored a message from foreign: 'workers 3'" in log(one, "scaler"))
    driver = Path(f"/proc/{one.programs('h1')['driver']}/fd/1")
    driver.write_text(TOKEN.format("workers 3; reboot"))
    poll(lambda: "ignored a message from driver: 'workers 3; reboot'" in log(one, "scaler"))
    with request_workers(one, 2):
        poll(lambda: "extra-workers:worker-1" in workers(one))
        assert workers(one).keys() == ALWAYS | {"extra-workers:worker-1"}
    assert changed(one) > 0
    assert "foreign" not in one.programs("h1")


def test_a_fault_keeps_one_down_although_the_driver_asks_for_it(one: TestCluster) -> None:
    first, second = sorted(EXTRA)
    with request_workers(one, 3):
        for fault in ("stop", "kill"):
            poll(lambda: workers(one).keys() == ALWAYS | EXTRA)
            one.fab(fault, "--worker", "1", "--for", "600")
            # When the second worker is back, the scaler has had its chance to start the first.
            one.connector("h1").run(f"{supervisorctl(str(one.folder('h1')))} stop {second}")
            poll(lambda: second in workers(one))
            assert first not in workers(one)
            assert len(one.json("start", "--worker", "1")["healed"]) == 1


def test_a_running_cluster_gets_them_and_loses_them(one: TestCluster) -> None:
    """Given a cluster without extra workers, as one of before. If the inventory allows them, and
    then no more, while they run. Expect what has nothing to do with them to run on."""
    others = ("redis", "commands")

    def allow(most: int) -> dict[str, int]:
        one.edit(lambda inventory: inventory["workers"].update(max_per_host=most))
        assert changed(one) > 0
        poll(lambda: one.programs("h1").keys() >= {*others, "driver", *ALWAYS})
        return one.programs("h1")

    without = allow(1)
    assert "scaler" not in without
    allowed = allow(3)
    assert allowed.keys() == without.keys() | {"scaler"}
    with request_workers(one, 3):
        poll(lambda: workers(one).keys() == ALWAYS | EXTRA)
        # If wc.json changes, expect none to go on with the old one
        before = workers(one)
        one.edit(lambda inventory: inventory["workers"].update(lease_seconds=3))
        assert changed(one) > 0
        assert changed(one) == 0  # as extra workers are left alone
        assert not set(before.values()) & set(workers(one).values())
    # The driver is another one now, too
    with request_workers(one, 3):
        poll(lambda: workers(one).keys() == ALWAYS | EXTRA)
        # One of them is stopping already, and takes its time
        name = next(iter(EXTRA))
        os.kill(workers(one)[name], signal.SIGSTOP)
        stopping = subprocess.Popen([*supervisorctl(str(one.folder("h1"))).split(), "stop", name])
        poll(lambda: name not in workers(one))
        after = allow(1)
    stopping.wait()
    assert after.keys() == without.keys()
    for program in others:
        assert without[program] == allowed[program] == after[program]
