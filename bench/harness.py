"""Temporary clusters and measurement helpers for the benchmarks."""

from __future__ import annotations

import os
import platform
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import date
from pathlib import Path
from typing import Any

import psutil

from faultline.cluster.dispatch.temporary_cluster import write_inventory

REPOSITORY = Path(__file__).resolve().parent.parent


class Bench:
    """A provisioned cluster that runs the code checked out in ``folder``."""

    def __init__(self, inventory: Path, folder: Path = REPOSITORY) -> None:
        self.inventory = inventory
        self.folder = folder

    @staticmethod
    def command(*words: str) -> list[str]:
        """Build a `fab` command line. Run it with ``popen_options`` to target this cluster."""
        return [str(Path(sys.executable).with_name("fab")), *words]

    @property
    def popen_options(self) -> dict[str, Any]:
        """The subprocess keyword arguments for running `fab` against this cluster."""
        environment = {**os.environ, "FAULTLINE_INVENTORY": str(self.inventory)}
        return {"cwd": self.folder, "env": environment}

    def fab(self, *words: str, check: bool = True) -> str:
        done = subprocess.run(
            self.command(*words),
            **self.popen_options,
            capture_output=True,
            text=True,
            check=False,
        )
        if check and done.returncode != 0:
            raise RuntimeError(f"`fab {' '.join(words)}` failed: {done.stderr or done.stdout}")
        return done.stdout


@contextmanager
def cluster(
    hosts: int = 3,
    *,
    folder: Path = REPOSITORY,
    redis: dict[str, Any] | None = None,
    python: str = "",
    **workers: Any,
) -> Iterator[Bench]:
    """Provision a temporary cluster with the given [redis] and [workers] settings.

    The hosts are network namespaces, and run the code checked out in ``folder``. ``python`` is
    their interpreter, if it should not be ours.
    """
    with tempfile.TemporaryDirectory(prefix="faultline-bench-") as made:
        inventory = Path(made) / "inventory.toml"
        runs = {"folder": f"{made}/runs"}
        # Use a random name to avoid clashing with other benchmarks or tests on this machine.
        name = f"b{secrets.token_hex(4)}"
        tables = {"redis": redis or {}, "workers": workers, "runs": runs}
        if python:
            tables["cluster"] = {"name": name, "python": python}
        write_inventory(inventory, name, tables, hosts)
        bench = Bench(inventory, folder)
        try:
            bench.fab("provision")
            yield bench
        finally:
            bench.fab("destroy", "--yes", check=False)


@contextmanager
def folder() -> Iterator[Path]:
    """Yield a temporary output directory."""
    with tempfile.TemporaryDirectory(prefix="faultline-bench-", dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def ratios(values: Sequence[float], base: Sequence[float]) -> dict[str, float]:
    """Compare the timings in ``values`` with the baseline timings in ``base``.

    Return the ratio of the two medians, followed by the lowest and highest per-round ratios.
    Timings are paired by round because they were taken under similar conditions.
    """
    pairs = [value / reference for value, reference in zip(values, base, strict=True)]
    return {
        "ratio": statistics.median(values) / statistics.median(base),
        "least": min(pairs),
        "greatest": max(pairs),
    }


def processor_seconds() -> float:
    """Return the total CPU time used on this machine, in seconds, excluding this process.

    Adding up per-process times would miss child processes that are never waited for, such as
    commands running on the hosts.
    """
    times = psutil.cpu_times()
    busy = times.user + times.nice + times.system + times.irq + times.softirq
    return float(busy - time.process_time())


def machine() -> str:
    """Return the date, core count, architecture and kernel version for a report heading."""
    cores = subprocess.run(["nproc"], capture_output=True, text=True, check=True).stdout.strip()
    kernel = platform.release().split("-")[0]
    return f"{date.today().isoformat()}, {cores} cores, {platform.machine()}, Linux {kernel}"
