"""`fab logs --follow` ends with Ctrl-C, whenever that comes."""

from __future__ import annotations

import subprocess
import sys

from tests.netns import CHECKOUT

#: The log says nothing more. SIGINT is taken by another thread once the main one reads: as if it
#: had come just before, it does not end the read.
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


def test_an_interrupt_just_before_a_read_ends_it() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], cwd=CHECKOUT, stdout=subprocess.PIPE, timeout=20, check=True
    )
    assert done.stdout == b"one\n"
