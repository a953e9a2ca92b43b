"""Give the commands that run a map-reduce app the same hash seed as the app's tasks."""

from __future__ import annotations

import os
import sys

#: The commands that run an app.
COMMANDS = ("check-app", "begin-tasks", "expect-output")


def restart_with_fixed_seed() -> None:
    """Restart this program with PYTHONHASHSEED=0, unless it already has that seed."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606
