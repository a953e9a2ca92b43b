"""The simulated clock shares its file with Redis servers that are already running."""

import fcntl
import os
import sys
from pathlib import Path

import pytest

from faultline.course.grader.sandbox.search.simulation.clock import EPOCH, Clock


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="this Python lacks memfd_create")
def test_a_second_clock_does_not_empty_the_file_even_for_a_moment():
    """Redis maps the file, and would die of SIGBUS if it read the time at that moment."""
    with open(os.memfd_create("clock", os.MFD_ALLOW_SEALING), "rb") as file:
        path = Path(f"/proc/self/fd/{file.fileno()}")
        Clock(path)
        fcntl.fcntl(file, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)

        Clock(path).advance(1)

        assert int.from_bytes(file.read(), sys.byteorder) == (EPOCH + 1) * 1_000_000
