"""The output of a submission, however long: its beginning, its end, and its first traceback."""

from __future__ import annotations

import re
import subprocess
import threading
from io import BufferedReader
from typing import cast

#: Bytes that are kept of the beginning, and as many of the end; those of a traceback.
KEPT_BYTES, TRACEBACK_BYTES = 2000, 16_000
HEADER = "Traceback (most recent call last):"
#: The header of an exception that ended something, not of one in writing the log.
_HEADER = HEADER.encode()
_BEGINNING = re.compile(rb"(?<!--- Logging error ---\n)" + re.escape(_HEADER))
#: Beginning of the paths of a submission's files.
_HOME = '"/home/student/'
#: Files that the course gives to students, who need not write them.
STARTER_FILES = ("base", "checkpoint", "config", "constants", "mrds", "myrds")
#: The ends of tracebacks if the kernel refuses a process or thread.
_NO_FORK = re.compile(rb"fork.*(\n    .*)*\nBlockingIOError|can't start new thread")
_CHAINED = ("During handling of the above", "The above exception was")


class Output:
    """Reads what a process prints, in the background, so that it need not wait."""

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
            elif _HEADER in recent and (found := _BEGINNING.search(recent)):  # `in` is fast
                self._traceback = recent[found.start() :][:TRACEBACK_BYTES]
            self._tail = recent[-KEPT_BYTES:]

    def wait(self, seconds: float) -> None:
        """Wait for the end of the pipe, at most so many seconds."""
        self._thread.join(seconds)

    @property
    def text(self) -> str:
        """The beginning and the end, without control characters."""
        middle = self._size - 2 * KEPT_BYTES
        if middle > 0:
            kept = self._head + f"\n[{middle:,} bytes omitted]\n".encode() + self._tail
        else:
            kept = self._head + self._tail[max(0, len(self._tail) + KEPT_BYTES - self._size) :]
        lines = kept.decode(errors="replace").replace("\r", "\n")
        return "".join(c if c.isprintable() or c in "\n\t" else "\ufffd" for c in lines)

    @property
    def traceback(self) -> str:
        """The first traceback, "" if there is none."""
        return first_traceback(self._traceback.decode(errors="replace"))

    @property
    def could_not_fork(self) -> bool:
        """True if a traceback shows that a process or thread could not be started."""
        return bool(_NO_FORK.search(self._traceback + self._tail))


def first_traceback(text: str) -> str:
    """Return the traceback at the beginning of ``text``, with the exceptions that led to it.

    It leaves out lines in libraries. Several processes may have printed theirs at the same time,
    line by line.
    """
    lines: list[str] = []
    ended = in_library = False
    for line in text.splitlines():
        if line.startswith("Process ") and line.endswith(":"):
            continue
        if ended and line and not line.startswith(_CHAINED):
            break
        if not line.startswith("    "):
            in_library = line.startswith('  File "/') and _HOME not in line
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
    """Return who imports which missing module, and what to do; "" if none is missing."""
    if not (
        missing := re.search(r"^ModuleNotFoundError: No module named '(.+?)'", traceback, re.M)
    ):
        return ""
    importers = re.findall(r'File ".*?([^/"]+)", line (\d+)', traceback[: missing.start()])
    by = "Line {1} of {0}".format(*importers[-1]) if importers else "The code"
    name = missing[1]
    if name in STARTER_FILES:
        return f"{by} imports {name}.py, which is missing. Copy it from the course's starter code."
    return f"{by} imports {name}, which is not installed and is not part of the submission."


def read_as(user: int, path: str, seconds: float) -> Output:
    """Read a file as a user, since its path may lead anywhere, for at most so many seconds."""
    with subprocess.Popen(
        ["timeout", str(seconds), "cat", path],
        user=user,
        group=user,
        extra_groups=[],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as process:
        output = Output(process)
        output.wait(seconds + 5)
    return output
