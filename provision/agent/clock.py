"""Report this host's time, for provision/connect/host_clock.py."""

import time

from provision.agent.protocol import Request


class ReadClock(Request[float]):
    def run(self, folder: str) -> float:
        return time.time()
