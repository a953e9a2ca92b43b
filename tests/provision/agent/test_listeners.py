"""Which process listens on a port."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from provision.agent.listeners import listeners
from tests.netns import poll

LISTENING = """
import ctypes, os, socket, sys, threading
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
def last():
    sys.stdin.read()
    os._exit(0)
threading.Thread(target=last).start()
"""
#: Its first thread ends by itself, so that the process has its socket, and no folder any more.
ENDING = f"{LISTENING}ctypes.CDLL(None).syscall(60 if os.uname().machine == 'x86_64' else 93, 0)\n"


def test_who_listens_and_where(tmp_path: Path) -> None:
    # Given a process that listens. Expect its address, process id and folder
    command = [sys.executable, "-c", LISTENING]
    with subprocess.Popen(
        command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        port = int(process.stdout.readline())
        assert listeners("127.0.0.2", port) == []
        ((address, name, folder),) = listeners("127.0.0.1", port)
        assert f"(pid {process.pid})" in name
        assert (address, folder) == ("127.0.0.1", str(tmp_path))
        process.kill()


def test_who_is_just_ending_does_not_listen_any_more(monkeypatch: pytest.MonkeyPatch) -> None:
    # Given a process that is ending: it still has its socket, but no working directory
    command = [sys.executable, "-c", ENDING]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as ending:
        assert ending.stdin is not None
        assert ending.stdout is not None
        port = int(ending.stdout.readline())
        poll(lambda: psutil.Process(ending.pid).status() == psutil.STATUS_ZOMBIE)
        # If the process ends after the first look. Expect no listener: the port is free then
        monkeypatch.setattr(time, "sleep", lambda _: ending.stdin.close())
        assert listeners("127.0.0.1", port) == []
