"""Describe a solution's exceptions and hangs by its own files and lines, leaving out ours."""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from traceback import FrameSummary

#: The driver unpacks the solution into a directory with this prefix and a checksum as its name.
CODE = "code-"


def _own(frames: list[FrameSummary]) -> list[FrameSummary]:
    own = [frame for frame in frames if f"/programs/driver/{CODE}" in frame.filename]
    for frame in own:
        _ = frame.line  # reads the source while the path is still complete
        frame.filename = _relative(frame.filename)
    return own


def _relative(path: str) -> str:
    return path.partition(f"/programs/driver/{CODE}")[2].partition("/")[2] or path


def _place(frame: FrameSummary) -> str:
    function = "" if frame.name == "<module>" else f", in {frame.name}"
    return f"{frame.filename}, line {frame.lineno}{function}"


def describe(error: BaseException, doing: str) -> str:
    """Print the solution's part of a traceback to the log, and return a one-line summary."""
    frames = _own(traceback.extract_tb(error.__traceback__))
    place, text = _place(frames[-1]) if frames else doing, str(error)
    if isinstance(error, SyntaxError) and error.filename:
        place, text = f"{_relative(error.filename)}, line {error.lineno}", error.msg
    text = " ".join(text.split())[:400]
    summary = ": ".join(filter(None, (place, type(error).__name__, text)))
    if isinstance(error, ModuleNotFoundError):
        summary += ". If it is a package, add it to pip under [solution] in the inventory."
    elif isinstance(error, FileNotFoundError):
        summary += ". If the file is yours, add it to files under [solution] in the inventory."
    sys.stderr.write("".join([*traceback.format_list(frames), summary, "\n"]))
    return summary


def whereabouts() -> str:
    """Return the line of the solution that this process is running, or "" if there is none."""
    stacks = (_own(traceback.extract_stack(top)) for top in sys._current_frames().values())
    return " and ".join(sorted({_place(frames[-1]) for frames in stacks if frames}))


@contextmanager
def deadline(seconds: float, report: Callable[[str], object]) -> Iterator[None]:
    """If the block takes too long, call ``report`` from another thread to say where it is stuck."""

    def expire() -> None:
        place = f"at {place}" if (place := whereabouts()) else "waiting for Redis"
        report(f"The call did not return within {seconds:g} s. It is {place}.")

    timer = threading.Timer(seconds, expire)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
