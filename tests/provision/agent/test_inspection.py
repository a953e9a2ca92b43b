"""Finding the process that listens on a port."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from provision.agent.inspection import listeners
from tests.support.netns import poll

LISTENING = """
import ctypes, os, socket, sys, threading
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
def last():
    sys.stdin.read()
    os._exit(0)
threading.Thread(target=last).start()
"""
#: A server whose main thread exits, so that the process has a socket but no working directory.
EXITING = f"{LISTENING}ctypes.CDLL(None).syscall(60 if os.uname().machine == 'x86_64' else 93, 0)\n"


def test_a_listener_is_reported_with_its_address_pid_and_folder(tmp_path: Path) -> None:
    command = [sys.executable, "-c", LISTENING]
    with subprocess.Popen(
        command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        port = int(process.stdout.readline())
        assert listeners("127.0.0.2", port) == []
        (listener,) = listeners("127.0.0.1", port)
        assert f"(pid {process.pid})" in listener.process
        assert (listener.address, listener.directory) == ("127.0.0.1", str(tmp_path))
        process.kill()


def test_a_listener_is_not_reported_if_its_process_is_exiting(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    command = [sys.executable, "-c", EXITING]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as exiting:
        assert exiting.stdin is not None
        assert exiting.stdout is not None
        port = int(exiting.stdout.readline())
        poll(lambda: psutil.Process(exiting.pid).status() == psutil.STATUS_ZOMBIE)
        # `listeners` sleeps between checks. Let the process finish exiting during that sleep.
        monkeypatch.setattr(time, "sleep", lambda _: exiting.stdin.close())
        assert listeners("127.0.0.1", port) == []
