"""A test program whose child processes detach from their parent, each in a different way.

As a heartbeat, every process keeps appending bytes to its own `.beats` file. A test controls the
program by creating files in its directory:

- `exit`: exit with the status in the file. A negative number means dying from that signal.
- `stubborn`: make one process ignore SIGTERM after the next start.
- `fail-once`: exit with status 3 at the next start.
"""

import ctypes
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

WAYS = ("main", "group", "session", "orphan", "cleared", "thread", "forking", "spawning")


def beat(folder: str, way: str, step: Callable[[], object] = lambda: None) -> None:
    file = os.open(f"{folder}/{way}.beats", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    while True:
        os.write(file, b".")
        step()
        # The "forking" process changes its PID on every beat, and beats faster to evade a kill.
        time.sleep(0.01 if way == "forking" else 0.05)


def daemonize() -> None:
    """Continue as an orphan in a new session."""
    if os.fork():
        os._exit(0)
    os.setsid()


def exit_on_request() -> None:
    with suppress(FileNotFoundError, ValueError):
        code = int(Path("exit").read_text())
        os.unlink("exit")
        if code < 0:
            os.kill(os.getpid(), -code)
        os._exit(code)


def detach(folder: str, way: str) -> None:
    if way == "group":
        os.setpgid(0, 0)
        if os.path.exists("stubborn"):
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
    elif way == "session":
        os.setsid()
    else:
        daemonize()
    os.chdir("/")
    if way == "cleared":
        os.execve(sys.executable, [sys.executable, "-IS", f"{folder}/detaching.py", folder], {})
    elif way == "thread":  # a process whose main thread has exited looks like a zombie
        threading.Thread(target=beat, args=(folder, way)).start()
        ctypes.CDLL(None).pthread_exit(None)
    steps = {"forking": daemonize, "spawning": lambda: subprocess.run(["true"], check=False)}
    beat(folder, way, steps.get(way, lambda: None))


if __name__ == "__main__":
    if sys.argv[1:]:
        beat(sys.argv[1], "cleared")
    with suppress(FileNotFoundError):
        os.unlink("fail-once")
        sys.exit(3)
    for name in WAYS[1:]:
        if os.fork() == 0:
            detach(os.getcwd(), name)
    beat(os.getcwd(), "main", exit_on_request)
