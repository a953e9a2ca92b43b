"""Crash points in a worker with several threads."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

from tests.wc.support.cluster import REPOSITORY

#: A program in which two threads reach a crash point. Its logging is slow, so that the second
#: thread has a chance to overtake the first.
WORKER = """
import logging, sys, threading, time
from pathlib import Path
from wc.host import host_program
from wc.worker.crash_points import CrashPoints

class Slow(logging.StreamHandler):
    def emit(self, record):
        time.sleep(0.1)
        super().emit(record)

logging.basicConfig(handlers=[Slow()], level=logging.INFO)
host_program.start_logging()
crash = CrashPoints(Path(sys.argv[1]))
threads = [threading.Thread(target=crash.at, args=("after-first-ack",)) for _ in range(2)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
"""


def test_a_crash_is_logged_even_if_two_threads_reach_the_crash_point_at_once(
    tmp_path: Path,
) -> None:
    settings = tmp_path / "settings.json"
    settings.write_text('{"at": "after-first-ack"}')
    worker = subprocess.run(
        [sys.executable, "-c", WORKER, str(settings)],
        cwd=REPOSITORY,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert worker.returncode == -signal.SIGKILL
    assert "crash point after-first-ack\n" in worker.stderr
    assert not settings.exists()
