"""Describe the machine that a measurement was made on."""

import os
import platform
import re
from datetime import date
from pathlib import Path

import psutil

from faultline_common.reporting.formats import format_size


def describe_machine() -> str:
    """Describe this machine for a report."""
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    processor = model[1] if model else platform.machine()
    memory = format_size(psutil.virtual_memory().total)
    kernel = platform.release().partition("-")[0]
    return (
        f"{date.today()} with {os.cpu_count()} cores ({processor}), {memory} of memory, "
        f"Linux {kernel}, Python {platform.python_version()}"
    )
