"""A program whose processes detach in every way. Each adds a byte to its own file, 100 a second.

The file `exit` makes the main process end with the status in it, or by that signal if negative.
At its start, `stubborn` makes one process ignore SIGTERM, and `fail-once` makes it exit with 3.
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
        time.sleep(0.01)


def leave() -> None:
    """Go on as an orphan in a new session."""
    if os.fork():
        os._exit(0)
    os.setsid()


def end_on_request() -> None:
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
        leave()
    os.chdir("/")
    if way == "cleared":
        os.execve(sys.executable, [sys.executable, "-IS", f"{folder}/detaching.py", folder], {})
    elif way == "thread":  # without its first thread, a process looks like a zombie
        threading.Thread(target=beat, args=(folder, way)).start()
        ctypes.CDLL(None).pthread_exit(None)
    steps = {"forking": leave, "spawning": lambda: subprocess.run(["true"], check=False)}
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
    beat(os.getcwd(), "main", end_on_request)
