"""Inspect workers, fault records and fault timers directly, without running a command."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import psutil

from cgroups import processes
from cgroups.detect import hierarchy
from tests.support.netns import TestCluster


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
        """The worker's PID, or 0 if it is not running."""
        return self.cluster.programs(self.host).get(f"workers:{self.name}", 0)

    @property
    def state(self) -> str:
        return processes.look(self.pid).state

    @property
    def stopped(self) -> bool:
        """Whether the worker is paused. Reading its cgroup is cheaper than asking supervisord."""
        return any(processes.look(pid).state == "T" for pid in hierarchy().pids(self.group))

    @property
    def crash_file(self) -> Path:
        return self.cluster.folder(self.host) / "crash" / f"{self.name}.json"

    @property
    def log(self) -> str:
        return (self.cluster.folder(self.host) / "log" / f"{self.name}.log").read_text()

    @property
    def sound(self) -> bool:
        """Whether the worker has no CPU limit, is not paused and has no armed crash point."""
        return self.limit is None and not self.stopped and not self.crash_file.exists()


def records(cluster: TestCluster) -> list[str]:
    """Return the IDs of the recorded faults. An ID appears once for each host that records it."""
    found = (cluster.folder(h.name) / "run/faults" for h in cluster.inventory.hosts)
    return sorted(path.stem for folder in found for path in folder.glob("*.json"))


def timers(cluster: str) -> list[int]:
    """Return the PIDs of a cluster's fault timers, and of agents that may be about to start one."""
    our_agents = psutil.Process().children(recursive=True)  # they are idle between commands
    found = []
    for process in psutil.process_iter(["cmdline"]):
        command = " ".join(process.info["cmdline"] or ())
        is_agent = re.search(r"provision\.agent |faults\.host", command)
        if is_agent and f"/{cluster}/" in command and process not in our_agents:
            found.append(process.pid)
    return found
