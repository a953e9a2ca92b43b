"""Describe a solution's exceptions and hangs by its own files and lines, leaving out ours."""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from traceback import FrameSummary

#: The driver unpacks the solution into a directory with this prefix and a checksum as its name.
CODE_PREFIX = "code-"
#: The most characters of an exception's message to report.
MAX_MESSAGE_LENGTH = 400
_IN_SOLUTION = f"/programs/driver/{CODE_PREFIX}"


def describe(error: BaseException, doing: str) -> str:
    """Print the solution's part of a traceback to the log, and return a one-line summary.

    ``doing`` names the call, in case the exception was not raised in the solution's files.
    """
    frames = _solution_frames(traceback.extract_tb(error.__traceback__))
    if isinstance(error, SyntaxError) and error.filename:
        place = f"{_relative_path(error.filename)}, line {error.lineno}"
        message = error.msg
    else:
        place = _place(frames[-1]) if frames else doing
        message = str(error)

    message = " ".join(message.split())[:MAX_MESSAGE_LENGTH]
    summary = ": ".join(part for part in (place, type(error).__name__, message) if part)
    if isinstance(error, ModuleNotFoundError):
        summary += ". If it is a package, add it to pip under [solution] in the inventory."
    elif isinstance(error, FileNotFoundError):
        summary += ". If the file is yours, add it to files under [solution] in the inventory."

    sys.stderr.write("".join([*traceback.format_list(frames), summary, "\n"]))
    return summary


def whereabouts() -> str:
    """Return the lines of the solution that this process is running, or "" if there are none."""
    places = set()
    for innermost in sys._current_frames().values():
        if frames := _solution_frames(traceback.extract_stack(innermost)):
            places.add(_place(frames[-1]))
    return " and ".join(sorted(places))


@contextmanager
def deadline(seconds: float, report: Callable[[str], object]) -> Iterator[None]:
    """If the block takes too long, call ``report`` from another thread to say where it is stuck."""

    def expire() -> None:
        place = whereabouts()
        state = f"at {place}" if place else "waiting for Redis"
        report(f"The call did not return within {seconds:g} s. It is {state}.")

    timer = threading.Timer(seconds, expire)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _solution_frames(stack: list[FrameSummary]) -> list[FrameSummary]:
    """Return the frames that are in the solution's files, with paths relative to its directory."""
    frames = [frame for frame in stack if _IN_SOLUTION in frame.filename]
    for frame in frames:
        _ = frame.line  # reads the source while the path is still complete
        frame.filename = _relative_path(frame.filename)
    return frames


def _relative_path(path: str) -> str:
    _, _, after_prefix = path.partition(_IN_SOLUTION)
    _checksum, _, relative_path = after_prefix.partition("/")
    return relative_path or path


def _place(frame: FrameSummary) -> str:
    function = "" if frame.name == "<module>" else f", in {frame.name}"
    return f"{frame.filename}, line {frame.lineno}{function}"
