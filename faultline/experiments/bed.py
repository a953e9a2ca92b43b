"""A cluster of one's own for experiments, with text to count.

Workers may be limited to a few percent of a core each. Then they do not wait for each other on a
machine with few cores, and a job lasts long enough to break something meanwhile.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from zlib import crc32

from faultline.dispatch.core_cluster import CoreCluster
from faultline.dispatch.temporary_cluster import write_inventory
from faultline.experiments import text
from faultline.experiments.others import Meter
from faultline.wc_client.hosts import Answer
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import CommandError
from provision.reporting.formats import plural
from wc.core.worker_files import live_workers

#: Percent of a core for each worker of a slow cluster.
SLOW = 5
#: A cluster, unless an experiment asks for another: hosts, workers of each, and their lease.
HOSTS, PER_HOST, LEASE_SECONDS = 3, 2, 2
WORKERS = HOSTS * PER_HOST
#: Time limit for workers to start, a job to begin, or to recount what Redis has lost, seconds.
BEGIN_SECONDS = 30.0
#: Seconds between two looks at a host's files.
POLL_SECONDS = 0.02
#: Settings that say nothing more to readers of a report.
UNTOLD = ("per_host", "raft_server", "raft_module")


class Bed:
    """Provisions its cluster of so many ``workers`` as it is needed, and destroys it at the end.

    ``folder`` is for text and the inventory, and open to all users; ``quick`` asks for less text
    and shorter runs; ``scale`` is a factor for all work. ``conditions`` describes text, cluster and
    limits, for the report. ``meter`` measures others, but not while the bed is prepared.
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
        """Describe something for the report, once."""
        if condition not in self.conditions:
            self.conditions.append(condition)

    # Text to count.

    def text(self, megabytes: float, sizes: Sequence[float] = (1,) * 16) -> str:
        """Generate text files with these relative sizes, if missing, and return their pattern.

        There is more text if work had ended before a fault.
        """
        megabytes *= self.scale
        self.tell(f"{megabytes:,g} MB of text in {plural(len(sizes), 'file')}")
        folder = self.folder / f"text-{megabytes:g}-{crc32(repr(sizes).encode()):x}"
        with self.meter.paused():
            return text.make(folder, megabytes, sizes)

    def delete_text(self) -> None:
        """Delete all text: an experiment may need gigabytes."""
        for folder in self.folder.glob("text-*"):
            shutil.rmtree(folder)

    def long_text(self) -> str:
        """Return the pattern of text for which slow workers need some seconds.

        Many files need more of their time than much text, which `verify` has to read as well.
        """
        return self.text(self.pick(120, 240), (1,) * int(self.pick(800, 1600)))

    # The cluster.

    def cluster(self, *, slow: bool = False, hosts: int = HOSTS, **tables: dict[str, Any]) -> None:
        """Provision a cluster with these inventory tables, unless it has them.

        ``slow`` limits its workers to SLOW percent of a core.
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
            named = [f"{key} = {value}" for key, value in values.items() if key not in UNTOLD]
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
        self._provisioned = {"slow": was_slow}  # incomplete, should this be interrupted
        if was_slow:
            self.fab("restore-worker")  # otherwise restarted workers would begin as slowly
        try:
            self.fab("provision")
        except CommandError:
            if accepted:  # `destroy` needs an inventory that is accepted
                self.inventory.write_text(accepted, "utf-8")
            raise
        self._await_workers()
        if slow:
            limit = ("--cpu", str(SLOW), "--for", "24h", "--unmeasured")
            self.fab("slow-worker", "--all", *limit)

    def _await_workers(self) -> None:
        """Wait until all workers have started, or for BEGIN_SECONDS.

        Otherwise the first job's time includes their start, which takes slow workers seconds.
        """
        inventory = open_inventory(str(self.inventory))
        folders = [Path(inventory.folder(host), "jobs") for host in inventory.hosts]
        until = time.monotonic() + BEGIN_SECONDS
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
        """Run a command, and return its answer.

        Raises CommandError unless it exits with one of ``codes``.
        """
        return self._cluster.run(*words, codes=codes)
