"""Run a call in a background thread while the caller prepares the next one."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor


class BackgroundCall:
    """Runs functions in a background thread, one at a time.

    If a function raises an exception, the next call to ``run`` or ``wait`` re-raises it.
    """

    def __init__(self, name: str) -> None:
        self._pool = ThreadPoolExecutor(1, thread_name_prefix=name)
        self._last: Future[None] | None = None

    def run(self, work: Callable[[], None]) -> None:
        """Wait for the previous call to finish, then start ``work``."""
        self.wait()
        self._last = self._pool.submit(work)

    def is_running(self) -> bool:
        """Return True if the current call has not finished yet."""
        return self._last is not None and not self._last.done()

    def wait(self) -> None:
        """Wait for the current call to finish."""
        last = self._last
        self._last = None
        if last is not None:
            last.result()

    def close(self) -> None:
        self._pool.shutdown()
