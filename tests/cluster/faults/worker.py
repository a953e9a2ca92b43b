"""Inspect workers, fault records and fault timers directly, without running a command."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import psutil

from cgroups import processes
from cgroups.detect import hierarchy
from faultline.cluster.dispatch.command_process import server_label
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
    # We and the helpers of our `Cluster` objects keep agents, which are idle between commands.
    label = server_label()
    owners = {os.getpid()}
    agent_parents = {}
    for process in psutil.process_iter(["cmdline", "ppid"]):
        command = " ".join(process.info["cmdline"] or ())
        if command.endswith(label):
            owners.add(process.pid)
        elif "provision.agent " in command and f"/{cluster}/" in command:
            agent_parents[process.pid] = process.info["ppid"]

    # A handler's parent is its agent.
    return [
        pid
        for pid, parent in agent_parents.items()
        if agent_parents.get(parent, parent) not in owners
    ]
