"""Poll for something, with a deadline."""

import time
from collections.abc import Callable, Iterator
from typing import TypeVar

T = TypeVar("T")


class Deadline:
    """A moment `seconds` from now.

    Prefer `attempts` and `wait_until`. Use this directly in a loop that they cannot express, such
    as one that varies its pause, blocks on something else, or extends its deadline.
    """

    def __init__(self, seconds: float) -> None:
        self._at = time.monotonic() + seconds

    @property
    def seconds_left(self) -> float:
        return max(0.0, self._at - time.monotonic())

    @property
    def has_passed(self) -> bool:
        return time.monotonic() >= self._at


def attempts(seconds: float, every: float) -> Iterator[None]:
    """Yield immediately, and then again after each pause of `every` seconds, for up to `seconds`.

    The last attempt starts after the deadline, so a caller that was paused or starved of CPU time
    does not give up without another look. Use `for ... else` to handle the timeout.
    """
    deadline = Deadline(seconds)
    yield
    is_last = seconds <= 0
    while not is_last:
        time.sleep(every)
        is_last = deadline.has_passed
        yield


def wait_until(check: Callable[[], T], seconds: float, every: float) -> T:
    """Call `check` until its result is true, or `seconds` have passed. Return its last result."""
    for _ in attempts(seconds, every):
        if result := check():
            break
    return result
