"""Capture a submission's output, keeping only the start, the end and the first traceback."""

from __future__ import annotations

import re
import signal
import subprocess
import threading
import time
from io import BufferedReader
from typing import cast

from faultline.course.grader.sandbox.user_processes import as_user, processes, send_signal

#: How many bytes to keep from each end of the output, and from the traceback.
KEPT_BYTES, TRACEBACK_BYTES = 2000, 16_000
#: How long to wait for the rest of the output once a run is over.
READ_SECONDS = 5.0
HEADER = "Traceback (most recent call last):"
#: Match the start of a traceback, unless it only reports a logging error.
_HEADER = HEADER.encode()
_BEGINNING = re.compile(rb"(?<!--- Logging error ---\n)" + re.escape(_HEADER))
#: The label that clients/sitecustomize.py puts before each line, and the files that it writes.
_LABEL = re.compile(rb"\[(h\d )?(client|driver|worker) \d+\] ")
REPLIES, STACKS = "/tmp/redis-replies", "/tmp/stacks"  # noqa: S108 - inside the sandbox
#: The prefix of the submission's file paths in a traceback.
_HOME = '"/home/student/'
#: The modules in the course's starter code.
STARTER_FILES = ("base", "checkpoint", "config", "constants", "mrds", "myrds")
#: Matches the end of a traceback caused by failing to start a process or thread.
_NO_FORK = re.compile(rb"fork.*(\n    .*)*\nBlockingIOError|can't start new thread")
_CHAINED = ("During handling of the above", "The above exception was")


class Output:
    """Reads output in the background, so that a process never blocks on a full pipe."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        self._pipe = cast("BufferedReader", process.stdout)
        self._size = 0
        self._head = self._tail = self._traceback = b""
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        while block := self._pipe.read1(1 << 16):
            self._size += len(block)
            self._head += block[: KEPT_BYTES - len(self._head)]
            recent = self._tail + block
            if self._traceback:
                self._traceback += block[: TRACEBACK_BYTES - len(self._traceback)]
            elif _HEADER in recent and (found := _BEGINNING.search(_LABEL.sub(b"", recent))):
                self._traceback = found.string[found.start() :][:TRACEBACK_BYTES]
            self._tail = recent[-KEPT_BYTES:]

    def wait(self, seconds: float = READ_SECONDS) -> None:
        """Wait up to ``seconds`` for the pipe to close."""
        self._thread.join(seconds)

    @property
    def text(self) -> str:
        """The start and end of the output, with control characters replaced."""
        middle = self._size - 2 * KEPT_BYTES
        if middle > 0:
            kept = self._head + f"\n[{middle:,} bytes omitted]\n".encode() + self._tail
        else:
            kept = self._head + self._tail[max(0, len(self._tail) + KEPT_BYTES - self._size) :]
        lines = kept.decode(errors="replace").replace("\r", "\n")
        return "".join(c if c.isprintable() or c in "\n\t" else "\ufffd" for c in lines)

    @property
    def traceback(self) -> str:
        """The first traceback, or "" if there is none."""
        return first_traceback(_LABEL.sub(b"", self._traceback).decode(errors="replace"))

    @property
    def could_not_fork(self) -> bool:
        """True if a traceback shows that a process or thread could not be started."""
        return bool(_NO_FORK.search(_LABEL.sub(b"", self._traceback + self._tail)))


def first_traceback(text: str) -> str:
    """Extract the traceback at the start of ``text``, including any chained exceptions.

    Library frames are omitted. If tracebacks from several processes are interleaved, duplicate
    lines are removed.
    """
    lines: list[str] = []
    ended = in_library = False
    for line in text.splitlines():
        if line.startswith("Process ") and line.endswith(":"):
            continue
        if ended and line and not line.startswith(_CHAINED):
            break
        if not line.startswith("    "):
            is_own = _HOME in line and "/lib/python" not in line
            in_library = line.startswith('  File "/') and not is_own
        if in_library:
            continue
        if line.startswith(_CHAINED):
            ended = False
        elif line and not line.startswith((" ", HEADER)):
            ended = True
        lines.append(line)
    chains = sum(line.startswith(_CHAINED) for line in lines)
    if lines.count(HEADER) > 1 + chains:
        lines = list(dict.fromkeys(lines))
    return "\n".join(lines).strip()


def explain_missing(traceback: str) -> str:
    """Explain the ModuleNotFoundError in a traceback, or return "" if there is none."""
    missing = re.search(r"^ModuleNotFoundError: No module named '(.+?)'", traceback, re.M)
    if not missing:
        return ""
    importers = re.findall(r'File ".*?([^/"]+)", line (\d+)', traceback[: missing.start()])
    by = "Line {1} of {0}".format(*importers[-1]) if importers else "The code"
    name = missing[1]
    if name in STARTER_FILES:
        return f"{by} imports {name}.py, which is missing. Copy it from the course's starter code."
    return f"{by} imports {name}, which is not installed and is not part of the submission."


def read_as(user: int, path: str) -> Output:
    """Read an untrusted file with the permissions of ``user``, giving up after READ_SECONDS.

    The file could be a symlink to a private file, or to a pipe that blocks forever.
    """
    with subprocess.Popen(
        as_user(user, "timeout", READ_SECONDS, "cat", path),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as process:
        output = Output(process)
        output.wait(READ_SECONDS + 5)
    return output


def error_replies(user: int) -> list[str]:
    """Return the first few different errors that Redis sent to the submission."""
    return [*dict.fromkeys(read_as(user, REPLIES).text.splitlines())][:3]


def stacks(user: int) -> str:
    """Ask the submission's processes where they are, and return the first few different stacks."""
    send_signal(processes(user), signal.SIGURG)  # programs other than Python ignore it
    time.sleep(0.5)
    found: dict[str, str] = {}
    for text in read_as(user, STACKS).text.split("\n\n"):
        if (frames := text.partition("\n")[2]).startswith("  File") and "omitted]" not in frames:
            found.setdefault(frames, text)
    return "\n".join([*found.values()][:4])
