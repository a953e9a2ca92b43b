"""Ctrl-C always stops `fab logs --follow`, even if the log is idle."""

from __future__ import annotations

import subprocess
import sys

from tests.netns import CHECKOUT, SECONDS

#: A script that follows a one-line log. It sends SIGINT to a second thread, so the blocking read is
#: not interrupted. This simulates a signal that arrives just before the read.
SCRIPT = """
import os, signal, threading
from contextlib import nullcontext
from pathlib import Path
from unittest import mock
from faultline.observe import logs
from provision.reporting.printer import Printer

main = threading.get_native_id()

def interrupt():
    while "pipe" not in Path(f"/proc/self/task/{main}/wchan").read_text():
        pass
    signal.pthread_kill(threading.get_ident(), signal.SIGINT)

def lines(*_, **__):
    yield "one"
    threading.Thread(target=interrupt).start()
    os.read(os.pipe()[0], 1)

with mock.patch.multiple(logs, connect=lambda *_: nullcontext(), _lines=lines):
    logs.follow(None, None, "redis", 1, Printer())
"""


def test_ctrl_c_stops_fab_logs_even_if_the_signal_arrives_just_before_a_blocking_read() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT],
        cwd=CHECKOUT,
        stdout=subprocess.PIPE,
        timeout=SECONDS,
        check=True,
    )
    assert done.stdout == b"one\n"
