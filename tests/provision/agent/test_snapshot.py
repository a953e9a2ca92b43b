"""The snapshots that a host takes for `fab status` and the dashboard."""

import os
import signal
import subprocess
from contextlib import contextmanager

import pytest

from provision.agent import snapshot
from provision.agent.faults.engine import ListFaults
from provision.agent.snapshot import LOG_LINES, TakeSnapshot
from tests.cluster.observe.states import active_fault

CHECKPOINT = """\
7:M 30 Dec 2026 00:04:13.929 * Background saving started by pid 9
9:C 30 Dec 2026 00:04:14.653 * DB saved on disk
9:C 30 Dec 2026 00:04:14.655 * Fork CoW for RDB: current 2 MB, peak 2 MB, average 1 MB
7:M 30 Dec 2026 00:04:14.741 * Background saving terminated with success
"""


def test_a_snapshot_only_has_the_notable_lines_since_the_previous_one(tmp_path):
    log = tmp_path / "log/redis.log"
    log.parent.mkdir()
    log.write_text("old\n")
    first = TakeSnapshot().run(str(tmp_path))

    failure = "7:M 30 Dec 2026 00:04:03.000 # Background saving error"
    log.write_text(f"old\n{failure}\n{CHECKPOINT * LOG_LINES}")
    second = TakeSnapshot(log_sizes=first.log_sizes).run(str(tmp_path))
    third = TakeSnapshot(log_sizes=second.log_sizes).run(str(tmp_path))

    assert (first.log, second.log, third.log) == ([], [f"redis: {failure}"], [])


@contextmanager
def stopped_process():
    with subprocess.Popen(["sleep", "60"]) as process:
        try:
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("traits", "is_paused"), [([], True), (["slows"], False), (["slows", "freezes"], True)]
)
def test_a_stopped_process_is_paused_unless_a_cpu_limit_stops_it(
    tmp_path, monkeypatch, traits, is_paused
):
    faults = [active_fault("node", traits=[trait]) for trait in traits]
    monkeypatch.setattr(ListFaults, "run", lambda *_: faults)
    program = {
        "name": "node",
        "group": "node",
        "statename": "RUNNING",
        "description": "",
        "stop": 0,
    }
    with stopped_process() as process:
        programs = [program | {"pid": process.pid}]
        monkeypatch.setattr(snapshot.supervisord, "programs", lambda _: programs)
        (node,) = TakeSnapshot().run(str(tmp_path)).processes

    assert (node["state"], node["paused"]) == ("RUNNING", is_paused)
