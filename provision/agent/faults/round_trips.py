"""Measure how much a fault delays this host's connections."""

import errno
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

from provision.agent.probe import quiet_socket
from provision.agent.protocol import Request

#: The number of handshakes per measurement.
TRIES = 7
#: The interval between the starts of these handshakes, which may overlap.
PAUSE_SECONDS = 0.02


class MeasureRoundTrips(Request[dict[str, float | None]]):
    """Measure the round-trip time to each target (ADDRESS:PORT) by timing TCP handshakes.

    The port does not have to be open, because a refused connection also takes one round trip. The
    result maps each target to its median time in milliseconds, or to None if the target does not
    respond within `seconds`.
    """

    targets: Sequence[str]
    seconds: float

    def run(self, folder: str) -> dict[str, float | None]:
        with ThreadPoolExecutor(TRIES * len(self.targets)) as pool:
            timings = {
                target: pool.map(partial(self._time_handshake, target), range(TRIES))
                for target in self.targets
            }
        return {target: _median_milliseconds(seconds) for target, seconds in timings.items()}

    def _time_handshake(self, target: str, attempt: int) -> float | None:
        """Return the seconds that a target takes to accept or refuse, or None if it is silent."""
        time.sleep(PAUSE_SECONDS * (attempt + 1))  # spread the attempts out

        address, _, port = target.rpartition(":")
        with quiet_socket() as connection:
            connection.settimeout(self.seconds)
            began = time.monotonic()
            code = connection.connect_ex((address.encode(), int(port)))
            elapsed = time.monotonic() - began
        return elapsed if code in (0, errno.ECONNREFUSED) else None


def _median_milliseconds(timings: Iterable[float | None]) -> float | None:
    """Return the median of the handshakes that were answered, or None if none were."""
    answered = [seconds for seconds in timings if seconds]
    return round(1000 * median(answered), 2) if answered else None
