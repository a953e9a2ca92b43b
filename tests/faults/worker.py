"""What tests check: a worker's limit, state and orders; records and timers of a cluster."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from cgroups import processes
from cgroups.detect import hierarchy
from tests.netns import TestCluster


@dataclass
class Worker:
    cluster: TestCluster
    host: str
    number: int

    @property
    def name(self) -> str:
        return f"worker-{self.number}"

    @property
    def options(self) -> tuple[str, ...]:
        return ("--host", self.host, "--worker", str(self.number))

    @property
    def group(self) -> str:
        return f"{self.cluster.name}/{self.host}/{self.name}"

    @property
    def limit(self) -> float | None:
        return hierarchy().limit(self.group)

    @property
    def pid(self) -> int:
        """0 when it does not run just now."""
        return self.cluster.programs(self.host).get(f"workers:{self.name}", 0)

    @property
    def state(self) -> str:
        return processes.look(self.pid).state

    @property
    def stopped(self) -> bool:
        """Looks at its group: cheaper than asking supervisord."""
        return any(processes.look(pid).state == "T" for pid in hierarchy().pids(self.group))

    @property
    def crash_file(self) -> Path:
        return self.cluster.folder(self.host) / "crash" / f"{self.name}.json"

    @property
    def log(self) -> str:
        return (self.cluster.folder(self.host) / "log" / f"{self.name}.log").read_text()

    @property
    def sound(self) -> bool:
        return self.limit is None and not self.stopped and not self.crash_file.exists()


def records(cluster: TestCluster) -> list[str]:
    """Names of the faults that are written down on any host."""
    found = (cluster.folder(h.name) / "run/faults" for h in cluster.inventory.hosts)
    return sorted(path.stem for folder in found for path in folder.glob("*.json"))


def timers(cluster: str) -> list[int]:
    """Timers still waiting for deadlines of a cluster, by what is on their command line."""
    found = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            command = Path(f"/proc/{name}/cmdline").read_bytes()
        except OSError:
            continue
        if (
            b"provision.agent\0" in command or b"faults.host" in command
        ) and f"/{cluster}/".encode() in command:
            found.append(int(name))
    return found
