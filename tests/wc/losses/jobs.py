"""Jobs that are in their middle, and what became of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis

from tests.wc.support.cluster import Cluster, Node, eventually
from tests.wc.support.texts import write_files
from wc.backends.redis.keys import JobKeys
from wc.jobs import losses
from wc.jobs.folder import JobFolder

#: Of a split, bytes: plain Python takes some hundredths of a second for it.
SPLIT = 30_000


class Job:
    """A job of about so many splits on a cluster whose drivers and workers run."""

    def __init__(self, cluster: Cluster, name: str, inputs: Path, splits: int = 30) -> None:
        self.cluster, self.name, self.inputs = cluster, name, inputs
        hosts = len(cluster.nodes)
        self.expected: Counter[str] = write_files(inputs, hosts, splits * SPLIT // hosts // 88)

    def start(self, **options: Any) -> None:
        self.cluster.submit(
            self.name, f"{self.inputs}/*.txt", **{"split_bytes": SPLIT, "batch": 1} | options
        )

    def start_and(self, work: Callable[[], object], **options: Any) -> None:
        """Start it, and meanwhile do that."""
        with ThreadPoolExecutor() as pool:
            future = pool.submit(work)
            self.start(**options)
            future.result()

    def applied(self, name: str = "h1") -> int:
        """How many splits the driver of that host has seen applied, of its own; 0 before."""
        folder = JobFolder(self.cluster.node(name).folder / "jobs" / self.name)
        return int(folder.read_progress()[0].get("applied", 0))

    def until_applied(self, more_than: int = 0, name: str = "h1") -> None:
        eventually(
            lambda: self.applied(name) > more_than,
            f"more than {more_than} splits of {name} are applied",
        )

    def ends(self) -> dict[str, int]:
        """Once it has ended with every count exact on every replica: what was lost."""
        outcomes = self.cluster.wait(self.name)
        assert all(outcome["complete"] for outcome in outcomes)
        eventually(self._exact, "every replica has published every count")
        return self.lost()

    def lost(self) -> dict[str, int]:
        """How many splits were seen to be lost so far, by what became of them."""
        found = [losses.total(node.folder / "jobs" / self.name) for node in self.cluster.nodes]
        return {kind: sum(numbers[kind] for numbers in found) for kind in losses.KINDS}

    def _exact(self) -> bool:
        try:
            found = self.cluster.counts(self.name)
        except redis.ConnectionError:
            return False
        assert all(counts in ({}, self.expected) for counts in found)
        return all(found)


def restart(node: Node, *options: str) -> None:
    """SIGKILL, and at once another, with what was saved."""
    node.kill_redis()
    node.start_redis(*options)


def tasks(job: str, origin: str = "h1") -> str:
    return JobKeys(job).tasks(origin)
