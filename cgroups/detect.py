"""Detect which CPU limiting mechanism is available on this machine.

v1.py, v2.py and signals.py must keep their names, because a timer that started before an upgrade
imports them when it heals a CPU limit.
"""

from __future__ import annotations

import os
from pathlib import Path

from cgroups.hierarchy import Hierarchy

MOUNTS = Path("/proc/self/mounts")


def hierarchy(mounts: Path = MOUNTS) -> Hierarchy:
    """Return the cgroup hierarchy that has the cpu controller (v1 on hybrid systems).

    If no hierarchy is writable, as in many containers, fall back to throttling with signals.
    """
    rows = [line.split() for line in os.fsdecode(mounts.read_bytes()).splitlines()]
    for _device, folder, kind, options, *_ in rows:
        if kind == "cgroup" and "cpu" in options.split(",") and os.access(folder, os.W_OK):
            from cgroups.v1 import V1  # noqa: PLC0415 - keeps worker startup fast

            return V1(Path(folder))
    from cgroups.v2 import V2, can_limit  # noqa: PLC0415

    for _device, folder, kind, _options, *_ in rows:
        if kind == "cgroup2" and can_limit(Path(folder)):
            return V2(Path(folder))
    from cgroups.signals import Signals  # noqa: PLC0415

    return Signals()
