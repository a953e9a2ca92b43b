"""A temporary cluster and generated input files for experiments.

Each worker can be limited to a few percent of a core. This stops workers from competing for CPU on
small machines, and makes jobs last long enough to inject faults into them.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from zlib import crc32

from cgroups.common.wording import plural
from faultline.dispatch.core_cluster import CoreCluster
from faultline.dispatch.temporary_cluster import write_inventory
from faultline.experiments import text
from faultline.experiments.background_load import Meter
from faultline.wc_client.hosts import Answer
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import CommandError
from wc.core.worker_files import live_workers

#: The CPU limit for each worker in a slow cluster, as a percentage of one core.
SLOW = 5
#: The default number of hosts, number of workers per host, and lease duration.
HOSTS, PER_HOST, LEASE_SECONDS = 3, 2, 2
WORKERS = HOSTS * PER_HOST
#: How many seconds to wait for workers or a job to start, or for lost splits to be recounted.
STARTUP_SECONDS = 30.0
#: How often to poll a host's files, in seconds.
POLL_SECONDS = 0.02
#: Settings that are not worth listing in a report.
UNREPORTED_SETTINGS = ("per_host", "raft_server", "raft_module")


class Bed:
    """A test bed that provisions a cluster on demand and destroys it on exit.

    - ``folder``: a world-readable directory for the input files and the inventory.
    - ``quick``: whether to use less input and shorter runs.
    - ``scale``: a multiplier for the size of the workload.
    - ``workers``: the number of workers in the cluster.
    - ``conditions``: descriptions of the input, cluster and limits, for the report.
    - ``meter``: measures background CPU load. It is paused during setup.
    """

    def __init__(self, folder: Path, name: str, *, quick: bool) -> None:
        self.folder = folder
        self.name = name
        self.quick = quick
        self.scale = 1
        self.conditions: list[str] = []
        self.workers = 0
        self.meter = Meter()
        self.inventory = folder / "inventory.toml"
        self._cluster = CoreCluster(self.inventory)
        self._provisioned: dict[str, Any] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        self.reset()

    def pick(self, quick: float, full: float) -> float:
        return quick if self.quick else full

    def choose(self, quick: Sequence[float], full: Sequence[float]) -> Sequence[float]:
        return quick if self.quick else full

    def tell(self, condition: str) -> None:
        """Add a detail about the setup to the report, ignoring duplicates."""
        if condition not in self.conditions:
            self.conditions.append(condition)

    # Input files.

    def text(self, megabytes: float, sizes: Sequence[float] = (1,) * 16) -> str:
        """Generate text files if necessary, and return a glob that matches them.

        ``sizes`` gives their relative sizes, and their total size is ``megabytes`` times ``scale``.
        The experiment increases ``scale`` if a job finishes before a fault can affect it.
        """
        megabytes *= self.scale
        self.tell(f"{megabytes:,g} MB of text in {plural(len(sizes), 'file')}")
        folder = self.folder / f"text-{megabytes:g}-{crc32(repr(sizes).encode()):x}"
        with self.meter.paused():
            return text.make(folder, megabytes, sizes)

    def delete_text(self) -> None:
        """Delete the generated files, which can take up several gigabytes."""
        for folder in self.folder.glob("text-*"):
            shutil.rmtree(folder)

    def long_text(self) -> str:
        """Generate enough input to keep slow workers busy for several seconds. Return its glob.

        We make the job longer by using many small files rather than more text, because more text
        would also slow down `fab verify`.
        """
        return self.text(self.pick(120, 240), (1,) * int(self.pick(800, 1600)))

    # The cluster.

    def cluster(self, *, slow: bool = False, hosts: int = HOSTS, **tables: dict[str, Any]) -> None:
        """Provision a cluster with the given inventory settings.

        The current cluster is reused if its settings are the same. If ``slow`` is true, each worker
        is limited to SLOW percent of a core.
        """
        settings = {"slow": slow, "hosts": hosts, **tables}
        workers = {
            "per_host": PER_HOST,
            "lease_seconds": LEASE_SECONDS,
            **tables.get("workers", {}),
        }
        self.workers = hosts * workers["per_host"]
        self.tell(f"{hosts} hosts with {plural(workers['per_host'], 'worker')} each")
        for table, values in tables.items():
            named = [
                f"{key} = {value}"
                for key, value in values.items()
                if key not in UNREPORTED_SETTINGS
            ]
            if named:
                self.tell(f"[{table}] {', '.join(named)}")
        if slow:
            self.tell(f"each worker limited to {SLOW}% of a core")
        if settings != self._provisioned:
            tables |= {"runs": {"folder": str(self.folder / "runs")}, "workers": workers}
            with self.meter.paused():
                self._provision(tables, hosts, slow=slow)
            self._provisioned = settings

    def _provision(self, tables: dict[str, Any], hosts: int, *, slow: bool) -> None:
        accepted = self.inventory.read_text("utf-8") if self._provisioned else ""
        write_inventory(self.inventory, self.name, tables, hosts)
        was_slow = (self._provisioned or {}).get("slow", False)
        self._provisioned = {"slow": was_slow}  # marks it as incomplete if we are interrupted
        if was_slow:
            self.fab("restore-worker")  # otherwise the CPU limit would slow down worker restarts
        try:
            self.fab("provision")
        except CommandError:
            if accepted:  # `destroy` needs a valid inventory
                self.inventory.write_text(accepted, "utf-8")
            raise
        self._await_workers()
        if slow:
            limit = ("--cpu", str(SLOW), "--for", "24h", "--unmeasured")
            self.fab("slow-worker", "--all", *limit)

    def _await_workers(self) -> None:
        """Wait up to STARTUP_SECONDS for all workers to start.

        Slow workers take several seconds to start, which would otherwise be added to the first
        job's time.
        """
        inventory = open_inventory(str(self.inventory))
        folders = [Path(inventory.folder(host), "jobs") for host in inventory.hosts]
        until = time.monotonic() + STARTUP_SECONDS
        while sum(len(live_workers(jobs)) for jobs in folders) < self.workers:
            if time.monotonic() > until:
                break
            time.sleep(POLL_SECONDS)

    def reset(self) -> None:
        """Destroy the cluster."""
        if self._provisioned is not None:
            with self.meter.paused():
                self.fab("destroy", "--yes")
            self._provisioned = None

    def fab(self, *words: str, codes: Sequence[int] = (0,)) -> Answer:
        """Run a `fab` command and return its JSON output.

        Raises CommandError if the exit code is not in ``codes``.
        """
        return self._cluster.run(*words, codes=codes)
