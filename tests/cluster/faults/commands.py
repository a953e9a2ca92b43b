"""Helpers for running commands quickly, and for killing `fab` in the middle of a command."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable
from typing import Any

from tests.support.netns import CHECKOUT, TestCluster


def run(cluster: TestCluster, line: str, *more: str, code: int = 0) -> dict[str, Any]:
    """Run a command line through the Python API, and return its `--json` data.

    This is much faster than `cluster.fab`, because the hosts' agents keep running.
    """
    return cluster.api.run(*line.split(), *more, codes=[code])


def errors_of(answer: dict[str, Any]) -> str:
    """Return the error messages of a command that failed on some of its targets."""
    return " ".join(one["error"] for one in answer["errors"])


def active_faults(cluster: TestCluster) -> list[tuple[str, str]]:
    """Return the (host, kind) of each fault that `fab faults` lists as active."""
    faults = run(cluster, "faults")["faults"]
    return sorted((one["host"], one["fault"]) for one in faults if one["ended"] is None)


def kill_controller(cluster: TestCluster, line: str, *, when: Callable[[], object]) -> None:
    """Start `fab`, and kill it as soon as ``when()`` is true, unless `fab` finishes first."""
    with subprocess.Popen(
        cluster.command(*line.split()),
        cwd=CHECKOUT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        while process.poll() is None:
            if when():
                os.killpg(process.pid, signal.SIGKILL)
                return
            time.sleep(0.02)
    assert process.returncode == 0
