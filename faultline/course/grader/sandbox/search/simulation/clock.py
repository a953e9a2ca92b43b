"""A simulated clock, which Redis follows if it loads the library built from redis_clock.c."""

from __future__ import annotations

import math
import mmap
import struct
import subprocess
from pathlib import Path

#: The simulated Unix time at the start. It is in 2096, so every real timestamp is in the past.
EPOCH = 4_000_000_000
#: The simulated monotonic time at the start, in seconds.
UPTIME = 1000
MICROSECONDS_PER_SECOND = 1_000_000
#: The contents of the file that Redis reads: the Unix time in microseconds, as a 64-bit integer.
_SHARED_TIME = struct.Struct("q")


class Clock:
    """The simulated time. It is also written to ``file``, from which Redis reads it."""

    def __init__(self, file: Path) -> None:
        # Never empty the file. A server that has mapped it would crash when it reads the time.
        with file.open("a+b") as opened:
            opened.truncate(_SHARED_TIME.size)
            self._shared = mmap.mmap(opened.fileno(), _SHARED_TIME.size)
        self.reset()

    def reset(self) -> None:
        self._microseconds = 0
        self.advance(0)

    def advance(self, seconds: float) -> None:
        """Move the time forward. No process runs in the meantime."""
        self._microseconds += math.ceil(seconds * MICROSECONDS_PER_SECOND)
        _SHARED_TIME.pack_into(self._shared, 0, self.unix_microseconds())

    def unix_microseconds(self) -> int:
        return EPOCH * MICROSECONDS_PER_SECOND + self._microseconds

    def monotonic(self) -> float:
        return UPTIME + self._microseconds / MICROSECONDS_PER_SECOND

    def time(self) -> float:
        return EPOCH + self._microseconds / MICROSECONDS_PER_SECOND


def build_redis_clock(library: Path) -> None:
    """Compile the library that makes Redis follow a `Clock`."""
    source = Path(__file__).with_name("redis_clock.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
