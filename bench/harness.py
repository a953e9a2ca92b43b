"""A separate cluster for measurements: provisioned from a temporary inventory, then destroyed."""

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

from faultline.dispatch.temporary_cluster import write_inventory

REPOSITORY = Path(__file__).resolve().parent.parent


class Bench:
    """One provisioned cluster, of the checkout in ``folder``."""

    def __init__(self, inventory: Path, folder: Path = REPOSITORY) -> None:
        self.inventory = inventory
        self.folder = folder

    def command(self, *words: str) -> list[str]:
        """Return the command line of `fab` with these words, to be run with ``popen_options``."""
        return [str(Path(sys.executable).with_name("fab")), *words]

    @property
    def popen_options(self) -> dict[str, Any]:
        """The keyword arguments of a process that is this cluster's `fab`."""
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
            raise RuntimeError(f"fab {' '.join(words)}: {done.stderr or done.stdout}")
        return done.stdout


@contextmanager
def cluster(
    hosts: int = 3,
    *,
    folder: Path = REPOSITORY,
    redis: dict[str, Any] | None = None,
    **workers: Any,
) -> Iterator[Bench]:
    """Yield a cluster of ``hosts`` namespaces, with these [redis] and [workers] settings.

    The checkout in ``folder`` provisions it.
    """
    with tempfile.TemporaryDirectory(prefix="faultline-bench-") as made:
        inventory = Path(made) / "inventory.toml"
        # Earlier versions have no recorded runs, and refuse this table.
        recorded = (folder / "faultline" / "control" / "runs").exists()
        runs = {"runs": {"folder": f"{made}/runs"}} if recorded else {}
        # A random name, because another run, or a test, may use this machine.
        name = f"b{secrets.token_hex(4)}"
        write_inventory(inventory, name, {"redis": redis or {}, "workers": workers, **runs}, hosts)
        bench = Bench(inventory, folder)
        try:
            bench.fab("provision")
            yield bench
        finally:
            bench.fab("destroy", "--yes", check=False)


@contextmanager
def folder() -> Iterator[Path]:
    """Yield a folder for output; it is removed afterwards."""
    with tempfile.TemporaryDirectory(prefix="faultline-bench-", dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)


def ratios(values: Sequence[float], base: Sequence[float]) -> dict[str, float]:
    """Compare ``values`` with ``base``: the ratio of medians, and the extreme ratios of one run.

    Interleaved cases run under the same conditions, so the ratios within runs vary less than
    seconds.
    """
    pairs = [value / reference for value, reference in zip(values, base, strict=True)]
    return {
        "ratio": statistics.median(values) / statistics.median(base),
        "least": min(pairs),
        "greatest": max(pairs),
    }


def processor_seconds() -> float:
    """Return a clock of the processor seconds of the whole machine, without this process.

    A sum over processes would lack children that nobody waits for, such as the hosts' commands.
    """
    times = psutil.cpu_times()
    busy = times.user + times.nice + times.system + times.irq + times.softirq
    return float(busy - time.process_time())


def machine() -> str:
    """Return the date and the machine's cores, type and kernel, for the heading of figures."""
    cores = subprocess.run(["nproc"], capture_output=True, text=True, check=True).stdout.strip()
    kernel = platform.release().split("-")[0]
    return f"{date.today().isoformat()}, {cores} cores, {platform.machine()}, Linux {kernel}"
