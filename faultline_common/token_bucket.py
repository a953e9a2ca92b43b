"""A token bucket that limits throughput in bytes per second (see RFC 2697).

The bucket refills at a constant rate, up to the burst size. Callers never block. If the bucket is
empty, they postpone their work.

The size of a transfer is not known in advance, so a caller may overdraw the bucket. The bucket then
stays empty until the debt is repaid. This maintains the average rate while still allowing transfers
that are larger than the burst size.
"""

from __future__ import annotations

from collections.abc import Callable


class TokenBucket:
    """A token bucket that starts out full.

    ``rate`` is in bytes per second and ``burst`` is in bytes. ``clock`` must return monotonic time
    in seconds. Raises ValueError unless both the rate and the burst are positive.
    """

    def __init__(self, rate: float, burst: float, clock: Callable[[], float]) -> None:
        if rate <= 0 or burst < 1:
            raise ValueError(
                "The rate must be positive and the burst at least 1, got a rate of "
                f"{rate:g} bytes per second and a burst of {burst:g} bytes."
            )
        self._rate = rate
        self._burst = burst
        self._clock = clock
        self._level = burst
        self._filled_at = clock()
        self._closed = False

    def left(self) -> int:
        """Return how many bytes can be transferred now, or 0 if the bucket is empty."""
        self._fill()
        return 0 if self._closed else max(0, int(self._level))

    def take(self, count: int) -> None:
        """Deduct ``count`` bytes, even if this overdraws the bucket."""
        self._fill()
        self._level -= count

    def close(self) -> None:
        """Make ``left`` always return 0, which stops all transfers that use this bucket."""
        self._closed = True

    def _fill(self) -> None:
        now = self._clock()
        self._level = min(self._burst, self._level + (now - self._filled_at) * self._rate)
        self._filled_at = now
