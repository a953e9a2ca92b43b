"""Poll for something, with a deadline."""

import time
from collections.abc import Callable, Iterator
from typing import TypeVar

T = TypeVar("T")


def attempts(seconds: float, every: float) -> Iterator[None]:
    """Yield immediately, and then again after each pause of `every` seconds, for up to `seconds`.

    The last attempt starts after the deadline, so a caller that was paused or starved of CPU time
    does not give up without another look. Use `for ... else` to handle the timeout.
    """
    deadline = time.monotonic() + seconds
    yield
    is_last = seconds <= 0
    while not is_last:
        time.sleep(every)
        is_last = time.monotonic() >= deadline
        yield


def wait_until(check: Callable[[], T], seconds: float, every: float) -> T:
    """Call `check` until its result is true, or `seconds` have passed. Return its last result."""
    for _ in attempts(seconds, every):
        if result := check():
            break
    return result
