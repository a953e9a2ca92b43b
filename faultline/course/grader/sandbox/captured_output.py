"""Capture a submission's output, keeping only the start, the end and the first traceback."""

from __future__ import annotations

import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator
from io import BufferedReader
from pathlib import Path
from typing import cast

import psutil

from faultline.course.grader.sandbox import paths
from faultline.course.grader.sandbox.user_processes import as_user, send_signal

#: How many bytes to keep from each end of the output.
KEPT_BYTES = 2000
TRACEBACK_BYTES = 16_000
#: How many different error replies and stacks to report.
MAX_REPLIES = 3
MAX_STACKS = 4
#: How long the submission's processes get to write their stacks.
STACK_SECONDS = 0.5
#: How long to wait for the rest of the output once a run is over.
READ_SECONDS = 5.0
HEADER = "Traceback (most recent call last):"
_HEADER = HEADER.encode()
#: Matches the start of a traceback, unless it only reports a logging error.
_BEGINNING = re.compile(rb"(?<!--- Logging error ---\n)" + re.escape(_HEADER))
#: The label that clients/sitecustomize.py puts before each line, and the files that it writes.
_LABEL = re.compile(rb"\[(h\d )?(client|driver|worker) \d+\] ")
REPLIES = paths.TMP / "redis-replies"
STACKS = paths.TMP / "stacks"
#: The prefix of the submission's file paths in a traceback.
_HOME = f'"{paths.HOME}/'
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
        self._head = b""
        self._tail = b""
        self._traceback = b""
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def _read(self) -> None:
        while block := self._pipe.read1(1 << 16):
            self._size += len(block)
            self._head += block[: KEPT_BYTES - len(self._head)]
            recent = self._tail + block
            if self._traceback:
                self._traceback += block[: TRACEBACK_BYTES - len(self._traceback)]
            else:
                self._traceback = _start_of_traceback(recent)
            self._tail = recent[-KEPT_BYTES:]

    def wait(self, seconds: float = READ_SECONDS) -> None:
        """Wait up to ``seconds`` for the pipe to close."""
        self._thread.join(seconds)

    @property
    def text(self) -> str:
        """The start and end of the output, with control characters replaced."""
        omitted = self._size - 2 * KEPT_BYTES
        if omitted > 0:
            kept = self._head + f"\n[{omitted:,} bytes omitted]\n".encode() + self._tail
        else:
            overlap = max(0, len(self._head) + len(self._tail) - self._size)
            kept = self._head + self._tail[overlap:]

        text = kept.decode(errors="replace").replace("\r", "\n")
        return "".join(map(_printable, text))

    @property
    def traceback(self) -> str:
        """The first traceback, or "" if there is none."""
        return first_traceback(_LABEL.sub(b"", self._traceback).decode(errors="replace"))

    @property
    def could_not_fork(self) -> bool:
        """True if a traceback shows that a process or thread could not be started."""
        return bool(_NO_FORK.search(_LABEL.sub(b"", self._traceback + self._tail)))


def _printable(character: str) -> str:
    if character.isprintable() or character in "\n\t":
        return character
    return "\N{REPLACEMENT CHARACTER}"


def _start_of_traceback(output: bytes) -> bytes:
    """Return the output from its first traceback on, or b"" if it has none."""
    if _HEADER not in output:  # much faster than removing the labels
        return b""

    unlabeled = _LABEL.sub(b"", output)
    beginning = _BEGINNING.search(unlabeled)
    if not beginning:
        return b""
    return unlabeled[beginning.start() :][:TRACEBACK_BYTES]


def first_traceback(text: str) -> str:
    """Extract the traceback at the start of ``text``, including any chained exceptions.

    Library frames are omitted. If tracebacks from several processes are interleaved, duplicate
    lines are removed.
    """
    lines = list(_without_library_frames(_lines_of_first_traceback(text)))
    chained_exceptions = sum(line.startswith(_CHAINED) for line in lines)
    is_interleaved = lines.count(HEADER) > 1 + chained_exceptions
    if is_interleaved:
        lines = list(dict.fromkeys(lines))
    return "\n".join(lines).strip()


def _lines_of_first_traceback(text: str) -> Iterator[str]:
    """Yield the lines up to the message of the last exception in the chain."""
    is_after_message = False
    for line in text.splitlines():
        if line.startswith("Process ") and line.endswith(":"):  # a heading from multiprocessing
            continue

        if line.startswith(_CHAINED):
            is_after_message = False
        elif line and is_after_message:
            return
        elif line and not line.startswith((" ", HEADER)):
            is_after_message = True
        yield line


def _without_library_frames(lines: Iterable[str]) -> Iterator[str]:
    is_in_library = False
    for line in lines:
        is_source_code = line.startswith("    ")  # it belongs to the frame above
        if not is_source_code:
            is_in_submission = _HOME in line and "/lib/python" not in line
            is_in_library = line.startswith('  File "/') and not is_in_submission
        if not is_in_library:
            yield line


def explain_missing(traceback: str) -> str:
    """Explain the ModuleNotFoundError in a traceback, or return "" if there is none."""
    error = re.search(r"^ModuleNotFoundError: No module named '(.+?)'", traceback, re.MULTILINE)
    if not error:
        return ""

    importer = "The code"
    if frames := re.findall(r'File ".*?([^/"]+)", line (\d+)', traceback[: error.start()]):
        file, line = frames[-1]
        importer = f"Line {line} of {file}"

    module = error[1]
    if module in STARTER_FILES:
        remedy = "Copy it from the course's starter code."
        return f"{importer} imports {module}.py, which is missing. {remedy}"
    return f"{importer} imports {module}, which is not installed and is not part of the submission."


def read_as(user: int, path: Path) -> Output:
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
    replies = read_as(user, REPLIES).text.splitlines()
    return list(dict.fromkeys(replies))[:MAX_REPLIES]


def stacks(user: int, processes: Iterable[psutil.Process]) -> str:
    """Ask the submission's processes where they are, and return the first few different stacks."""
    send_signal(processes, signal.SIGURG)  # programs other than Python ignore it
    time.sleep(STACK_SECONDS)

    stack_by_frames: dict[str, str] = {}
    for stack in read_as(user, STACKS).text.split("\n\n"):
        _heading, _, frames = stack.partition("\n")
        is_complete = frames.startswith("  File") and "omitted]" not in frames
        if is_complete:
            stack_by_frames.setdefault(frames, stack)
    return "\n".join(list(stack_by_frames.values())[:MAX_STACKS])
