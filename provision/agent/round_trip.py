"""Time connections from this host: `python -m faults.host.round_trip SECONDS ADDRESS:PORT...`.

A handshake takes one round trip, and so does a refusal. It prints one JSON object: by address, the
median of the tries that had an answer within SECONDS, in ms; null if none had.
"""

from __future__ import annotations

import errno
import json
import socket
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

#: Tries for each address, and the seconds between their starts. None waits for the one before.
TRIES, PAUSE_SECONDS = 7, 0.02


def round_trips(targets: list[str], seconds: float) -> dict[str, float | None]:
    def attempt(target: str, number: int) -> float | None:
        time.sleep(PAUSE_SECONDS * (number + 1))
        address, _, port = target.rpartition(":")
        with socket.socket() as connection:
            connection.settimeout(seconds)
            began = time.monotonic()
            code = connection.connect_ex((address.encode(), int(port)))
            return time.monotonic() - began if code in (0, errno.ECONNREFUSED) else None

    with ThreadPoolExecutor(TRIES * len(targets)) as pool:
        tries = {target: pool.map(attempt, [target] * TRIES, range(TRIES)) for target in targets}
    answered = {target: list(filter(None, times)) for target, times in tries.items()}
    return {
        target: round(1000 * statistics.median(times), 2) if times else None
        for target, times in answered.items()
    }


if __name__ == "__main__":
    print(json.dumps(round_trips(sys.argv[2:], float(sys.argv[1]))))
